//! The state of one Redis connection: its user, selected database, protocol version and open transaction.

mod introspection;

use std::{
    collections::BTreeSet,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::transaction::KEYS_MAX;
use futures_util::future::try_join_all;
use tokio::task::spawn_local;

use crate::{
    BUFFER_BYTES_MAX, Database,
    atomic::{self, Stop},
    commands::{Keys, check_arity, integer, is},
    deadline::{Deadline, LATE},
    flush::{Lease, flush},
    keyspace,
    memory::{Share, work_bytes},
    queue::Queues,
    reply::{OK, Protocol, QUEUED, Reply, SYNTAX, error, refusal, try_again},
    request::ARGUMENT_BYTES,
    script::Scripts,
    server::Shared,
    transaction::{self, Plan, Watch},
    users::User,
};

/// The request size limit before authentication, when a request needs to hold only a token.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 << 10;

/// How much longer than the timeout `AUTH` and `HELLO` wait: a token is refused only after every node has had that time.
const LOGIN_EXTRA: Duration = Duration::from_millis(500);

/// The commands that only change the session's state. If one failed because a login could not be confirmed, the next
/// commands would run in the wrong database, or outside their transaction.
const SESSION_COMMANDS: [&str; 4] = ["DISCARD", "MULTI", "SELECT", "UNWATCH"];

/// The commands that the session handles itself instead of as a per-key [`Plan`], with their arities.
const OWN_COMMANDS: [(&str, i8); 18] = [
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
    ("SCAN", -2),
    ("SCRIPT", -2),
    ("SELECT", 2),
    ("UNWATCH", 1),
    ("WATCH", -2),
];

pub(crate) struct Session {
    shared: Rc<Shared>,
    pub(crate) id: u64,
    name: Option<Bytes>,
    pub(crate) protocol: Protocol,
    pub(crate) has_quit: bool,
    /// What the last command has left for the connection to release.
    pub(crate) flush_lease: Option<Lease>,
    user: Option<Rc<User>>,
    /// Whether the caller is served even if the cluster has no users.
    is_trusted: bool,
    database: u16,
    /// Whether the last `SELECT` has failed. Some clients ignore that, so their commands are meant for another database.
    has_failed_select: bool,
    watch: WatchState,
    multi: Option<Transaction>,
}

#[derive(Default)]
enum WatchState {
    #[default]
    Nothing,
    /// The watched keys, with the number of their database.
    Keys(u16, Vec<Watch>),
    /// `WATCH` failed. The caller may not have noticed, so its transaction must not run unguarded.
    Failed,
    /// Another `WATCH` followed, perhaps by the next user of a pooled connection. `EXEC` reports a change, so the
    /// caller tries again.
    Incomplete,
}

/// The commands since `MULTI`.
struct Multi {
    plans: Vec<Plan>,
    bytes: usize,
    memory: Share,
}

/// A transaction, or the error that its `EXEC` will get.
type Transaction = Result<Multi, Reply>;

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
            flush_lease: None,
            user,
            is_trusted,
            database: 0,
            has_failed_select: false,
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

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.multi.is_some()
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

    pub(crate) async fn execute(&mut self, request: Vec<Bytes>, deadline: Deadline) -> Reply {
        let reply = self.dispatch(&request, deadline).await.inspect_err(|_| self.note_failure(&request));
        // A transaction is late if any of its commands is, however recently its `EXEC` has arrived.
        if matches!(self.multi, Some(Ok(_))) && deadline.is_late() {
            self.multi = Some(Err(LATE));
        }
        reply.unwrap_or_else(|error| error)
    }

    /// Records that a request in a pipeline got an error without running. The requests behind it rely on it.
    pub(crate) fn refuse(&mut self, request: &[Bytes]) {
        self.note_failure(request);
        self.has_quit |= is(&request[0], "QUIT");
        if is(&request[0], "MULTI") {
            self.multi = Some(Err(aborted()));
        }
    }

    fn note_failure(&mut self, request: &[Bytes]) {
        let is_any = |names: &[&str]| names.iter().any(|name| is(&request[0], name));
        self.has_failed_select |= is_any(&["SELECT"]);
        match &self.multi {
            None if is_any(&["WATCH"]) => self.watch = WatchState::Failed,
            Some(_) if is_any(&["EXEC", "DISCARD"]) && request.len() == 1 => {
                (self.multi, self.watch) = (None, WatchState::Nothing);
            }
            // As in Redis, a command that can't be queued dooms its transaction.
            Some(Ok(_)) if !is_any(&["MULTI", "WATCH"]) => self.multi = Some(Err(aborted())),
            Some(_) | None => {}
        }
    }

    async fn dispatch(&mut self, request: &[Bytes], deadline: Deadline) -> Result<Reply, Reply> {
        let (own, arguments) = (OWN_COMMANDS.iter().find(|(name, _)| is(&request[0], name)), &request[1..]);
        let name = own.map_or(Ok(""), |(name, arity)| check_arity(request, *arity).map(|()| *name))?;
        let is_exempt =
            matches!(name, "AUTH" | "HELLO" | "QUIT") || self.is_admitted() && SESSION_COMMANDS.contains(&name);
        if !is_exempt {
            self.renew_login(&request[0], deadline).await?;
        }
        match (name, self.multi.is_some()) {
            ("QUIT", _) => {
                self.has_quit = true;
                Ok(OK)
            }
            ("", true) => self.queue(request),
            ("EXEC", true) => self.exec(deadline).await,
            ("DISCARD", true) => {
                (self.multi, self.watch) = (None, WatchState::Nothing);
                Ok(OK)
            }
            ("MULTI" | "WATCH", true) => Err(error(format!("ERR {name} inside MULTI is not allowed"))),
            (_, true) => Err(refusal(format!("{name} is not supported inside MULTI"))),
            ("EXEC" | "DISCARD", false) => Err(error(format!("ERR {name} without MULTI"))),
            ("MULTI", false) => {
                let memory = Share::of(&self.shared.metrics.buffered_bytes);
                self.multi = Some(Ok(Multi { plans: Vec::new(), bytes: 0, memory }));
                Ok(OK)
            }
            ("UNWATCH", false) => {
                self.watch = WatchState::Nothing;
                Ok(OK)
            }
            ("WATCH", false) => self.watch(arguments, deadline).await,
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
            ("SCAN", false) => keyspace::scan(&*self.queues()?, arguments, deadline).await,
            ("KEYS", false) => keyspace::keys(&*self.queues()?, &arguments[0], deadline).await,
            ("DBSIZE", false) => keyspace::size(&*self.queues()?, deadline).await,
            ("FLUSHDB", false) => {
                flush(&self.queues()?, &self.shared.flushes, arguments, deadline, &mut self.flush_lease).await
            }
            (_, false) => self.run(request, deadline).await,
        }
    }

    fn queues(&self) -> Result<Rc<Queues>, Reply> {
        if self.has_failed_select {
            return Err(refusal(
                "this connection has no database, because its last SELECT failed; nothing was changed. Select a database \
                 that the proxy serves, or add one with --database",
            ));
        }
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
        scripts.call(&digest, &request[2..]).map(|call| Plan::Script(Rc::new(call)))
    }

    async fn run(&self, request: &[Bytes], deadline: Deadline) -> Result<Reply, Reply> {
        let plan = self.plan(request)?;
        // Without a key, it needs no database.
        let queues = self.queues().or_else(|error| self.any_queues().filter(|_| !plan.has_keys()).ok_or(error))?;
        if is(&request[0], "RENAME") && self.has_independent_keys() {
            return transaction::rename(&queues, &request[1], &request[2], deadline).await;
        }
        // Applications read and delete any number of keys at once, and rarely need that to be atomic.
        let may_split = matches!(plan.keys(), Keys::Counted | Keys::Listed);
        let replies = self.run_all(&queues, &[plan], Vec::new(), may_split, deadline).await?;
        Ok(replies.and_then(|mut replies| replies.pop()).unwrap_or(Reply::Null))
    }

    /// Returns the reply of each plan, or `None` if a watched key has changed. With `may_split`, plans that can't be
    /// atomic run key by key.
    async fn run_all(
        &self,
        queues: &Rc<Queues>,
        plans: &[Plan],
        mut watches: Vec<Watch>,
        may_split: bool,
        deadline: Deadline,
    ) -> Result<Option<Vec<Reply>>, Reply> {
        let keys = atomic::keys(plans, &watches);
        let is_separable = plans.iter().all(Plan::is_separable) && (keys.len() <= 1 || watches.is_empty());
        if !is_separable || keys.len() > 1 && !self.has_independent_keys() {
            match Box::pin(atomic::run(queues, plans, &watches, &keys, deadline)).await {
                Ok(replies) => return Ok(replies),
                Err(Stop::Failed(reply)) => return Err(reply),
                Err(Stop::Unsupported(reason)) if !may_split => return Err(not_atomic(&reason, is_separable)),
                Err(Stop::Unsupported(_)) => {}
            }
        }
        transaction::run(queues, plans, watches.pop(), deadline).await
    }

    fn any_queues(&self) -> Option<Rc<Queues>> {
        self.user.as_ref()?.databases.values().next().cloned()
    }

    fn queue(&mut self, request: &[Bytes]) -> Result<Reply, Reply> {
        let plan = self.plan(request)?;
        let Some(Ok(multi)) = &mut self.multi else { return Ok(QUEUED) };
        let bytes = multi.bytes + request.iter().map(|argument| argument.len() + 4 * ARGUMENT_BYTES).sum::<usize>();
        if bytes > BUFFER_BYTES_MAX {
            return Err(refusal("a transaction has at most 32 MiB"));
        }
        multi.memory.grow(work_bytes(request))?;
        multi.bytes = bytes;
        multi.plans.push(plan);
        Ok(QUEUED)
    }

    async fn exec(&mut self, deadline: Deadline) -> Result<Reply, Reply> {
        let watch = std::mem::take(&mut self.watch);
        let multi = self.multi.take().ok_or_else(aborted)??;
        let watches = match watch {
            WatchState::Failed => return Err(aborted()),
            WatchState::Incomplete => return Ok(Reply::NullArray),
            WatchState::Keys(database, _) if database != self.database => return Err(watched_elsewhere()),
            WatchState::Keys(_, watches) => watches,
            WatchState::Nothing => Vec::new(),
        };
        let replies = self.run_all(&self.queues()?, &multi.plans, watches, false, deadline).await?;
        Ok(replies.map_or(Reply::NullArray, Reply::Array))
    }

    /// After an error, the caller sets [`WatchState::Failed`].
    async fn watch(&mut self, keys: &[Bytes], deadline: Deadline) -> Result<Reply, Reply> {
        let queues = self.queues()?;
        let mut watches = match std::mem::take(&mut self.watch) {
            WatchState::Nothing => Vec::new(),
            WatchState::Keys(database, watches) if database == self.database => watches,
            WatchState::Keys(..) => return Err(watched_elsewhere()),
            WatchState::Failed | WatchState::Incomplete => {
                self.watch = WatchState::Incomplete;
                return Ok(OK);
            }
        };
        let mut new_keys = BTreeSet::new();
        for key in keys.iter().filter(|key| watches.iter().all(|watch| watch.key != *key)) {
            if new_keys.insert(key) && watches.len() + new_keys.len() > KEYS_MAX {
                return Err(refusal(format!("at most {KEYS_MAX} keys can be watched")));
            }
        }
        watches.extend(try_join_all(new_keys.into_iter().map(|key| Watch::begin(&queues, key, deadline))).await?);
        self.watch = WatchState::Keys(self.database, watches);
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

    async fn renew_login(&mut self, command: &[u8], deadline: Deadline) -> Result<(), Reply> {
        if self.needs_login(command) {
            let token = self.user.as_ref().map(|user| user.token.clone()).unwrap_or_default();
            self.log_in_by(token, deadline).await?;
        }
        Ok(())
    }

    async fn log_in(&mut self, token: &[u8]) -> Result<(), Reply> {
        let deadline = Deadline::after(Instant::now(), self.shared.config.timeout + LOGIN_EXTRA);
        self.log_in_by(String::from_utf8_lossy(token).trim().to_owned(), deadline).await
    }

    async fn log_in_by(&mut self, token: String, deadline: Deadline) -> Result<(), Reply> {
        let user = match self.shared.users.recall(&token) {
            Some(result) => result?,
            None => {
                deadline.check()?;
                // A login that outlasts its request still serves the next one.
                let shared = Rc::clone(&self.shared);
                let login = spawn_local(async move { shared.users.log_in(&shared.config, &token).await });
                let result = deadline.limit(login).await.and_then(Result::ok);
                result.ok_or_else(|| try_again("no node has confirmed the login; nothing was done"))??
            }
        };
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
        self.has_failed_select = false;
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

fn aborted() -> Reply {
    error("EXECABORT Transaction discarded because of previous errors.")
}

fn watched_elsewhere() -> Reply {
    refusal("a watched key is in another database; nothing was changed")
}

fn not_atomic(reason: &str, is_separable: bool) -> Reply {
    let advice = match is_separable {
        true => ". If atomicity for each key is enough, give this database the option independent-keys",
        false => "",
    };
    refusal(format!("the command can't be atomic across keys, because {reason}; nothing was changed{advice}"))
}

fn no_database(number: i64) -> Reply {
    refusal(format!("DB index is out of range: the proxy needs --database {number}=BUCKET"))
}
