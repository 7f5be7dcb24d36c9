//! Scans one primary in pipelined batches. Collections are read in pages, so that a large one neither blocks the server
//! nor fills the memory.

use std::{io, slice};

use bytes::Bytes;
use dynamo::hlc;
use redis::{Cmd, Value, cmd};

use super::{
    Primary,
    connection::{Connection, command},
    convert::{self, Key, Tally, Unsupported},
    is_wrong_type,
    reply::{OVERSIZED, parse},
};
use crate::{Line, Position, Record, VALUE_BYTES_MAX, clock::now_unix_ms};

/// Maximum number of keys per batch: enough to hide the round trips. The first batches are smaller, until the size of
/// values is known.
const BATCH_KEYS_MAX: usize = 1_024;

/// Target size of a batch's replies. The server has to buffer this much.
const BATCH_BYTES: usize = 4 << 20;

/// Number of elements per page. Most collections fit into one page.
const PAGE_ELEMENTS: u64 = 256;

/// Maximum number of times that a scan starts over because its server has restarted.
const RESTARTS_MAX: usize = 3;

/// Options that control how Redis values are read and stored.
#[derive(Clone, Debug, Default)]
pub struct Conversion {
    pub prefix: String,
    /// Whether integers in hashes become numbers.
    pub hash_numbers: bool,
    /// Whether the user has said which end of the lists is the oldest. Otherwise a `trim` might drop the newest items.
    pub copies_lists: bool,
    /// Whether the elements of lists are numbered from the tail.
    pub reverses_lists: bool,
    /// Whether to store strings and hashes as `quorate redis` does, and refuse the other types.
    pub is_for_proxy: bool,
}

/// The scan of one primary. In its positions, `line` counts keys and `end_offset` is the cursor to resume with.
pub struct Scan<'a> {
    pub conversion: &'a Conversion,
    pub position: Position,
    pub tally: Tally,
    /// Called with each converted record. An error ends the scan.
    pub emit: &'a mut dyn FnMut(Position, Line) -> io::Result<()>,
}

struct Reader {
    connection: Connection,
    /// Whether the server supports `PEXPIRETIME` (since Redis 7.0).
    has_expire_time: bool,
    /// Whether hash fields can expire (since Redis 7.4 and Valkey 9).
    has_field_ttls: bool,
    reverses_lists: bool,
}

/// A string, or a part of a collection. Names alternate with values in a hash, and with scores in a sorted set.
#[derive(Default)]
struct Page {
    elements: Vec<Bytes>,
    /// True if the reply was too large to read.
    is_oversized: bool,
    /// The cursor of the next page, or 0.
    next: u64,
    expires_unix_ms: Option<u64>,
    problem: Option<Unsupported>,
}

impl Scan<'_> {
    pub fn run(&mut self, primary: &Primary) -> io::Result<()> {
        let (mut connection, reverses_lists) = (primary.connection(), self.conversion.reverses_lists);
        connection.has_restarted = primary.accept(&mut connection)? && self.position.end_offset != 0;
        let (has_expire_time, has_field_ttls) = (connection.supports("PEXPIRETIME")?, connection.supports("HPTTL")?);
        let mut reader = Reader { connection, has_expire_time, has_field_ttls, reverses_lists };
        for _ in 0..=RESTARTS_MAX {
            if self.read_to_end(&mut reader)? {
                return Ok(());
            }
            primary.accept(&mut reader.connection)?;
            self.position.end_offset = 0;
            self.tally = Tally { has_restarted: true, ..Tally::default() };
            (self.emit)(self.position, Line::Blank)?;
        }
        Err(io::Error::other("the server keeps restarting or, if this user may not run INFO, dropping the connection"))
    }

    /// Returns `false` if a restart has made the cursor invalid.
    fn read_to_end(&mut self, reader: &mut Reader) -> io::Result<bool> {
        let escaped = self.conversion.prefix.chars().flat_map(|character| ['\\', character]);
        let (pattern, mut count) = (escaped.chain(['*']).collect::<String>(), 1);
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(self.position.end_offset).arg("MATCH").arg(&pattern).arg("COUNT").arg(count);
            let Page { next: cursor, elements: names, .. } = Page::scanned(reader.connection.call(&scan)?)?;
            let kinds: Vec<String> = reader.connection.query(names.iter().map(|name| command("TYPE", &[name])))?;
            let keys: Vec<Key> = names.into_iter().zip(kinds).map(|(name, kind)| Key { name, kind }).collect();
            let keys = self.without_oversized(reader, keys)?;
            let pages = reader.pages(&keys, 0, PAGE_ELEMENTS)?;
            let bytes: usize = pages.iter().map(Page::bytes).sum();
            count = (count * BATCH_BYTES / bytes.max(1)).clamp(1, BATCH_KEYS_MAX.min(count * 2));
            for (key, page) in keys.iter().zip(pages) {
                self.read_key(reader, key, page)?;
            }
            if cursor == 0 || reader.connection.has_restarted {
                return Ok(!reader.connection.has_restarted);
            }
            self.position = Position { line: self.position.line + keys.len() as u64, end_offset: cursor };
            (self.emit)(self.position, Line::Blank)?;
        }
    }

    /// Refuses oversized strings without fetching them.
    fn without_oversized(&mut self, reader: &mut Reader, keys: Vec<Key>) -> io::Result<Vec<Key>> {
        let (strings, mut kept): (Vec<_>, Vec<_>) = keys.into_iter().partition(|key| key.kind == "string");
        let lengths = reader.connection.pipeline(strings.iter().map(|key| command("STRLEN", &[&key.name])))?;
        for (key, length) in strings.into_iter().zip(lengths) {
            if matches!(length, Value::Int(bytes) if bytes > VALUE_BYTES_MAX as i64) {
                self.tally.count(&key, &[]);
                self.send(&key, Err(key.oversized()))?;
            } else {
                kept.push(key);
            }
        }
        Ok(kept)
    }

    fn read_key(&mut self, reader: &mut Reader, key: &Key, mut page: Page) -> io::Result<()> {
        if page.elements.is_empty() && page.next == 0 && page.problem.is_none() && !page.is_oversized {
            // It was deleted, or has expired.
            return Ok(());
        }
        self.tally.count(key, &page.elements);
        let is_for_proxy = self.conversion.is_for_proxy;
        if is_for_proxy && !matches!(key.kind.as_str(), "string" | "hash") {
            return self.send(key, Err(Unsupported::new(&key.kind, "the proxy serves only strings and hashes")));
        }
        if key.kind == "list" && !self.conversion.copies_lists {
            let remedy = "pass --forward-lists if it was built with RPUSH, or --reverse-lists for LPUSH";
            return self.send(key, Err(Unsupported::new("list of unknown direction", remedy)));
        }
        if key.kind == "list" {
            return self.read_list(reader, key, page);
        }
        let whole_bytes_max = if is_for_proxy { VALUE_BYTES_MAX } else { convert::STATE_BYTES_MAX };
        let (mut whole, mut bytes, expires) = (Vec::new(), 0, page.expires_unix_ms);
        loop {
            if let Some(problem) = page.problem.take() {
                return self.send(key, Err(problem));
            }
            bytes += page.bytes();
            match key.kind.as_str() {
                _ if page.is_oversized => return self.send(key, Err(key.oversized())),
                "zset" => {
                    for [member, score] in page.elements.as_chunks::<2>().0 {
                        self.send(key, key.ranking_member(member, score, expires))?;
                    }
                }
                "hash" | "set" if bytes > whole_bytes_max => return self.send(key, Err(key.oversized())),
                _ => whole.append(&mut page.elements),
            }
            if page.next == 0 {
                break;
            }
            page = reader.pages(slice::from_ref(key), page.next, PAGE_ELEMENTS)?.remove(0);
        }
        match is_for_proxy {
            _ if whole.is_empty() => Ok(()),
            true => self.send(key, key.proxy_record(whole, expires)),
            false => self.send(key, key.record(whole, expires, self.conversion.hash_numbers)),
        }
    }

    /// After a page that is too large, pages start again from one element.
    fn read_list(&mut self, reader: &mut Reader, key: &Key, mut page: Page) -> io::Result<()> {
        let (mut index, mut length, expires) = (0, PAGE_ELEMENTS, page.expires_unix_ms);
        loop {
            match page.problem {
                Some(problem) => return self.send(key, Err(problem)),
                None if page.is_oversized && length > 1 => length = 1,
                None if page.is_oversized => {
                    self.send(key, Err(key.oversized()))?;
                    index += 1;
                }
                None => {
                    let is_last = (page.elements.len() as u64) < length;
                    for value in page.elements {
                        let fits = if value.len() > VALUE_BYTES_MAX { Err(key.oversized()) } else { Ok(value) };
                        self.send(key, fits.and_then(|value| key.list_item(index, value, expires)))?;
                        index += 1;
                    }
                    if is_last {
                        return Ok(());
                    }
                    length = PAGE_ELEMENTS.min(length * 2);
                }
            }
            page = reader.pages(slice::from_ref(key), index, length)?.remove(0);
        }
    }

    fn send(&mut self, key: &Key, record: Result<Record, Unsupported>) -> io::Result<()> {
        let line = record.map_or_else(|problem| Line::Bad(self.tally.refuse(key, problem)), Line::Record);
        (self.emit)(self.position, line)
    }
}

impl Reader {
    /// The page of each key that begins at `start`.
    fn pages(&mut self, keys: &[Key], start: u64, length: u64) -> io::Result<Vec<Page>> {
        let (expiry, base) = if self.has_expire_time { ("PEXPIRETIME", 0) } else { ("PTTL", now_unix_ms()) };
        let is_reversed = self.reverses_lists;
        let commands =
            keys.iter().flat_map(|key| [page_command(key, start, length, is_reversed), command(expiry, &[&key.name])]);
        let mut replies = self.connection.pipeline(commands)?.into_iter();
        let mut pages = Vec::with_capacity(keys.len());
        for key in keys {
            let page = Page::parse(key, is_reversed, replies.next().unwrap_or_default())?;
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
    fn parse(key: &Key, is_reversed: bool, reply: Value) -> io::Result<Self> {
        let refused = |what, why| Ok(Self { problem: Some(Unsupported::new(what, why)), ..Self::default() });
        match key.kind.as_str() {
            _ if is_wrong_type(&reply) => refused("type changed while it was read", "run the command again"),
            _ if reply == OVERSIZED => Ok(Self { is_oversized: true, ..Self::default() }),
            "none" => Ok(Self::default()),
            "string" if reply == Value::Nil => Ok(Self::default()),
            "string" => Self::new(0, vec![reply]),
            "hash" | "set" | "zset" => Self::scanned(reply),
            "list" => {
                let mut elements: Vec<Value> = parse(reply)?;
                if is_reversed {
                    elements.reverse();
                }
                Self::new(0, elements)
            }
            other => refused(other, "Quorate has no such type"),
        }
    }

    /// Reads a cursor and its strings.
    fn scanned(reply: Value) -> io::Result<Self> {
        let (cursor, strings): (u64, Vec<Value>) = parse(reply)?;
        Self::new(cursor, strings)
    }

    fn new(next: u64, strings: Vec<Value>) -> io::Result<Self> {
        let elements = strings.into_iter().map(|string| parse::<Vec<u8>>(string).map(Bytes::from));
        Ok(Self { next, elements: elements.collect::<io::Result<_>>()?, ..Self::default() })
    }

    fn bytes(&self) -> usize {
        self.elements.iter().map(Bytes::len).sum::<usize>() + usize::from(self.is_oversized) * VALUE_BYTES_MAX
    }
}

fn page_command(key: &Key, start: u64, length: u64, is_reversed: bool) -> Cmd {
    let text = |number: u64| number.to_string().into_bytes();
    let scan = |name| command(name, &[&key.name, &text(start), b"COUNT", &text(length)]);
    match key.kind.as_str() {
        "string" => command("GET", &[&key.name]),
        "hash" => scan("HSCAN"),
        "set" => scan("SSCAN"),
        "zset" => scan("ZSCAN"),
        "list" if is_reversed => {
            let from_tail = |index: u64| format!("-{}", index + 1).into_bytes();
            command("LRANGE", &[&key.name, &from_tail(start + length - 1), &from_tail(start)])
        }
        "list" => command("LRANGE", &[&key.name, &text(start), &text(start + length - 1)]),
        // Every key gets two replies.
        _ => command("TYPE", &[&key.name]),
    }
}
