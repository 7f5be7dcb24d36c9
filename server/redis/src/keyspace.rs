//! The commands that scan a database: `SCAN`, `KEYS` and `DBSIZE`. None of them sees a snapshot.

use std::future::ready;

use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate::{Scan, Scanned, Segment};

use crate::{
    BUFFER_BYTES_MAX, KEY_BYTES_MAX,
    commands::{integer, is},
    deadline::Deadline,
    glob,
    memory::Share,
    queue::Queues,
    reply::{Reply, SYNTAX, TOO_LARGE, error, refusal},
    state::Value,
};

/// `SCAN` reads the segments with this many leading bits in turn, so that its cursor advances even if it finds no key
/// before its deadline.
const SEGMENT_BITS: u32 = 4;

/// The width of a `SCAN` cursor, which is the leading bits of the next key's hash. Such a cursor needs no state, works
/// at any proxy, and fits a JavaScript number.
const CURSOR_BITS: u32 = 53;

/// Minimum number of keys per `SCAN` page; `COUNT` is only a hint. Each page starts a new scan, which is too costly for
/// Redis's default of ten keys.
const PAGE_KEYS_MIN: i64 = 100;
const PAGE_KEYS_MAX: i64 = 10_000;

/// Maximum pattern length: four times the longest key. Matching time grows with the product of the two lengths.
const PATTERN_BYTES_MAX: usize = 4 * KEY_BYTES_MAX;

pub(crate) async fn scan(queues: &Queues, arguments: &[Bytes], deadline: Deadline) -> Result<Reply, Reply> {
    let cursor = str::from_utf8(&arguments[0]).ok().and_then(|text| text.parse::<u64>().ok());
    let cursor = cursor.filter(|cursor| cursor >> CURSOR_BITS == 0).ok_or_else(|| error("ERR invalid cursor"))?;
    let (mut pattern, mut count, mut kind) = (&b"*"[..], PAGE_KEYS_MIN, None);
    for option in arguments[1..].chunks(2) {
        match option {
            [name, value] if is(name, "MATCH") => pattern = value,
            [name, value] if is(name, "COUNT") => count = Some(integer(value)?).filter(|it| *it > 0).ok_or(SYNTAX)?,
            [name, value] if is(name, "TYPE") => kind = Some(value),
            _ => return Err(SYNTAX),
        }
    }
    deadline.check()?;
    let (mut keys, mut left, mut reached) = (Keys::new(queues), count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX), cursor);
    let page = async {
        let (_permit, shift) = (queues.scans.acquire().await, CURSOR_BITS - SEGMENT_BITS);
        for index in cursor >> shift..1 << SEGMENT_BITS {
            let segment = Segment::new(index as u32, 1 << SEGMENT_BITS).expect("the index is in range");
            let mut scan = begin(queues, pattern)?.segment(segment);
            if cursor > index << shift {
                let before = (cursor << (u64::BITS - CURSOR_BITS)) - 1;
                scan = scan.after(&format!("{:f<64}", format!("{before:016x}")));
            }
            if kind.is_some() {
                scan = scan.values();
            }
            reached = reached.max(index << shift);
            while let Some(scanned) = scan.try_next().await? {
                let position = position_of(&scanned);
                // A page can't end between keys that have the same cursor value.
                if left <= 0 && position != reached {
                    return Ok(position);
                }
                (left, reached) = (left - 1, position);
                let value = || scanned.found.as_ref()?.value().ok().map(|value| Value::decode(value.clone()));
                if glob::matches(pattern, &scanned.key)
                    && kind.is_none_or(|kind| value().is_some_and(|it| is(kind, it.kind())))
                {
                    keys.push(&scanned.key)?;
                }
            }
        }
        Ok::<_, Reply>(0)
    };
    let next = match deadline.limit(page).await {
        Some(next) => next?,
        // The next page may repeat the last key, as in Redis.
        None if reached > cursor => reached,
        None => return Err(unfinished()),
    };
    Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(keys.replies)]))
}

pub(crate) async fn keys(queues: &Queues, pattern: &[u8], deadline: Deadline) -> Result<Reply, Reply> {
    deadline.check()?;
    let all = async {
        let _permit = queues.scans.acquire().await;
        let (mut scan, mut keys) = (begin(queues, pattern)?, Keys::new(queues));
        while let Some(Scanned { key, .. }) = scan.try_next().await? {
            if glob::matches(pattern, &key) {
                keys.push(&key)?;
            }
        }
        Ok(Reply::Array(keys.replies))
    };
    deadline.limit(all).await.ok_or_else(unfinished)?
}

pub(crate) async fn size(queues: &Queues, deadline: Deadline) -> Result<Reply, Reply> {
    deadline.check()?;
    let count = async {
        let _permit = queues.scans.acquire().await;
        Ok(Reply::Integer(begin(queues, b"*")?.try_fold(0, |count, _| ready(Ok(count + 1))).await?))
    };
    deadline.limit(count).await.ok_or_else(unfinished)?
}

/// The keys of a reply, within the limits on its size and on memory.
struct Keys {
    replies: Vec<Reply>,
    bytes: usize,
    memory: Share,
}

impl Keys {
    fn new(queues: &Queues) -> Self {
        Self { replies: Vec::new(), bytes: 0, memory: Share::of(&queues.metrics.buffered_bytes) }
    }

    fn push(&mut self, key: &[u8]) -> Result<(), Reply> {
        let reply = Reply::Bulk(Bytes::copy_from_slice(key));
        self.bytes += reply.memory_bytes();
        self.memory.grow(reply.memory_bytes())?;
        self.replies.push(reply);
        if self.bytes > BUFFER_BYTES_MAX { Err(TOO_LARGE) } else { Ok(()) }
    }
}

/// Not `TRYAGAIN`, because a second attempt would take as long.
fn unfinished() -> Reply {
    refusal(
        "the scan did not finish within --timeout; if the nodes are up, raise it, or iterate with SCAN instead of KEYS or DBSIZE",
    )
}

fn begin(queues: &Queues, pattern: &[u8]) -> Result<Scan, Reply> {
    queues.check_bucket()?;
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(refusal(format!("a pattern has at most {PATTERN_BYTES_MAX} bytes")));
    }
    let prefix = glob::prefix(&pattern[..pattern.len().min(KEY_BYTES_MAX)]);
    Ok(queues.bucket.scan().prefix(prefix.to_vec()))
}

fn position_of(scanned: &Scanned) -> u64 {
    let first_bits = u64::from_str_radix(&scanned.cursor()[..16], 16).expect("a cursor is hexadecimal");
    first_bits >> (u64::BITS - CURSOR_BITS)
}
