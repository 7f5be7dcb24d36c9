//! A connection to one Redis server. All commands only read, so it repeats them after a lost connection or a busy server.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, BufReader, ErrorKind, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use redis::{Cmd, FromRedisValue, Value, cmd};
use tokio_rustls::rustls::ClientConfig;

use super::{
    Url,
    reply::{self, error_code, parse},
    tls,
};

/// A server that does not respond for this long is considered down. A fork or a slow command stalls it for seconds at
/// most.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Retry period for an address that has never responded. It is short, because such an address is probably wrong.
const FIRST_WAIT: Duration = Duration::from_millis(300);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

const READ_BYTES: usize = 64 << 10;

/// Error codes of a server that is only temporarily unavailable.
const TRANSIENT: [&str; 5] = ["LOADING", "BUSY", "TRYAGAIN", "MASTERDOWN", "CLUSTERDOWN"];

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
    stream: Option<BufReader<Box<dyn Stream>>>,
    has_responded: bool,
    /// The run ID of the server process; `None` if the user may not run `INFO`.
    pub(super) run_id: Option<String>,
    /// True if the server may have restarted, which invalidates scan cursors and may lose keys.
    pub(super) has_restarted: bool,
}

/// The fields of a reply to `INFO`.
pub(super) type Info = BTreeMap<String, String>;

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
        Connection { server: self.clone(), stream: None, has_responded: false, run_id: None, has_restarted: false }
    }

    /// A connection to a server that has responded before, as the process with this id.
    pub(super) fn reconnection(&self, run_id: Option<String>) -> Connection {
        Connection { has_responded: true, run_id, ..self.connection() }
    }

    fn stream(&self) -> io::Result<Box<dyn Stream>> {
        let Some(config) = &self.tls else { return Ok(Box::new(self.socket()?)) };
        let mut stream = tls::connect(config, &self.host, self.socket()?);
        // Clusters announce IP addresses by default, while their certificates name the host in the URL.
        if stream.as_ref().is_err_and(tls::is_bad_certificate) && self.host != self.url.host {
            stream = tls::connect(config, &self.url.host, self.socket()?);
        }
        match stream {
            Err(error) if tls::is_bad_certificate(&error) => Err(io::Error::other(format!(
                "{error}. Name its CA with --redis-ca or, if it can't be verified, pass --redis-insecure"
            ))),
            stream => Ok(Box::new(stream?)),
        }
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
        write!(formatter, "{}:{}", self.host, self.port)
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
            let is_final = matches!(error.kind(), ErrorKind::Other | ErrorKind::InvalidData)
                || (is_timeout || error.kind() == ErrorKind::NotConnected) && !self.has_responded;
            if is_final || failing_since.get_or_insert_with(Instant::now).elapsed() >= wait {
                let reason = if is_timeout { "no response".to_owned() } else { error.to_string() };
                return Err(io::Error::other(format!("{}: {reason}", self.server)));
            }
            if error.kind() != ErrorKind::ResourceBusy && self.stream.take().is_some() {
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
    pub(super) fn info(&mut self, section: &str) -> io::Result<Info> {
        self.call(cmd("INFO").arg(section)).map(info_fields)
    }

    /// Calls a command without its arguments, which needs no permission, unlike `COMMAND INFO`.
    pub(super) fn supports(&mut self, name: &str) -> io::Result<bool> {
        Ok(parse::<Value>(self.call(&cmd(name))?).is_err_and(|error| error.to_string().contains("wrong number")))
    }

    fn attempt(&mut self, commands: &[Cmd]) -> io::Result<Vec<Value>> {
        match &mut self.stream {
            Some(stream) => exchange(stream, commands),
            None => {
                let stream = self.connect()?;
                exchange(self.stream.insert(stream), commands)
            }
        }
    }

    fn connect(&mut self) -> io::Result<BufReader<Box<dyn Stream>>> {
        let (mut stream, url) = (BufReader::with_capacity(READ_BYTES, self.server.stream()?), &self.server.url);
        let mut call = |command: &Cmd| exchange(&mut stream, std::slice::from_ref(command)).map(|mut it| it.remove(0));
        if let Some(password) = &url.password {
            let mut reply = call(cmd("AUTH").arg(&url.username).arg(password))?;
            // Redis before 6.0 has no users.
            if url.username.is_some()
                && parse::<()>(reply.clone()).is_err_and(|it| it.to_string().contains("wrong number"))
            {
                reply = call(cmd("AUTH").arg(password))?;
            }
            // The text of an unexpected error may repeat the arguments.
            if let Some(code) = error_code(&reply) {
                return Err(io::Error::other(format!("password authentication failed ({code})")));
            }
        }
        if url.database != 0 {
            parse::<()>(call(cmd("SELECT").arg(url.database))?)?;
        }
        let run_id = info_fields(call(cmd("INFO").arg("server"))?).remove("run_id");
        self.has_restarted |= self.has_responded && self.run_id.is_some() && run_id != self.run_id;
        (self.run_id, self.has_responded) = (run_id, true);
        Ok(stream)
    }
}

pub(super) fn command(name: &str, arguments: &[&[u8]]) -> Cmd {
    let mut command = cmd(name);
    for argument in arguments {
        command.arg(*argument);
    }
    command
}

fn exchange(stream: &mut BufReader<Box<dyn Stream>>, commands: &[Cmd]) -> io::Result<Vec<Value>> {
    let mut packed = Vec::new();
    commands.iter().for_each(|command| command.write_packed_command(&mut packed));
    stream.get_mut().write_all(&packed)?;
    stream.get_mut().flush()?;
    let replies: Vec<Value> = commands.iter().map(|_| reply::read(stream)).collect::<io::Result<_>>()?;
    match replies.iter().find(|reply| error_code(reply).is_some_and(|code| TRANSIENT.contains(&code))) {
        Some(busy) => parse(busy.clone()).map_err(|error| io::Error::new(ErrorKind::ResourceBusy, error)),
        None => Ok(replies),
    }
}

fn info_fields(reply: Value) -> Info {
    let text: String = parse(reply).unwrap_or_default();
    text.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name.into(), value.into())).collect()
}
