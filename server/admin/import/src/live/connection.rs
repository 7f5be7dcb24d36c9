//! A connection to one Redis server. All commands only read, so it repeats them after a lost connection or a busy server.
//!
//! The `redis` crate encodes the commands and parses the replies, but this module opens the socket. `redis::Connection`
//! would buffer a reply of any size, send no server name if certificates are not verified, and could not verify a node's
//! certificate against the host in the URL.

use std::{
    fmt,
    io::{self, ErrorKind, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    os::unix::net::UnixStream,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use redis::{Cmd, FromRedisValue, InfoDict, Parser, RedisError, Value, cmd};
use tokio_rustls::rustls::ClientConfig;

use super::{
    Url,
    reply::{self, OVERSIZED, error_code, parse},
    tls,
};
use crate::VALUE_BYTES_MAX;

/// A server that does not respond for this long is considered down. A fork or a slow command stalls it for seconds at
/// most.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Retry period for an address that has never responded. It is short, because such an address is probably wrong.
const FIRST_WAIT: Duration = Duration::from_millis(300);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Fits the largest value with its framing. Redis allows 512 MB for each string.
const REPLY_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64 + 1_024;

/// Error codes of a server that is only temporarily unavailable.
const TRANSIENT: [&str; 5] = ["LOADING", "BUSY", "TRYAGAIN", "MASTERDOWN", "CLUSTERDOWN"];

/// How the error for a known command with the wrong arguments begins.
const WRONG_ARITY: &str = "wrong number of arguments";

#[derive(Clone)]
pub(super) struct Server {
    url: Arc<Url>,
    tls: Option<Arc<ClientConfig>>,
    host: String,
    port: u16,
    /// How long a command is retried.
    wait: Duration,
}

pub(super) struct Connection {
    server: Server,
    link: Option<Link>,
    has_responded: bool,
    /// The run ID of the server process; `None` if the user may not run `INFO`.
    pub(super) run_id: Option<String>,
    /// True if the server may have restarted, which invalidates scan cursors and may lose keys.
    pub(super) has_restarted: bool,
}

struct Link {
    stream: Box<dyn Stream>,
    parser: Parser,
}

trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

impl Server {
    pub(super) fn new(url: Url, wait: Duration) -> io::Result<Self> {
        let tls = url.is_tls.then(|| tls::configure(&url)).transpose()?;
        Ok(Self { host: url.host.clone(), port: url.port, url: Arc::new(url), tls, wait })
    }

    /// Returns another node of the same cluster. An empty host means this server's host.
    pub(super) fn at(&self, (host, port): &(String, u16)) -> Self {
        let host = if host.is_empty() { &self.host } else { host };
        Self { host: host.clone(), port: *port, ..self.clone() }
    }

    /// Connects with its first command.
    pub(super) fn connection(&self) -> Connection {
        Connection { server: self.clone(), link: None, has_responded: false, run_id: None, has_restarted: false }
    }

    /// A connection to a server that has responded before, as the process with this id.
    pub(super) fn reconnection(&self, run_id: Option<String>) -> Connection {
        Connection { has_responded: true, run_id, ..self.connection() }
    }

    fn stream(&self) -> io::Result<Box<dyn Stream>> {
        if self.url.is_unix && self.host == self.url.host {
            let socket = UnixStream::connect(&self.host)?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            return Ok(Box::new(socket));
        }
        let Some(config) = &self.tls else { return Ok(Box::new(self.socket()?)) };
        let mut stream = tls::connect(config, &self.host, self.socket()?);
        // Clusters announce IP addresses by default, while their certificates name the host in the URL.
        if stream.as_ref().is_err_and(tls::is_bad_certificate) && self.host != self.url.host {
            stream = tls::connect(config, &self.url.host, self.socket()?);
        }
        Ok(Box::new(stream.map_err(tls::explain)?))
    }

    fn socket(&self) -> io::Result<TcpStream> {
        let mut socket = Err(io::Error::other("the host has no address"));
        for address in (self.host.as_str(), self.port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(socket)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.url.is_unix && self.host == self.url.host {
            true => formatter.write_str(&self.host),
            false => write!(formatter, "{}:{}", self.host, self.port),
        }
    }
}

impl Connection {
    /// The replies may be errors.
    pub(super) fn pipeline(&mut self, commands: impl IntoIterator<Item = Cmd>) -> io::Result<Vec<Value>> {
        let (commands, mut failing_since) = (Vec::from_iter(commands), None);
        loop {
            let error = match self.attempt(&commands) {
                Ok(replies) => return Ok(replies),
                Err(error) => error,
            };
            self.has_responded |= error.kind() == ErrorKind::ResourceBusy;
            let wait = if self.has_responded { self.server.wait } else { FIRST_WAIT };
            let is_timeout = matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock);
            let is_final =
                matches!(error.kind(), ErrorKind::Other | ErrorKind::InvalidData | ErrorKind::PermissionDenied)
                    || (is_timeout || error.kind() == ErrorKind::NotConnected) && !self.has_responded;
            if is_final || failing_since.get_or_insert_with(Instant::now).elapsed() >= wait {
                let reason = if is_timeout { "no response".to_owned() } else { error.to_string() };
                return Err(io::Error::new(error.kind(), format!("{}: {reason}", self.server)));
            }
            if self.link.take().is_some() && error.kind() != ErrorKind::ResourceBusy {
                self.has_restarted |= self.run_id.is_none();
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    pub(super) fn query<T: FromRedisValue>(&mut self, commands: impl IntoIterator<Item = Cmd>) -> io::Result<Vec<T>> {
        self.pipeline(commands)?.into_iter().map(parse).collect()
    }

    pub(super) fn call(&mut self, command: &Cmd) -> io::Result<Value> {
        Ok(self.pipeline([command.clone()])?.remove(0))
    }

    /// Empty if the user may not run `INFO`.
    pub(super) fn info(&mut self, section: &str) -> io::Result<InfoDict> {
        self.call(cmd("INFO").arg(section)).map(info_fields)
    }

    /// Calls a command without its arguments, which needs no permission, unlike `COMMAND INFO`.
    pub(super) fn supports(&mut self, name: &str) -> io::Result<bool> {
        Ok(reply::is_generic_error(&self.call(&cmd(name))?, WRONG_ARITY))
    }

    fn attempt(&mut self, commands: &[Cmd]) -> io::Result<Vec<Value>> {
        let mut replies = Vec::with_capacity(commands.len());
        while replies.len() < commands.len() {
            let link = self.link.take().map_or_else(|| self.connect(), Ok)?;
            replies.extend(self.link.insert(link).exchange(&commands[replies.len()..])?);
            // The rest of an oversized reply is left unread, so further commands need a new connection.
            self.link.take_if(|_| replies.last() == Some(&OVERSIZED));
        }
        Ok(replies)
    }

    fn connect(&mut self) -> io::Result<Link> {
        let (mut link, url) = (Link { stream: self.server.stream()?, parser: Parser::new() }, &self.server.url);
        let mut call = |command: &Cmd| link.exchange(std::slice::from_ref(command)).map(|mut it| it.remove(0));
        // A user who has no password logs in with any.
        if url.username.is_some() || url.password.is_some() {
            let password = url.password.as_deref().unwrap_or_default();
            let mut reply = call(cmd("AUTH").arg(&url.username).arg(password))?;
            // Redis before 6.0 has no users.
            if reply::is_generic_error(&reply, WRONG_ARITY) {
                reply = call(cmd("AUTH").arg(password))?;
            }
            reply::check_login(&reply, password)?;
        }
        if let Some(database) = url.database.filter(|database| *database != 0) {
            parse::<()>(call(cmd("SELECT").arg(database))?)?;
        }
        let run_id = info_fields(call(cmd("INFO").arg("server"))?).get("run_id");
        self.has_restarted |= self.has_responded && self.run_id.is_some() && run_id != self.run_id;
        (self.run_id, self.has_responded) = (run_id, true);
        Ok(link)
    }
}

impl Link {
    /// Returns the replies up to the first oversized one.
    fn exchange(&mut self, commands: &[Cmd]) -> io::Result<Vec<Value>> {
        self.stream.write_all(&commands.iter().map(Cmd::get_packed_command).collect::<Vec<_>>().concat())?;
        self.stream.flush()?;
        let mut replies = Vec::new();
        while replies.len() < commands.len() && replies.last() != Some(&OVERSIZED) {
            let mut limited = (&mut self.stream).take(REPLY_BYTES_MAX);
            let reply = match self.parser.parse_value(&mut limited) {
                Err(_) if limited.limit() == 0 => OVERSIZED,
                reply => reply.map_err(broken)?,
            };
            reply::check_admission(&reply)?;
            replies.push(reply);
        }
        match replies.iter().find(|reply| error_code(reply).is_some_and(|code| TRANSIENT.contains(&code))) {
            Some(busy) => parse(busy.clone()).map_err(|error| io::Error::new(ErrorKind::ResourceBusy, error)),
            None => Ok(replies),
        }
    }
}

pub(super) fn command(name: &str, arguments: &[&[u8]]) -> Cmd {
    let mut command = cmd(name);
    command.arg(arguments);
    command
}

fn broken(error: RedisError) -> io::Error {
    match error.kind() {
        _ if error.is_timeout() => ErrorKind::TimedOut.into(),
        _ if error.is_connection_dropped() => {
            io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection")
        }
        redis::ErrorKind::Io => io::Error::new(ErrorKind::ConnectionAborted, error),
        _ => io::Error::new(ErrorKind::InvalidData, "the reply is not in the Redis protocol"),
    }
}

fn info_fields(reply: Value) -> InfoDict {
    InfoDict::new(&parse::<String>(reply).unwrap_or_default())
}
