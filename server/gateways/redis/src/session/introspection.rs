//! Implements the Redis commands with which clients identify themselves and query the server's properties.

use bytes::Bytes;

use super::{OWN_COMMANDS, Session};
use crate::{
    commands::{COMMANDS, Keys, integer, is},
    glob,
    reply::{OK, Protocol, Reply, SYNTAX, error, quoted, refusal},
};

/// The release whose commands are imitated. Rails and Symfony choose features by it.
const REDIS_VERSION: &str = "7.2.0";

/// The sections of `INFO` that describe the data. Left empty, they would mean that there is none, and filling them takes
/// a scan, which is too costly for a command that monitors repeat.
const SECTIONS_REFUSED: [&str; 3] = ["keyspace", "keysizes", "memory"];

const NAME_BYTES_MAX: usize = 256;

impl Session {
    pub(super) async fn hello(&mut self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let protocol = match arguments.first().map(|version| integer(version)).transpose()? {
            None => self.protocol,
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(error("NOPROTO unsupported protocol version")),
        };
        let (mut options, mut token, mut name) = (arguments.get(1..).unwrap_or_default(), None, None);
        while !options.is_empty() {
            match options {
                [option, _, password, rest @ ..] if is(option, "AUTH") => {
                    (token, options) = (Some(&password[..]), rest)
                }
                [option, value, rest @ ..] if is(option, "SETNAME") => (name, options) = (Some(value), rest),
                _ => return Err(SYNTAX),
            }
        }
        if token.is_some() || self.user.is_none() {
            self.log_in(token.unwrap_or_default()).await?;
        }
        name.map(|name| self.set_name(name)).transpose()?;
        self.protocol = protocol;
        let fields = [
            ("server", Reply::text("redis")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::Integer(if protocol == Protocol::Resp2 { 2 } else { 3 })),
            ("id", Reply::Integer(self.id as i64)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ];
        Ok(Reply::Map(fields.map(|(name, value)| (Reply::text(name), value)).into()))
    }

    pub(super) fn client(&mut self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        match arguments {
            [name] if is(name, "ID") => Ok(Reply::Integer(self.id as i64)),
            [name] if is(name, "GETNAME") => Ok(self.name.clone().into()),
            [name, value] if is(name, "SETNAME") => self.set_name(value),
            [name, _, _] if is(name, "SETINFO") => Ok(OK),
            _ => Err(unsupported("CLIENT", arguments, "ID, GETNAME, SETNAME and SETINFO")),
        }
    }

    pub(super) fn config(&self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let patterns = match arguments {
            [name, patterns @ ..] if is(name, "GET") && !patterns.is_empty() => patterns,
            _ => return Err(unsupported("CONFIG", arguments, "GET")),
        };
        let databases = self.shared.config.databases.keys().max().map_or(0, |last| u32::from(*last) + 1).to_string();
        let connections = self.shared.config.connections_max.to_string();
        let settings = [
            ("appendfsync", "always"),
            ("appendonly", "yes"),
            ("databases", &databases),
            ("maxclients", &connections),
            ("notify-keyspace-events", ""),
            ("save", ""),
            ("timeout", "0"),
        ];
        let is_asked = |name: &str| patterns.iter().any(|it| glob::matches(&it.to_ascii_lowercase(), name.as_bytes()));
        let asked = settings.into_iter().filter(|(name, _)| is_asked(name));
        Ok(Reply::Map(asked.map(|(name, value)| (Reply::text(name), Reply::text(value))).collect()))
    }

    pub(super) fn info(&self, asked: &[Bytes]) -> Reply {
        if let Some(section) = SECTIONS_REFUSED.iter().find(|section| asked.iter().any(|it| is(it, section))) {
            return refusal(format!(
                "INFO has no section {section}, because the proxy holds no data; count keys with DBSIZE, or run quorate \
                 bucket list"
            ));
        }
        let (version, metrics) = (env!("CARGO_PKG_VERSION"), &self.shared.metrics);
        let (connections, accepted, commands) =
            (metrics.connections.get(), self.shared.last_id.get(), metrics.commands.get());
        let sections = [
            ("Server", format!("redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\nquorate_version:{version}")),
            ("Clients", format!("connected_clients:{connections}")),
            ("Persistence", "loading:0".to_owned()),
            ("Stats", format!("total_connections_received:{accepted}\r\ntotal_commands_processed:{commands}")),
            ("Replication", "role:master\r\nconnected_slaves:0".to_owned()),
            ("Cluster", "cluster_enabled:0".to_owned()),
        ];
        let is_asked = |title: &str| {
            asked.is_empty()
                || asked.iter().any(|it| [title, "all", "default", "everything"].iter().any(|name| is(it, name)))
        };
        let texts =
            sections.iter().filter(|(title, _)| is_asked(title)).map(|(title, it)| format!("# {title}\r\n{it}\r\n"));
        Reply::text(texts.collect::<Vec<_>>().join("\r\n"))
    }

    fn set_name(&mut self, name: &Bytes) -> Result<Reply, Reply> {
        if name.len() > NAME_BYTES_MAX || !name.iter().all(u8::is_ascii_graphic) {
            return Err(error("ERR Client names cannot contain spaces, newlines or special characters."));
        }
        self.name = Some(name.clone()).filter(|name| !name.is_empty());
        Ok(OK)
    }
}

pub(super) fn command(arguments: &[Bytes]) -> Result<Reply, Reply> {
    let on_keys = COMMANDS.iter().map(|command| (command.name, command.arity, command.keys));
    let others = OWN_COMMANDS.into_iter().chain([("EVAL", -3), ("EVALSHA", -3)]);
    let all: Vec<_> = on_keys.chain(others.map(|(name, arity)| (name, arity, Keys::None))).collect();
    match arguments {
        [] => Ok(Reply::Array(all.iter().map(describe).collect())),
        [name] if is(name, "COUNT") => Ok(Reply::count(all.len())),
        [name] if is(name, "LIST") => Ok(Reply::Array(all.iter().map(|it| Reply::text(it.0.to_lowercase())).collect())),
        [name, ..] if is(name, "DOCS") => Ok(Reply::Map(Vec::new())),
        [name, asked @ ..] if is(name, "INFO") && asked.len() <= all.len() => {
            let find = |asked: &Bytes| all.iter().find(|it| is(asked, it.0)).map_or(Reply::Null, describe);
            Ok(Reply::Array(if asked.is_empty() {
                all.iter().map(describe).collect()
            } else {
                asked.iter().map(find).collect()
            }))
        }
        _ => Err(unsupported("COMMAND", arguments, "COUNT, DOCS, INFO and LIST")),
    }
}

pub(super) fn unsupported(command: &str, arguments: &[Bytes], supported: &str) -> Reply {
    refusal(format!("unknown subcommand {} or wrong arguments: {command} has only {supported}", quoted(&arguments[0])))
}

/// The name, the arity, no flags, and the first key, the last key and the step between them.
fn describe((name, arity, keys): &(&str, i8, Keys)) -> Reply {
    let positions = match keys {
        Keys::None => [0, 0, 0],
        Keys::First => [1, 1, 1],
        Keys::FirstTwo => [1, 2, 1],
        Keys::Counted | Keys::Listed => [1, -1, 1],
        Keys::Pairs => [1, -1, 2],
    };
    let head = [Reply::text(name.to_lowercase()), Reply::Integer((*arity).into()), Reply::Array(Vec::new())];
    Reply::Array(head.into_iter().chain(positions.map(Reply::Integer)).collect())
}
