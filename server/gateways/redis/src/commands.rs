//! Defines the Redis commands that operate on the [`State`] of keys, and how multi-key commands are split by key.

mod expiry;
mod hashes;
mod keys;
mod strings;

use std::slice::Chunks;

use bytes::Bytes;

use crate::{
    reply::{NOT_AN_INTEGER, OK, Reply, error, quoted, refusal},
    state::{State, States},
};
use expiry::Unit::{Milliseconds, Seconds, UnixMilliseconds, UnixSeconds};

/// Executes a command. An error leaves the state unchanged.
type Function<T> = fn(&mut T, &[Bytes]) -> Result<Reply, Reply>;

enum Handler {
    /// Runs for each key by itself, and gets the arguments after that key.
    EachKey(Function<State>),
    /// Runs once, and gets all arguments after the name.
    AllKeys(Function<States>),
}

pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// As in Redis: the number of arguments including the name. A negative value gives the minimum number.
    pub(crate) arity: i8,
    pub(crate) keys: Keys,
    handler: Handler,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    None,
    First,
    FirstTwo,
    /// Each argument is a key, and the replies are added up.
    Counted,
    /// Each argument is a key, and the replies are listed.
    Listed,
    /// Keys alternate with values.
    Pairs,
}

const fn on_key(name: &'static str, arity: i8, function: Function<State>) -> Command {
    on_keys(name, arity, Keys::First, function)
}

const fn on_keys(name: &'static str, arity: i8, keys: Keys, function: Function<State>) -> Command {
    Command { name, arity, keys, handler: Handler::EachKey(function) }
}

const fn across_keys(name: &'static str, arity: i8, keys: Keys, function: Function<States>) -> Command {
    Command { name, arity, keys, handler: Handler::AllKeys(function) }
}

pub(crate) static COMMANDS: &[Command] = &[
    on_key("GET", 2, |state, _| Ok(state.string()?.into())),
    on_key("SET", -3, strings::set),
    on_key("SETEX", 4, |state, arguments| strings::set_expiring(state, arguments, Seconds)),
    on_key("PSETEX", 4, |state, arguments| strings::set_expiring(state, arguments, Milliseconds)),
    on_key("SETNX", 3, strings::set_if_absent),
    on_key("GETSET", 3, strings::get_and_set),
    on_key("GETDEL", 2, strings::get_and_delete),
    on_key("GETEX", -2, strings::get_and_expire),
    on_key("APPEND", 3, strings::append),
    on_key("STRLEN", 2, |state, _| Ok(Reply::count(state.string()?.unwrap_or_default().len()))),
    on_key("INCR", 2, |state, _| strings::increment(state, 1)),
    on_key("DECR", 2, |state, _| strings::increment(state, -1)),
    on_key("INCRBY", 3, |state, arguments| strings::increment(state, integer(&arguments[0])?)),
    on_key("DECRBY", 3, strings::decrement),
    on_keys("MGET", -2, Keys::Listed, |state, _| Ok(state.string().unwrap_or(None).into())),
    on_keys("MSET", -3, Keys::Pairs, strings::set),
    across_keys("MSETNX", -3, Keys::Pairs, keys::set_all_if_absent),
    across_keys("RENAME", 3, Keys::FirstTwo, keys::rename),
    across_keys("RENAMENX", 3, Keys::FirstTwo, keys::rename_if_absent),
    on_keys("DEL", -2, Keys::Counted, delete),
    on_keys("UNLINK", -2, Keys::Counted, delete),
    on_keys("EXISTS", -2, Keys::Counted, |state, _| Ok(state.entry().is_some().into())),
    on_key("TYPE", 2, |state, _| Ok(Reply::Status(state.entry().map_or("none", |entry| entry.value.kind()).into()))),
    on_key("EXPIRE", -3, |state, arguments| expiry::expire(state, arguments, Seconds)),
    on_key("PEXPIRE", -3, |state, arguments| expiry::expire(state, arguments, Milliseconds)),
    on_key("EXPIREAT", -3, |state, arguments| expiry::expire(state, arguments, UnixSeconds)),
    on_key("PEXPIREAT", -3, |state, arguments| expiry::expire(state, arguments, UnixMilliseconds)),
    on_key("PERSIST", 2, |state, _| Ok(expiry::persist(state).into())),
    on_key("TTL", 2, |state, _| Ok(expiry::remaining(state, Seconds))),
    on_key("PTTL", 2, |state, _| Ok(expiry::remaining(state, Milliseconds))),
    on_key("EXPIRETIME", 2, |state, _| Ok(expiry::remaining(state, UnixSeconds))),
    on_key("PEXPIRETIME", 2, |state, _| Ok(expiry::remaining(state, UnixMilliseconds))),
    on_key("HSET", -4, hashes::set),
    on_key("HMSET", -4, |state, arguments| hashes::set(state, arguments).map(|_| OK)),
    on_key("HSETNX", 4, hashes::set_if_absent),
    on_key("HGET", 3, |state, arguments| Ok(state.hash()?.get(&arguments[0]).cloned().into())),
    on_key("HMGET", -3, hashes::get_many),
    on_key("HGETALL", 2, hashes::get_all),
    on_key("HDEL", -3, hashes::delete),
    on_key("HEXISTS", 3, |state, arguments| Ok(state.hash()?.contains_key(&arguments[0]).into())),
    on_key("HLEN", 2, |state, _| Ok(Reply::count(state.hash()?.len()))),
    on_key("HSTRLEN", 3, |state, arguments| Ok(Reply::count(state.hash()?.get(&arguments[0]).map_or(0, Bytes::len)))),
    on_key("HKEYS", 2, |state, _| Ok(Reply::Array(state.hash()?.keys().cloned().map(Reply::Bulk).collect()))),
    on_key("HVALS", 2, |state, _| Ok(Reply::Array(state.hash()?.values().cloned().map(Reply::Bulk).collect()))),
    on_key("HINCRBY", 4, hashes::increment),
    on_keys("PING", -1, Keys::None, ping),
    on_keys("ECHO", 2, Keys::None, |_, arguments| Ok(Reply::Bulk(arguments[0].clone()))),
    on_keys("TIME", 1, Keys::None, time),
];

impl Command {
    /// The command of a request, if it has a valid number of arguments.
    pub(crate) fn of(request: &[Bytes]) -> Result<&'static Self, Reply> {
        let found = COMMANDS.iter().find(|command| is(&request[0], command.name));
        let command = found.ok_or_else(|| unsupported(&request[0]))?;
        check_arity(request, command.arity)?;
        if command.keys == Keys::Pairs && request.len().is_multiple_of(2) {
            return Err(wrong_arity(command.name.as_bytes()));
        }
        Ok(command)
    }

    /// Runs the whole command, given the arguments after its name.
    pub(crate) fn apply(&self, states: &mut States, arguments: &[Bytes]) -> Result<Reply, Reply> {
        match self.handler {
            Handler::AllKeys(function) => function(states, arguments),
            Handler::EachKey(function) if self.keys == Keys::None => {
                function(&mut State::new(None, states.now_ms), arguments)
            }
            Handler::EachKey(function) => {
                let replies = self.parts(arguments).map(|part| function(states.of(&part[0]), &part[1..]));
                Ok(self.keys.combine(replies.collect::<Result<_, _>>()?))
            }
        }
    }

    /// Runs one part of a [separable](Self::is_separable) command, given the arguments after its key.
    pub(crate) fn apply_part(&self, state: &mut State, arguments: &[Bytes]) -> Reply {
        let Handler::EachKey(function) = self.handler else { panic!("{} is not separable", self.name) };
        function(state, arguments).unwrap_or_else(|error| error)
    }

    /// Whether each of its [parts](Self::parts) can run without the others.
    pub(crate) fn is_separable(&self) -> bool {
        matches!(self.handler, Handler::EachKey(_))
    }

    /// Whether a part replaces its key without looking at it, as a plain `SET` does.
    pub(crate) fn overwrites(&self, arguments: &[Bytes], now_ms: impl FnOnce() -> i64) -> bool {
        if !self.is_separable() || self.only_reads_value() {
            return false;
        }
        let mut probe = State::new(None, now_ms());
        self.apply_part(&mut probe, arguments);
        probe.changes > 0 && !probe.is_observed
    }

    /// Whether it changes nothing, and its reply depends only on the key's value.
    pub(crate) fn only_reads_value(&self) -> bool {
        matches!(
            self.name,
            "GET"
                | "MGET"
                | "STRLEN"
                | "EXISTS"
                | "TYPE"
                | "HGET"
                | "HMGET"
                | "HGETALL"
                | "HEXISTS"
                | "HLEN"
                | "HSTRLEN"
                | "HKEYS"
                | "HVALS"
        )
    }

    /// Splits the arguments after the name into parts that each begin with a key.
    pub(crate) fn parts<'a>(&self, arguments: &'a [Bytes]) -> Chunks<'a, Bytes> {
        match self.keys {
            Keys::None => arguments[..0].chunks(1),
            Keys::First => arguments.chunks(arguments.len()),
            Keys::FirstTwo | Keys::Counted | Keys::Listed => arguments.chunks(1),
            Keys::Pairs => arguments.chunks(2),
        }
    }
}

impl Keys {
    /// The reply of a command, from those of its parts.
    pub(crate) fn combine(self, mut replies: Vec<Reply>) -> Reply {
        match self {
            Self::None | Self::First | Self::FirstTwo | Self::Pairs => replies.swap_remove(0),
            Self::Counted => Reply::count(replies.iter().filter(|reply| **reply == true.into()).count()),
            Self::Listed => Reply::Array(replies),
        }
    }
}

/// Whether a request is a command on keys whose reply contains no value.
pub(crate) fn has_short_reply(request: &[Bytes]) -> bool {
    Command::of(request).is_ok_and(|command| match command.name {
        "SET" => !request[3..].iter().any(|option| is(option, "GET")),
        "HKEYS" | "HVALS" => false,
        name => command.keys != Keys::None && !name.contains("GET"),
    })
}

pub(crate) fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Only the form in which Redis prints integers: no `007`, `+1` or spaces.
pub(crate) fn integer(text: &[u8]) -> Result<i64, Reply> {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
    number.filter(|number| number.to_string().as_bytes() == text).ok_or(NOT_AN_INTEGER)
}

pub(crate) fn check_arity(request: &[Bytes], arity: i8) -> Result<(), Reply> {
    let count = usize::from(arity.unsigned_abs());
    if request.len() == count || arity < 0 && request.len() > count { Ok(()) } else { Err(wrong_arity(&request[0])) }
}

pub(crate) fn wrong_arity(name: &[u8]) -> Reply {
    error(format!("ERR wrong number of arguments for {} command", quoted(&name.to_ascii_lowercase())))
}

/// Clients recognize the first words, and fall back on older commands.
fn unsupported(name: &[u8]) -> Reply {
    let name = quoted(name);
    refusal(format!("unknown command {name}: Quorate serves strings, hashes, TTLs, scans, transactions and scripts"))
}

fn add(text: Option<&Bytes>, amount: i64) -> Result<i64, Reply> {
    let sum = text.map_or(Ok(0), |text| integer(text))?.checked_add(amount);
    sum.ok_or_else(|| error("ERR increment or decrement would overflow"))
}

fn delete(state: &mut State, _: &[Bytes]) -> Result<Reply, Reply> {
    let exists = state.entry().is_some();
    if exists {
        state.replace(None);
    }
    Ok(exists.into())
}

fn ping(_: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    match arguments {
        [] => Ok(Reply::Status("PONG".into())),
        [message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(wrong_arity(b"ping")),
    }
}

fn time(state: &mut State, _: &[Bytes]) -> Result<Reply, Reply> {
    let parts = [state.now_ms / 1_000, state.now_ms % 1_000 * 1_000];
    Ok(Reply::Array(parts.map(|part| Reply::text(part.to_string())).into()))
}
