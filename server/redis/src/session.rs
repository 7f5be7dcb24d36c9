//! The state of one Redis connection: its user, selected database, protocol version and open transaction.

mod introspection;

use std::rc::Rc;

use bytes::Bytes;

use crate::{
    BUFFER_BYTES_MAX, Database,
    commands::{check_arity, integer, is},
    keyspace,
    queue::Queues,
    reply::{OK, Protocol, Reply, SYNTAX, error, refusal},
    request::ARGUMENT_BYTES,
    script::Scripts,
    server::Shared,
    transaction::{self, Plan, Watch, has_several_keys, not_atomic},
    users::User,
};

/// The request size limit before authentication, when a request needs to hold only a token.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 << 10;

/// The commands that the session handles itself instead of as a per-key [`Plan`], with their arities.
const OWN_COMMANDS: [(&str, i8); 19] = [
    ("AUTH", -2),
    ("CLIENT", -2),
    ("COMMAND", -1),
    ("CONFIG", -2),
    ("DBSIZE", 1),
    ("DISCARD", 1),
    ("EXEC", 1),
    ("FLUSHDB", -1),
    ("HELLO", -1),
    ("INFO", -1),
    ("KEYS", 2),
    ("MULTI", 1),
    ("QUIT", -1),
    ("RENAME", 3),
    ("SCAN", -2),
    ("SCRIPT", -2),
    ("SELECT", 2),
    ("UNWATCH", 1),
    ("WATCH", -2),
];

pub(crate) struct Session {
    shared: Rc<Shared>,
    id: u64,
    name: Option<Bytes>,
    pub(crate) protocol: Protocol,
    pub(crate) has_quit: bool,
    user: Option<Rc<User>>,
    /// Whether the caller is served even if the cluster has no users.
    is_trusted: bool,
    database: u16,
    watch: WatchState,
    multi: Option<Multi>,
}

#[derive(Default)]
enum WatchState {
    #[default]
    Nothing,
    /// The watched key, with the number of its database.
    Key(u16, Watch),
    /// `WATCH` failed. The caller may not have noticed, so its transaction must not run unguarded.
    Failed,
    /// Another `WATCH` followed, perhaps by the next user of a pooled connection. `EXEC` reports a change, so the
    /// caller tries again.
    Incomplete,
}

/// The commands since `MULTI`.
#[derive(Default)]
struct Multi {
    plans: Vec<Plan>,
    bytes: usize,
    has_failed: bool,
}

pub(crate) enum Action {
    /// It can be in flight together with other commands.
    OnKey(Bytes, Plan, Rc<Queues>),
    /// For [`Session::execute`], after all earlier commands.
    Alone(Vec<Bytes>),
}

impl Session {
    pub(crate) fn new(shared: Rc<Shared>, is_trusted: bool) -> Self {
        shared.last_id.update(|id| id + 1);
        let (id, protocol) = (shared.last_id.get(), Protocol::default());
        let user = shared.users.anonymous().filter(|user| is_trusted || !user.is_cluster_open());
        Self {
            shared,
            id,
            name: None,
            protocol,
            has_quit: false,
            user,
            is_trusted,
            database: 0,
            watch: WatchState::Nothing,
            multi: None,
        }
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.user.is_some()
    }

    pub(crate) fn request_bytes_max(&self) -> usize {
        if self.is_admitted() { BUFFER_BYTES_MAX } else { UNAUTHENTICATED_BYTES_MAX }
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.multi.as_ref().map_or(0, |multi| multi.bytes)
    }

    pub(crate) fn has_independent_keys(&self) -> bool {
        matches!(self.shared.config.databases.get(&self.database), Some(Database { has_independent_keys: true, .. }))
    }

    pub(crate) fn classify(&self, request: Vec<Bytes>) -> Action {
        if self.multi.is_none()
            && !self.needs_login(&request[0])
            && let Ok(queues) = self.queues()
            && let Ok(plan) = self.plan(&request)
            && let Some(key) = plan.only_key().cloned()
        {
            return Action::OnKey(key, plan, queues);
        }
        Action::Alone(request)
    }

    pub(crate) async fn execute(&mut self, request: Vec<Bytes>) -> Reply {
        let result = self.dispatch(&request).await;
        // As in Redis, a command that can't be queued dooms its transaction.
        if let Some(multi) = self.multi.as_mut().filter(|_| !is(&request[0], "MULTI") && !is(&request[0], "WATCH")) {
            multi.has_failed |= result.is_err();
        }
        result.unwrap_or_else(|error| error)
    }

    async fn dispatch(&mut self, request: &[Bytes]) -> Result<Reply, Reply> {
        let (own, arguments) = (OWN_COMMANDS.iter().find(|(name, _)| is(&request[0], name)), &request[1..]);
        let name = own.map_or(Ok(""), |(name, arity)| check_arity(request, *arity).map(|()| *name))?;
        if !matches!(name, "AUTH" | "HELLO" | "QUIT") {
            self.renew_login(&request[0]).await?;
        }
        match (name, self.multi.is_some()) {
            ("QUIT", _) => {
                self.has_quit = true;
                Ok(OK)
            }
            ("", true) => self.queue(request),
            ("EXEC", true) => self.exec().await,
            ("DISCARD", true) => {
                (self.multi, self.watch) = (None, WatchState::Nothing);
                Ok(OK)
            }
            ("MULTI" | "WATCH", true) => Err(error(format!("ERR {name} inside MULTI is not allowed"))),
            (_, true) => Err(refusal(format!("{name} is not supported inside MULTI"))),
            ("EXEC" | "DISCARD", false) => Err(error(format!("ERR {name} without MULTI"))),
            ("MULTI", false) => {
                self.multi = Some(Multi::default());
                Ok(OK)
            }
            ("UNWATCH", false) => {
                self.watch = WatchState::Nothing;
                Ok(OK)
            }
            ("WATCH", false) => self.watch(arguments).await.inspect_err(|_| self.watch = WatchState::Failed),
            ("AUTH", false) if arguments.len() > 2 => Err(SYNTAX),
            // The token names its user.
            ("AUTH", false) => self.log_in(&arguments[arguments.len() - 1]).await.map(|()| OK),
            ("HELLO", false) => self.hello(arguments).await,
            ("SELECT", false) => self.select(&arguments[0]),
            ("CLIENT", false) => self.client(arguments),
            ("COMMAND", false) => introspection::command(arguments),
            ("CONFIG", false) => self.config(arguments),
            ("INFO", false) => Ok(self.info(arguments)),
            ("SCRIPT", false) => self.script(arguments),
            ("SCAN", false) => keyspace::scan(&*self.queues()?, arguments).await,
            ("KEYS", false) => keyspace::keys(&*self.queues()?, &arguments[0]).await,
            ("DBSIZE", false) => keyspace::size(&*self.queues()?).await,
            ("FLUSHDB", false) => keyspace::flush(&self.queues()?, arguments).await,
            ("RENAME", false) if !self.has_independent_keys() => Err(not_atomic("RENAME")),
            ("RENAME", false) => transaction::rename(&self.queues()?, &arguments[0], &arguments[1]).await,
            (_, false) => self.run(request).await,
        }
    }

    fn queues(&self) -> Result<Rc<Queues>, Reply> {
        let found = self.user.as_ref().and_then(|user| user.databases.get(&self.database));
        found.cloned().ok_or_else(|| no_database(self.database.into()))
    }

    fn scripts(&self) -> Result<&Rc<Scripts>, Reply> {
        self.shared.scripts.as_ref().ok_or_else(|| refusal("scripts are turned off, by --no-scripts"))
    }

    fn plan(&self, request: &[Bytes]) -> Result<Plan, Reply> {
        if !is(&request[0], "EVAL") && !is(&request[0], "EVALSHA") {
            return Plan::of_command(request);
        }
        check_arity(request, -3)?;
        let scripts = self.scripts()?;
        let digest = if is(&request[0], "EVAL") { scripts.load(&request[1])?.into() } else { request[1].clone() };
        scripts.call(&digest, &request[2..]).map(Plan::of_script)
    }

    async fn run(&self, request: &[Bytes]) -> Result<Reply, Reply> {
        let plan = self.plan(request)?;
        if plan.needs_atomicity() && !self.has_independent_keys() {
            return Err(not_atomic("MSET"));
        }
        // Without a key, it needs no database.
        let queues = self.queues().or_else(|error| self.any_queues().filter(|_| !plan.has_keys()).ok_or(error))?;
        Ok(transaction::run(&queues, vec![plan], None).await?.and_then(|mut it| it.pop()).unwrap_or(Reply::Null))
    }

    fn any_queues(&self) -> Option<Rc<Queues>> {
        self.user.as_ref()?.databases.values().next().cloned()
    }

    fn queue(&mut self, request: &[Bytes]) -> Result<Reply, Reply> {
        let plan = self.plan(request)?;
        let multi = self.multi.get_or_insert_default();
        let bytes = multi.bytes + request.iter().map(|argument| argument.len() + 4 * ARGUMENT_BYTES).sum::<usize>();
        if bytes > BUFFER_BYTES_MAX {
            return Err(refusal("a transaction has at most 32 MiB"));
        }
        multi.bytes = bytes;
        multi.plans.push(plan);
        Ok(Reply::Status("QUEUED".into()))
    }

    async fn exec(&mut self) -> Result<Reply, Reply> {
        let Multi { plans, has_failed, .. } = self.multi.take().unwrap_or_default();
        let watch = match (std::mem::take(&mut self.watch), has_failed) {
            (WatchState::Failed, _) | (_, true) => {
                return Err(error("EXECABORT Transaction discarded because of previous errors."));
            }
            (WatchState::Incomplete, _) => return Ok(Reply::NullArray),
            (WatchState::Key(database, _), _) if database != self.database => {
                return Err(refusal("the watched key is in another database; nothing was changed"));
            }
            (WatchState::Key(_, watch), _) => Some(watch),
            (WatchState::Nothing, _) => None,
        };
        if has_several_keys(&plans) && !self.has_independent_keys() {
            return Err(not_atomic("MULTI"));
        }
        Ok(transaction::run(&self.queues()?, plans, watch).await?.map_or(Reply::NullArray, Reply::Array))
    }

    async fn watch(&mut self, keys: &[Bytes]) -> Result<Reply, Reply> {
        let first = match &self.watch {
            WatchState::Key(database, watch) => (*database, &watch.key),
            WatchState::Nothing | WatchState::Failed | WatchState::Incomplete => (self.database, &keys[0]),
        };
        if keys.iter().any(|key| (self.database, key) != first) {
            return Err(refusal("only one key can be watched"));
        }
        match self.watch {
            WatchState::Nothing => {
                let (version, _) = transaction::observe(&self.queues()?, &keys[0]).await?;
                self.watch = WatchState::Key(self.database, Watch { key: keys[0].clone(), version });
            }
            WatchState::Failed => self.watch = WatchState::Incomplete,
            WatchState::Key(..) | WatchState::Incomplete => {}
        }
        Ok(OK)
    }

    /// Nodes check the token of every read and write. But they don't see scripts, nor the addresses of callers.
    fn needs_login(&self, command: &[u8]) -> bool {
        let Some(user) = &self.user else { return true };
        let is_script = || ["EVAL", "EVALSHA", "SCRIPT"].iter().any(|name| is(command, name));
        match self.is_trusted {
            true => is_script() && !user.is_confirmed(),
            false => user.is_cluster_open() || !user.is_confirmed(),
        }
    }

    async fn renew_login(&mut self, command: &[u8]) -> Result<(), Reply> {
        if self.needs_login(command) {
            let token = self.user.as_ref().map(|user| user.token.clone()).unwrap_or_default();
            self.log_in(token.as_bytes()).await?;
        }
        Ok(())
    }

    async fn log_in(&mut self, token: &[u8]) -> Result<(), Reply> {
        let user = self.shared.users.log_in(&self.shared.config, String::from_utf8_lossy(token).trim()).await?;
        if user.is_cluster_open() && !self.is_trusted {
            return Err(error(
                "NOAUTH the cluster has no users, so this proxy serves only loopback callers; add users (quorate auth \
                 add), or start the proxy with --insecure",
            ));
        }
        self.user = Some(user);
        Ok(())
    }

    fn select(&mut self, number: &[u8]) -> Result<Reply, Reply> {
        let number = integer(number)?;
        let known = u16::try_from(number).ok().filter(|number| self.shared.config.databases.contains_key(number));
        self.database = known.ok_or_else(|| no_database(number))?;
        Ok(OK)
    }

    fn script(&self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let scripts = self.scripts()?;
        match arguments {
            [name, text] if is(name, "LOAD") => scripts.load(text).map(Reply::text),
            [name, digests @ ..] if is(name, "EXISTS") && !digests.is_empty() => {
                Ok(Reply::Array(digests.iter().map(|digest| scripts.find(digest).is_some().into()).collect()))
            }
            [name] | [name, _] if is(name, "FLUSH") => {
                scripts.flush();
                Ok(OK)
            }
            _ => Err(introspection::unsupported("SCRIPT", arguments, "LOAD, EXISTS and FLUSH")),
        }
    }
}

fn no_database(number: i64) -> Reply {
    refusal(format!("DB index is out of range: the proxy needs --database {number}=BUCKET"))
}
