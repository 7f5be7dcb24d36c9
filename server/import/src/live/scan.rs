//! Scans one primary in pipelined batches. Collections are read in pages, so that a large one neither blocks the server
//! nor fills the memory.

use std::{io, mem};

use bytes::Bytes;
use dynamo::hlc;
use redis::{Cmd, Value, cmd};

use super::{
    Connection, Database, command,
    convert::{self, Key, Tally, Unsupported},
    is_wrong_type, parse,
};
use crate::{Line, Position, Record, exports::now_unix_ms};

/// Keys per batch: enough to hide the round trips. The first batches are smaller, until the size of values is known.
const BATCH_KEYS_MAX: usize = 1_024;

/// The size that a batch aims for. The server buffers as much.
const BATCH_BYTES: usize = 4 << 20;

/// Elements per page: most collections fit into one.
const PAGE_ELEMENTS: u64 = 256;

/// The scan of one primary. In its positions, `line` counts keys and `end_offset` is the cursor to resume with.
pub struct Scan<'a> {
    pub prefix: &'a str,
    /// Whether integers in hashes stay strings.
    pub hash_strings: bool,
    pub position: Position,
    pub tally: Tally,
    /// Takes each line. An error ends the scan.
    pub emit: &'a mut dyn FnMut(Position, Line) -> io::Result<()>,
}

struct Reader {
    connection: Connection,
    /// `PEXPIRETIME` came with Redis 7.0.
    has_expire_time: bool,
    /// Fields can expire since Redis 7.4 and Valkey 9.
    has_field_ttls: bool,
}

/// A string, or a part of a collection. Names alternate with values in a hash, and with scores in a sorted set.
#[derive(Default)]
struct Page {
    elements: Vec<Bytes>,
    /// The cursor or the index of the next page, or 0.
    next: u64,
    expires_unix_ms: Option<u64>,
    problem: Option<Unsupported>,
}

impl Scan<'_> {
    pub fn run(&mut self, database: &Database, primary: usize) -> io::Result<()> {
        let mut connection = Connection::open(&database.primaries[primary].client)?;
        let (has_expire_time, has_field_ttls) = (connection.supports("PEXPIRETIME")?, connection.supports("HPTTL")?);
        let mut reader = Reader { connection, has_expire_time, has_field_ttls };
        let pattern: String = self.prefix.chars().flat_map(|character| ['\\', character]).chain(['*']).collect();
        let mut count = 1;
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(self.position.end_offset).arg("MATCH").arg(&pattern).arg("COUNT").arg(count);
            let (cursor, names) = cursor_and_strings(reader.connection.call(&scan)?)?;
            let kinds: Vec<String> = reader.connection.query(names.iter().map(|name| command("TYPE", &[name])))?;
            let keys: Vec<Key> = names.into_iter().zip(kinds).map(|(name, kind)| Key { name, kind }).collect();
            let pages = reader.pages(&keys, 0)?;
            let bytes: usize = pages.iter().map(Page::bytes).sum();
            count = (count * BATCH_BYTES / bytes.max(1)).clamp(1, BATCH_KEYS_MAX.min(count * 2));
            for (key, page) in keys.iter().zip(pages) {
                self.read_key(&mut reader, key, page)?;
            }
            if cursor == 0 {
                return database.check_slots();
            }
            self.position = Position { line: self.position.line + keys.len() as u64, end_offset: cursor };
            (self.emit)(self.position, Line::Blank)?;
        }
    }

    fn read_key(&mut self, reader: &mut Reader, key: &Key, mut page: Page) -> io::Result<()> {
        if page.elements.is_empty() && page.next == 0 && page.problem.is_none() {
            // It was deleted, or has expired.
            return Ok(());
        }
        self.tally.count(key, &page.elements);
        let (mut whole, mut bytes, mut start, expires) = (Vec::new(), 0, 0, page.expires_unix_ms);
        loop {
            if let Some(problem) = page.problem.take() {
                return self.send(key, Err(problem));
            }
            bytes += page.bytes();
            match key.kind.as_str() {
                "list" => {
                    for (index, value) in (start..).zip(mem::take(&mut page.elements)) {
                        self.send(key, key.list_item(index, value, expires))?;
                    }
                }
                "zset" => {
                    for [member, score] in page.elements.as_chunks::<2>().0 {
                        self.send(key, key.ranking_member(member, score, expires))?;
                    }
                }
                "hash" | "set" if bytes > convert::STATE_BYTES_MAX => return self.send(key, Err(key.oversized())),
                _ => whole.append(&mut page.elements),
            }
            if page.next == 0 {
                break;
            }
            start = page.next;
            page = reader.pages(std::slice::from_ref(key), start)?.remove(0);
        }
        if whole.is_empty() { Ok(()) } else { self.send(key, key.record(whole, expires, self.hash_strings)) }
    }

    fn send(&mut self, key: &Key, record: Result<Record, Unsupported>) -> io::Result<()> {
        let line = record.map_or_else(|problem| Line::Bad(self.tally.refuse(key, problem)), Line::Record);
        (self.emit)(self.position, line)
    }
}

impl Reader {
    /// The page of each key that begins at `start`.
    fn pages(&mut self, keys: &[Key], start: u64) -> io::Result<Vec<Page>> {
        let (expiry, base) = if self.has_expire_time { ("PEXPIRETIME", 0) } else { ("PTTL", now_unix_ms()) };
        let commands = keys.iter().flat_map(|key| [page_command(key, start), command(expiry, &[&key.name])]);
        let mut replies = self.connection.pipeline(commands)?.into_iter();
        let mut pages = Vec::with_capacity(keys.len());
        for key in keys {
            let page = Page::parse(key, start, replies.next().unwrap_or_default())?;
            pages.push(match parse::<i64>(replies.next().unwrap_or_default())? {
                // The key no longer exists. What was read of it must not become permanent.
                -2 => Page::default(),
                time => {
                    // The nodes' clocks end after the year 10000, and treat any later time as never.
                    let time = u64::try_from(time).ok().map(|time| base + time);
                    Page { expires_unix_ms: time.filter(|time| *time < hlc::wall_ms_of(u64::MAX)), ..page }
                }
            });
        }
        if self.has_field_ttls {
            self.check_field_ttls(keys, &mut pages)?;
        }
        Ok(pages)
    }

    fn check_field_ttls(&mut self, keys: &[Key], pages: &mut [Page]) -> io::Result<()> {
        let hashes: Vec<_> =
            keys.iter().zip(pages).filter(|(key, page)| key.kind == "hash" && !page.elements.is_empty()).collect();
        let replies = self.connection.pipeline(hashes.iter().map(|(key, page)| {
            let fields: Vec<&[u8]> = page.elements.iter().step_by(2).map(|field| &field[..]).collect();
            let mut ttls = command("HPTTL", &[&key.name, b"FIELDS"]);
            ttls.arg(fields.len()).arg(fields);
            ttls
        }))?;
        for ((_, page), reply) in hashes.into_iter().zip(replies) {
            if !is_wrong_type(&reply) && parse::<Vec<i64>>(reply)?.iter().any(|ttl| *ttl >= 0) {
                page.problem = Some(Unsupported::new("hash with field TTLs", "a map expires as a whole"));
            }
        }
        Ok(())
    }
}

impl Page {
    fn parse(key: &Key, start: u64, reply: Value) -> io::Result<Self> {
        let refused = |what, why| Ok(Self { problem: Some(Unsupported::new(what, why)), ..Self::default() });
        let (next, elements) = match key.kind.as_str() {
            _ if is_wrong_type(&reply) => return refused("type changed while it was read", "run the command again"),
            "none" => (0, Vec::new()),
            "string" => (0, parse::<Option<Vec<u8>>>(reply)?.into_iter().map(Bytes::from).collect()),
            "hash" | "set" | "zset" => cursor_and_strings(reply)?,
            "list" => {
                let elements: Vec<Bytes> = parse::<Vec<Vec<u8>>>(reply)?.into_iter().map(Bytes::from).collect();
                (if elements.len() as u64 == PAGE_ELEMENTS { start + PAGE_ELEMENTS } else { 0 }, elements)
            }
            other => return refused(other, "Quorate has no such type"),
        };
        Ok(Self { elements, next, ..Self::default() })
    }

    fn bytes(&self) -> usize {
        self.elements.iter().map(Bytes::len).sum()
    }
}

fn page_command(key: &Key, start: u64) -> Cmd {
    let text = |number: u64| number.to_string().into_bytes();
    let scan = |name| command(name, &[&key.name, &text(start), b"COUNT", &text(PAGE_ELEMENTS)]);
    match key.kind.as_str() {
        "string" => command("GET", &[&key.name]),
        "hash" => scan("HSCAN"),
        "set" => scan("SSCAN"),
        "zset" => scan("ZSCAN"),
        "list" => command("LRANGE", &[&key.name, &text(start), &text(start + PAGE_ELEMENTS - 1)]),
        // Every key gets two replies.
        _ => command("TYPE", &[&key.name]),
    }
}

fn cursor_and_strings(reply: Value) -> io::Result<(u64, Vec<Bytes>)> {
    let (cursor, strings): (u64, Vec<Vec<u8>>) = parse(reply)?;
    Ok((cursor, strings.into_iter().map(Bytes::from).collect()))
}
