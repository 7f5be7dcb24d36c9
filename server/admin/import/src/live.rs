//! Reads a running Redis or Valkey, standalone or cluster, with read-only commands. It takes no snapshot, and does not
//! follow redirections: a scan can miss keys while slots move, so that is an error.

mod completeness;
mod connection;
mod convert;
mod reply;
mod scan;
mod tls;
mod url;

use std::{collections::BTreeSet, io, ops::RangeInclusive, time::Duration};

use bytes::Bytes;
use redis::{Value, cmd};

use connection::{Connection, Server, command};
pub use convert::Tally;
use reply::parse;
pub use scan::{Conversion, Scan};
pub use url::{Url, is_url};

const ALL_SLOTS: RangeInclusive<u16> = 0..=16_383;

/// Minimum percentage of its keys that a server must still have after a restart. It is below 100 because keys expire.
const KEPT_PERCENT_MIN: u64 = 90;

/// One database of a server, or a whole cluster.
pub struct Database {
    /// The host, the port and the database's number, without credentials.
    pub name: String,
    pub primaries: Vec<Primary>,
    /// Warnings, collected when the database was opened, that a scan may not find all keys.
    pub warnings: Vec<String>,
    /// A note about what the URL excludes from the import.
    pub note: Option<String>,
    number: i64,
    seed: Server,
    /// The cluster's slot ranges; empty for a standalone server.
    slots: Vec<Slots>,
}

pub struct Primary {
    keys: u64,
    /// Identifies the server process, because scan cursors are valid only within one process. `None` if the user may
    /// not run `INFO`.
    run_id: Option<String>,
    server: Server,
    slots: Vec<RangeInclusive<u16>>,
}

/// A range of hash slots, with the host and the port of its primary.
type Slots = (RangeInclusive<u16>, (String, u16));

/// Whether a key or item that is stored in Quorate still exists in the Redis source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Present,
    /// The source has a key of this name, but of another type or without this element.
    Stale,
    /// The source has no key of this name, or has one that can't be imported in its place.
    Absent,
}

impl Database {
    /// Opens a database. Commands are retried for `wait` while a server is unavailable.
    pub fn open(url: Url, wait: Duration) -> io::Result<Self> {
        let (chosen, seed) = (url.database, Server::new(url, wait)?);
        let number = chosen.unwrap_or(0);
        let (slots, mut primaries) = (slots(&mut seed.connection())?, Vec::new());
        for address in slots.iter().map(|(_, address)| address).collect::<BTreeSet<_>>() {
            let owned = slots.iter().filter(|(_, owner)| owner == address).map(|(range, _)| range.clone());
            primaries.push(Primary::open(seed.at(address), owned.collect())?);
        }
        if slots.is_empty() {
            primaries.push(Primary::open(seed.clone(), vec![ALL_SLOTS])?);
        }
        let name = format!("{seed}/{number}");
        let mut database = Self { name, primaries, warnings: Vec::new(), note: None, number, seed, slots };
        database.warnings = database.check()?;
        match database.other_databases()? {
            others if chosen.is_some() => database.note = others,
            others => {
                database.warnings.extend(others.map(|text| format!("{text}. Choose one with /NUMBER in the URL")))
            }
        }
        Ok(database)
    }

    pub fn keys(&self) -> u64 {
        self.primaries.iter().map(|primary| primary.keys).sum()
    }

    /// A string that stays the same for as long as scan cursors are valid; `None` if that can't be determined.
    pub fn fingerprint(&self) -> Option<String> {
        let run_ids: Option<Vec<_>> = self.primaries.iter().map(|primary| primary.run_id.as_ref()).collect();
        Some(format!("{} {:?} {:?}", self.name, run_ids?, self.slots))
    }

    pub fn lookups(&self) -> io::Result<Lookups> {
        let open = |primary: &Primary| {
            let mut connection = primary.connection();
            primary.accept(&mut connection)?;
            Ok((connection, primary.slots.clone()))
        };
        self.primaries.iter().map(open).collect::<io::Result<_>>().map(Lookups)
    }
}

impl Primary {
    fn open(server: Server, slots: Vec<RangeInclusive<u16>>) -> io::Result<Self> {
        let mut connection = server.connection();
        let keys = parse(connection.call(&cmd("DBSIZE"))?)?;
        Ok(Self { keys, run_id: connection.run_id, server, slots })
    }

    fn connection(&self) -> Connection {
        self.server.reconnection(self.run_id.clone())
    }

    /// Accepts another process behind the address, after a restart or from a load balancer, unless it lacks many keys.
    /// Returns whether there is one.
    fn accept(&self, connection: &mut Connection) -> io::Result<bool> {
        let keys: u64 = parse(connection.call(&cmd("DBSIZE"))?)?;
        if connection.has_restarted && keys * 100 < self.keys * KEPT_PERCENT_MIN {
            let message = format!("{} has restarted with {keys} of its {} keys", self.server, self.keys);
            return Err(io::Error::other(message));
        }
        Ok(std::mem::take(&mut connection.has_restarted))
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
            // It may have come back empty, and what it lacks would be deleted.
            if connection.has_restarted {
                return Err(io::Error::other(
                    "the server may have restarted; check its keys, and run the command again",
                ));
            }
        }
        Ok(found)
    }
}

/// Empty for a standalone server.
fn slots(connection: &mut Connection) -> io::Result<Vec<Slots>> {
    let ranges: Vec<Vec<Value>> = match parse(connection.call(cmd("CLUSTER").arg("SLOTS"))?) {
        Ok(ranges) => ranges,
        // A user without this permission must not take one shard for the whole cluster.
        Err(error) if greeting(connection)?.contains(&Value::BulkString("cluster".into())) => return Err(error),
        Err(_) => Vec::new(),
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

/// The server's mode and role, which need no permission. Empty before Redis 6.
fn greeting(connection: &mut Connection) -> io::Result<Vec<Value>> {
    Ok(parse(connection.call(cmd("HELLO").arg(2))?).unwrap_or_default())
}

fn is_wrong_type(reply: &Value) -> bool {
    reply::error_code(reply) == Some("WRONGTYPE")
}
