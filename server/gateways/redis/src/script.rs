//! Runs Redis Lua scripts on their declared keys. All scripts share one sandboxed interpreter, with limited memory and
//! time, no access to files, loaders or bytecode, and no mutable state that another script could see.
//!
//! [`source`] and `lua51.lua` emulate Lua 5.1, `sandbox.lua` builds the scripts' environment, and [`values`] converts
//! replies.

mod source;
mod values;

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, VecDeque},
    mem,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, VmState, chunk::ChunkMode};

use crate::{
    BUFFER_BYTES_MAX,
    commands::{Command, integer},
    reply::{Reply, error, quoted, refusal},
    request::ARGUMENT_BYTES,
    state::{State, States},
};

/// Maximum run time of a script, which blocks all callers of the proxy while it runs. Libraries' scripts take
/// microseconds.
pub(crate) const TIME_MAX: Duration = Duration::from_millis(500);
const INSTRUCTIONS_PER_CHECK: u32 = 16;

/// Lua 5.1 fails at about 16,000 nested calls, and 5.4 far later. Counting them is slow, so few checks do.
const DEPTH_MAX: usize = 15_000;
const CHECKS_PER_DEPTH_CHECK: u64 = 64;

/// The interpreter's memory limit: enough for a few copies of the largest value.
const MEMORY_BYTES_MAX: usize = 96 << 20;

/// The cache drops its oldest scripts beyond these limits, and clients then load them again.
const CACHED_MAX: usize = 1_000;
const CACHED_BYTES_MAX: usize = 4 << 20;
const SOURCE_BYTES_MAX: usize = 256 << 10;

pub(crate) struct Scripts {
    lua: Lua,
    environment: Table,
    /// Runs a compiled script, and returns whether it has succeeded, and its result or error.
    runner: Function,
    running: Rc<RefCell<Option<Running>>>,
    cache: RefCell<Cache>,
}

#[derive(Default)]
struct Cache {
    by_digest: HashMap<String, Function>,
    /// The digests and lengths of the cached scripts, oldest first.
    order: VecDeque<(String, usize)>,
}

/// A script with its arguments.
pub(crate) struct Call {
    scripts: Rc<Scripts>,
    function: Function,
    keys: Vec<Bytes>,
    /// The distinct keys, in ascending order.
    pub(crate) declared: Rc<[Bytes]>,
    arguments: Vec<Bytes>,
}

struct Running {
    states: States,
    declared: Rc<[Bytes]>,
    deadline: Instant,
    /// Total size of the commands that the script has issued, which bounds how much it can add to a hash.
    sent_bytes: usize,
    /// Ends the script, even within `pcall`, and discards its writes.
    refusal: Option<Reply>,
}

impl Scripts {
    pub(crate) fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::default())?;
        let running = Rc::new(RefCell::new(None::<Running>));
        let [for_hook, for_check, for_refuse, for_call] = [(); 4].map(|()| Rc::clone(&running));
        let check = lua.create_function(move |_, ()| with(&for_check, |_| Ok(())))?;
        let refuse =
            lua.create_function(move |_, reason: String| with(&for_refuse, |_| Err::<(), _>(refusal(reason))))?;
        let call = lua.create_function(move |lua, arguments: MultiValue| {
            let reply = with(&for_call, |running| running.call(values::request(&arguments)))?;
            let too_large = || Err(refusal("the script needs too much memory; it changed nothing"));
            values::to_lua(lua, &reply).or_else(|_| with(&for_call, |_| too_large()))
        })?;
        let sha1 = lua.create_function(|_, text: LuaString| Ok(digest(&text.as_bytes())))?;
        let lua51: Table = lua.load(include_str!("script/lua51.lua")).set_name("=lua51").call((&check, &refuse))?;
        let sandbox = lua.load(include_str!("script/sandbox.lua")).set_name("=sandbox");
        let (environment, runner) = sandbox.call((lua51, check, refuse, call, sha1))?;
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        let checks = Cell::new(0_u64);
        lua.set_global_hook(triggers, move |lua, _| {
            checks.update(|checks| checks + 1);
            let is_due = checks.get().is_multiple_of(CHECKS_PER_DEPTH_CHECK);
            with(&for_hook, |_| match is_due && lua.inspect_stack(DEPTH_MAX, |_| ()).is_some() {
                true => Err(refusal("the script's calls are nested too deeply; it changed nothing")),
                false => Ok(VmState::Continue),
            })
        })?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Self { lua, environment, runner, running, cache: RefCell::default() })
    }

    /// Returns the script's digest.
    pub(crate) fn load(&self, text: &[u8]) -> Result<String, Reply> {
        if text.len() > SOURCE_BYTES_MAX || text.starts_with(b"#!") {
            return Err(refusal(format!("a script has at most {SOURCE_BYTES_MAX} bytes, and no #! line with flags")));
        }
        let (name, Cache { by_digest, order }) = (digest(text), &mut *self.cache.borrow_mut());
        if by_digest.contains_key(&name) {
            return Ok(name);
        }
        let chunk = self.lua.load(source::adapt(text)?).set_name("=user_script").set_mode(ChunkMode::Text);
        let compiled = chunk.set_environment(self.environment.clone()).into_function();
        by_digest.insert(name.clone(), compiled.map_err(|why| error(format!("ERR Error compiling script: {why}")))?);
        order.push_back((name.clone(), text.len()));
        while order.len() > CACHED_MAX || order.iter().map(|(_, bytes)| bytes).sum::<usize>() > CACHED_BYTES_MAX {
            order.pop_front().map(|(oldest, _)| by_digest.remove(&oldest));
        }
        Ok(name)
    }

    pub(crate) fn find(&self, digest: &[u8]) -> Option<Function> {
        self.cache.borrow().by_digest.get(&String::from_utf8_lossy(digest).to_ascii_lowercase()).cloned()
    }

    pub(crate) fn flush(&self) {
        self.cache.take();
    }

    /// `arguments` begin with the number of keys.
    pub(crate) fn call(self: &Rc<Self>, digest: &[u8], arguments: &[Bytes]) -> Result<Call, Reply> {
        let count = usize::try_from(integer(&arguments[0])?).ok();
        let split = count.and_then(|count| arguments[1..].split_at_checked(count));
        let (keys, arguments) =
            split.ok_or_else(|| error("ERR Number of keys can't be greater than number of args"))?;
        let function = self.find(digest).ok_or_else(|| error("NOSCRIPT No matching script. Please use EVAL."))?;
        let mut declared = keys.to_vec();
        declared.sort_unstable();
        declared.dedup();
        let (keys, declared, arguments) = (keys.to_vec(), declared.into(), arguments.to_vec());
        Ok(Call { scripts: Rc::clone(self), function, keys, declared, arguments })
    }
}

impl Call {
    /// Runs a script that has at most one key.
    pub(crate) fn run_on_key(&self, state: &mut State) -> Reply {
        let now_ms = state.now_ms;
        let by_key = self.declared.iter().map(|key| (key.clone(), mem::take(state))).collect();
        let mut states = States { by_key, now_ms };
        let reply = self.run(&mut states);
        if let Some((_, after)) = states.by_key.pop() {
            *state = after;
        }
        reply
    }

    /// As in Redis, the writes before a script's own error remain.
    pub(crate) fn run(&self, states: &mut States) -> Reply {
        let Scripts { lua, runner, running, .. } = &*self.scripts;
        let (declared, deadline) = (Rc::clone(&self.declared), Instant::now() + TIME_MAX);
        running.replace(Some(Running { states: states.clone(), declared, deadline, sent_bytes: 0, refusal: None }));
        let list = |items: &[Bytes]| {
            lua.create_sequence_from(
                items.iter().map(|item| lua.create_string(item)).collect::<mlua::Result<Vec<_>>>()?,
            )
        };
        let result = (|| runner.call((&self.function, list(&self.keys)?, list(&self.arguments)?)))();
        // Its last call may have been a long one.
        drop(with(running, |_| Ok(())));
        let Running { states: after, refusal: refused, .. } = running.take().expect("it was set above");
        let reply = match (refused, result) {
            (Some(refused), _) => refused,
            (None, Ok((true, value))) => values::from_lua(&value, deadline),
            (None, Ok((false, thrown))) => values::from_error(&thrown),
            (None, Err(failed)) => refusal(format!("the script has failed: {failed}")),
        };
        if !matches!(reply, Reply::Refusal(_)) {
            *states = after;
        }
        reply
    }
}

impl Running {
    /// An `Err` ends the script. The errors of commands are its to handle.
    fn call(&mut self, request: Result<Vec<Bytes>, Reply>) -> Result<Reply, Reply> {
        let result = request.and_then(|request| self.execute(&request));
        result.or_else(|error| if matches!(error, Reply::Refusal(_)) { Err(error) } else { Ok(error) })
    }

    fn execute(&mut self, request: &[Bytes]) -> Result<Reply, Reply> {
        self.sent_bytes += request.iter().map(|argument| argument.len() + ARGUMENT_BYTES).sum::<usize>();
        if self.sent_bytes > BUFFER_BYTES_MAX {
            return Err(refusal("the script's commands have more than 32 MiB; it changed nothing"));
        }
        let (command, arguments) = (Command::of(request)?, &request[1..]);
        if let Some(part) = command.parts(arguments).find(|part| self.declared.binary_search(&part[0]).is_err()) {
            let key = quoted(&part[0]);
            return Err(refusal(format!("a script may use only its declared keys, not {key}; it changed nothing")));
        }
        command.apply(&mut self.states, arguments)
    }
}

/// Does something for the running script, unless it is out of time or was refused.
fn with<T>(running: &RefCell<Option<Running>>, act: impl FnOnce(&mut Running) -> Result<T, Reply>) -> mlua::Result<T> {
    let stopped = || mlua::Error::runtime("the script was stopped");
    let mut running = running.borrow_mut();
    let running = running.as_mut().filter(|running| running.refusal.is_none()).ok_or_else(stopped)?;
    let result = match Instant::now() < running.deadline {
        true => act(running),
        false => Err(out_of_time()),
    };
    result.map_err(|refused| {
        running.refusal = Some(refused);
        stopped()
    })
}

fn out_of_time() -> Reply {
    refusal(format!("the script ran for more than {TIME_MAX:?}; it changed nothing"))
}

fn digest(text: &[u8]) -> String {
    let sha1 = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    sha1.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests;
