//! The commands that scan a database: `SCAN`, `KEYS` and `DBSIZE`. None of them sees a snapshot.

use std::{cell::Cell, future::ready, pin::pin};

use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate::{Scan, Scanned, Segment};
use tokio::{select, time::sleep};

use crate::{
    BUFFER_BYTES_MAX, KEY_BYTES_MAX,
    commands::{integer, is},
    deadline::{Deadline, LATE},
    glob,
    memory::Share,
    queue::Queues,
    reply::{Reply, SYNTAX, TOO_LARGE, error, refusal},
    state::Value,
};

/// If `SCAN` finds no key in half of its time, it reads one segment after another, so that its cursor advances anyway.
/// The first is small enough to end soon in any store, and the later ones grow. These are their numbers of leading bits.
const FIRST_SEGMENT_BITS: u32 = 12;
const LAST_SEGMENT_BITS: u32 = 4;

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
    let _permit = deadline.limit(queues.scans.acquire()).await.ok_or(LATE)?;
    let (mut keys, mut left) = (Keys::new(queues), count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX));
    let reached = Cell::new(cursor);
    let page = async {
        let (mut bits, mut patience) = (0, pin!(sleep(deadline.left() / 2)));
        'segments: loop {
            let mut scan = begin(queues, pattern)?;
            if kind.is_some() {
                scan = scan.values();
            }
            let (mut scan, end) = rest_of_segment(scan, reached.get(), bits);
            while let Some(scanned) = select! {
                biased;
                next = scan.try_next() => next?,
                () = &mut patience, if bits == 0 && reached.get() == cursor => {
                    bits = FIRST_SEGMENT_BITS;
                    continue 'segments;
                }
            } {
                let position = position_of(&scanned);
                // A page can't end between keys that have the same cursor value.
                if (left <= 0 || deadline.left().is_zero()) && position != reached.get() {
                    return Ok(position);
                }
                left -= 1;
                reached.set(position);
                let value = || scanned.found.as_ref()?.value().ok().map(|value| Value::decode(value.clone()));
                if glob::matches(pattern, &scanned.key)
                    && kind.is_none_or(|kind| value().is_some_and(|it| is(kind, it.kind())))
                {
                    keys.push(&scanned.key)?;
                }
            }
            if end == 0 || deadline.left().is_zero() {
                return Ok::<_, Reply>(end);
            }
            reached.set(end);
            bits = LAST_SEGMENT_BITS.max(bits - 2);
        }
    };
    let next = {
        let mut page = pin!(page);
        match deadline.limit(&mut page).await {
            Some(next) => next?,
            // The next page may repeat the last key, as in Redis.
            None if reached.get() > cursor => reached.get(),
            // Another attempt would get no further, and a late read does no harm. It fails if the nodes do not respond.
            None => page.await?,
        }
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

/// Limits a scan to the keys from a cursor to the end of its segment. Also returns the cursor that follows them.
fn rest_of_segment(scan: Scan, cursor: u64, bits: u32) -> (Scan, u64) {
    let shift = CURSOR_BITS - bits;
    let index = cursor >> shift;
    let mut scan = scan.segment(Segment::new(index as u32, 1 << bits).expect("the index is in range"));
    if cursor > index << shift {
        let before = (cursor << (u64::BITS - CURSOR_BITS)) - 1;
        scan = scan.after(&format!("{:f<64}", format!("{before:016x}")));
    }
    (scan, ((index + 1) << shift) % (1 << CURSOR_BITS))
}

fn position_of(scanned: &Scanned) -> u64 {
    let first_bits = u64::from_str_radix(&scanned.cursor()[..16], 16).expect("a cursor is hexadecimal");
    first_bits >> (u64::BITS - CURSOR_BITS)
}
