//! Reads a running Redis or Valkey, standalone or cluster, with read-only commands. It takes no snapshot, and does not
//! follow redirections: a scan can miss keys while slots move, so that is an error.

mod convert;
mod scan;

use std::{collections::BTreeSet, io, ops::RangeInclusive, time::Duration};

use bytes::Bytes;
use redis::{
    Client, ClientTlsConfig, Cmd, ConnectionAddr, ConnectionInfo, FromRedisValue, IntoConnectionInfo, TlsCertificates,
    Value, cmd,
};

pub use convert::Tally;
pub use scan::Scan;

/// A server that is silent for this long is down; a fork or a slow command stalls it for seconds at most.
const TIMEOUT: Duration = Duration::from_secs(60);

const SCHEMES: [&str; 4] = ["redis://", "rediss://", "valkey://", "valkeys://"];

const ALL_SLOTS: RangeInclusive<u16> = 0..=16_383;

/// What the URL does not say. Certificates and keys are in PEM.
pub struct Credentials {
    /// Used if the URL has none.
    pub password: Option<String>,
    pub ca: Option<Vec<u8>>,
    pub certificate_and_key: Option<(Vec<u8>, Vec<u8>)>,
}

/// One database of a server, or a whole cluster.
pub struct Database {
    /// The host, the port and the database's number, without credentials.
    pub name: String,
    pub primaries: Vec<Primary>,
    seed: Client,
    /// Empty for a standalone server.
    slots: Vec<Slots>,
}

pub struct Primary {
    keys: u64,
    /// Identifies the process, outside of which its cursors mean nothing. `None` if the user may not run `INFO`.
    run_id: Option<String>,
    client: Client,
    slots: Vec<RangeInclusive<u16>>,
}

/// A range of hash slots, with the host and the port of its primary.
type Slots = (RangeInclusive<u16>, (String, u16));

/// How a key or an item in Quorate relates to the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Present,
    /// The source has a key of this name, but of another type or without this element.
    Stale,
    /// The source has no key of this name, or one that may not replace it.
    Absent,
}

pub fn is_url(text: &str) -> bool {
    SCHEMES.iter().any(|scheme| text.to_ascii_lowercase().starts_with(scheme))
}

impl Database {
    pub fn open(url: &str, credentials: Credentials) -> io::Result<Self> {
        let seed = client(url, credentials).map_err(io::Error::other)?;
        let (info, slots) = (seed.get_connection_info(), Connection::open(&seed)?.slots()?);
        let mut primaries = Vec::new();
        for address in slots.iter().map(|(_, address)| address).collect::<BTreeSet<_>>() {
            let owned = slots.iter().filter(|(_, owner)| owner == address).map(|(range, _)| range.clone());
            primaries.push(Primary::open(client_at(info, address)?, owned.collect())?);
        }
        if slots.is_empty() {
            primaries.push(Primary::open(seed.clone(), vec![ALL_SLOTS])?);
        }
        Ok(Self { name: format!("{}/{}", info.addr(), info.redis_settings().db()), primaries, seed, slots })
    }

    pub fn keys(&self) -> u64 {
        self.primaries.iter().map(|primary| primary.keys).sum()
    }

    /// A text that stays the same for as long as cursors are valid, if that can be told.
    pub fn fingerprint(&self) -> Option<String> {
        let run_ids: Option<Vec<_>> = self.primaries.iter().map(|primary| primary.run_id.as_ref()).collect();
        Some(format!("{} {:?} {:?}", self.name, run_ids?, self.slots))
    }

    fn check_slots(&self) -> io::Result<()> {
        if self.slots.is_empty() || Connection::open(&self.seed)?.slots()? == self.slots {
            return Ok(());
        }
        Err(io::Error::other("hash slots have moved, so keys may have been missed"))
    }

    pub fn lookups(&self) -> io::Result<Lookups> {
        let open = |primary: &Primary| Ok((Connection::open(&primary.client)?, primary.slots.clone()));
        self.primaries.iter().map(open).collect::<io::Result<_>>().map(Lookups)
    }
}

impl Primary {
    fn open(client: Client, slots: Vec<RangeInclusive<u16>>) -> io::Result<Self> {
        let mut connection = Connection::open(&client)?;
        let info: String = parse(connection.call(cmd("INFO").arg("server"))?).unwrap_or_default();
        let run_id = info.lines().find_map(|line| line.strip_prefix("run_id:")).map(str::to_owned);
        Ok(Self { keys: parse(connection.call(&cmd("DBSIZE"))?)?, run_id, client, slots })
    }
}

/// A connection to each primary, with its slots.
pub struct Lookups(Vec<(Connection, Vec<RangeInclusive<u16>>)>);

impl Lookups {
    /// Looks up plain keys, and groups with the sort key of an item.
    pub fn presence(&mut self, names: &[(Bytes, Option<Bytes>)]) -> io::Result<Vec<Presence>> {
        let slots: Vec<u16> = match self.0.as_mut_slice() {
            [(first, _), _, ..] => first.query(names.iter().map(|(key, _)| command("CLUSTER", &[b"KEYSLOT", key])))?,
            _ => vec![0; names.len()],
        };
        // A key whose slot has no owner must not be deleted.
        let mut found = vec![Presence::Present; names.len()];
        for (connection, ranges) in &mut self.0 {
            let is_own = |at: &usize| ranges.iter().any(|range| range.contains(&slots[*at]));
            let own: Vec<usize> = (0..names.len()).filter(is_own).collect();
            let kinds: Vec<String> = connection.query(own.iter().map(|at| command("TYPE", &[&names[*at].0])))?;
            let (mut elements, mut commands) = (Vec::new(), Vec::new());
            for (at, kind) in own.into_iter().zip(kinds) {
                let (key, item) = &names[at];
                match (kind.as_str(), item, item.as_deref().and_then(convert::list_index)) {
                    ("none", ..) => found[at] = Presence::Absent,
                    ("string" | "hash" | "set", None, _) => {}
                    ("list", _, Some(index)) => {
                        elements.push((at, Some(index)));
                        commands.push(command("LLEN", &[key]));
                    }
                    ("zset", Some(member), _) => {
                        elements.push((at, None));
                        commands.push(command("ZSCORE", &[key, member]));
                    }
                    // What a load refuses, such as a stream or an oversized hash, may have been converted by hand.
                    ("hash" | "set", _, None) => found[at] = Presence::Absent,
                    ("string" | "hash" | "set" | "list" | "zset", ..) => found[at] = Presence::Stale,
                    _ => found[at] = Presence::Absent,
                }
            }
            for ((at, index), reply) in elements.into_iter().zip(connection.pipeline(commands)?) {
                let is_present = match index {
                    _ if is_wrong_type(&reply) => false,
                    Some(index) => index < parse::<u64>(reply)?,
                    None => parse::<Option<String>>(reply)?.is_some(),
                };
                found[at] = if is_present { Presence::Present } else { Presence::Stale };
            }
        }
        Ok(found)
    }
}

struct Connection(redis::Connection);

impl Connection {
    fn open(client: &Client) -> io::Result<Self> {
        let connected = client.get_connection_with_timeout(TIMEOUT).and_then(|connection| {
            connection.set_read_timeout(Some(TIMEOUT))?;
            connection.set_write_timeout(Some(TIMEOUT))?;
            Ok(Self(connection))
        });
        connected.map_err(|error| io::Error::other(format!("{}: {error}", client.get_connection_info().addr())))
    }

    /// The replies may be errors. Unlike the library's pipelines, this does not wait for each reply after a timeout.
    fn pipeline(&mut self, commands: impl IntoIterator<Item = Cmd>) -> io::Result<Vec<Value>> {
        let (mut packed, mut count) = (Vec::new(), 0);
        for command in commands {
            command.write_packed_command(&mut packed);
            count += 1;
        }
        if count > 0 {
            self.0.send_packed_command(&packed).map_err(io::Error::other)?;
        }
        (0..count).map(|_| self.0.recv_response().map_err(io::Error::other)).collect()
    }

    fn query<T: FromRedisValue>(&mut self, commands: impl IntoIterator<Item = Cmd>) -> io::Result<Vec<T>> {
        self.pipeline(commands)?.into_iter().map(parse).collect()
    }

    fn call(&mut self, command: &Cmd) -> io::Result<Value> {
        Ok(self.pipeline([command.clone()])?.remove(0))
    }

    /// Calls a command without its arguments, which needs no permission, unlike `COMMAND INFO`.
    fn supports(&mut self, name: &str) -> io::Result<bool> {
        Ok(parse::<Value>(self.call(&cmd(name))?).is_err_and(|error| error.to_string().contains("wrong number")))
    }

    fn slots(&mut self) -> io::Result<Vec<Slots>> {
        let ranges: Vec<Vec<Value>> = match parse(self.call(cmd("CLUSTER").arg("SLOTS"))?) {
            Ok(ranges) => ranges,
            Err(error) => {
                // A user without this permission must not take one shard for the whole cluster.
                let hello: Vec<Value> = parse(self.call(cmd("HELLO").arg(2))?).unwrap_or_default();
                return if hello.contains(&Value::BulkString("cluster".into())) { Err(error) } else { Ok(Vec::new()) };
            }
        };
        let mut slots = Vec::new();
        for range in ranges {
            let at = |values: &[Value], at: usize| values.get(at).cloned().unwrap_or_default();
            let node: Vec<Value> = parse(at(&range, 2))?;
            let address = (parse::<Option<String>>(at(&node, 0))?.unwrap_or_default(), parse(at(&node, 1))?);
            slots.push((parse::<u16>(at(&range, 0))?..=parse(at(&range, 1))?, address));
        }
        slots.sort_by_key(|(range, _)| *range.start());
        Ok(slots)
    }
}

fn client(url: &str, credentials: Credentials) -> redis::RedisResult<Client> {
    let mut info = url.into_connection_info()?;
    let mut settings = info.redis_settings().clone().set_protocol(redis::ProtocolVersion::RESP2);
    if let Some(password) = credentials.password.filter(|_| settings.password().is_none()) {
        settings = settings.set_password(password);
    }
    let tcp = info.tcp_settings().clone().set_nodelay(true);
    info = info.set_redis_settings(settings).set_tcp_settings(tcp);
    let identity = |(client_cert, client_key)| ClientTlsConfig { client_cert, client_key };
    match (credentials.ca, credentials.certificate_and_key.map(identity)) {
        (None, None) => Client::open(info),
        (root_cert, client_tls) => Client::build_with_tls(info, TlsCertificates { client_tls, root_cert }),
    }
}

/// A client with the same settings for another node. An empty host means the same one.
fn client_at(seed: &ConnectionInfo, (its_host, its_port): &(String, u16)) -> io::Result<Client> {
    let mut address = seed.addr().clone();
    if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } = &mut address {
        *port = *its_port;
        if !its_host.is_empty() {
            host.clone_from(its_host);
        }
    }
    Client::open(seed.clone().set_addr(address)).map_err(io::Error::other)
}

fn command(name: &str, arguments: &[&[u8]]) -> Cmd {
    let mut command = cmd(name);
    for argument in arguments {
        command.arg(*argument);
    }
    command
}

fn parse<T: FromRedisValue>(reply: Value) -> io::Result<T> {
    match reply {
        Value::ServerError(error) => Err(io::Error::other(match error.code() {
            "MOVED" | "ASK" => "hash slots are moving; wait until resharding or failover has ended".to_owned(),
            code => format!("{code} {}", error.details().unwrap_or_default()),
        })),
        reply => T::from_redis_value(reply).map_err(io::Error::other),
    }
}

fn is_wrong_type(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if error.code() == "WRONGTYPE")
}
