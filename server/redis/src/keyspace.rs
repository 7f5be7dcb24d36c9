//! The commands that scan a database: `SCAN`, `KEYS`, `DBSIZE` and `FLUSHDB`. None of them sees a snapshot.

use std::{future::ready, rc::Rc};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use quorate::{Scan, Scanned, buckets::list_options};

use crate::{
    BUFFER_BYTES_MAX, KEY_BYTES_MAX,
    commands::{delete, integer, is},
    glob,
    queue::{Failure, Guard, Queues, Step, Work},
    reply::{OK, Reply, SYNTAX, TOO_LARGE, error, refusal},
    state::Value,
    transaction::{KEYS_IN_FLIGHT, Outcome},
};

/// The width of a `SCAN` cursor, which is the leading bits of the next key's hash. Such a cursor needs no state, works
/// at any proxy, and fits a JavaScript number.
const CURSOR_BITS: u32 = 53;

/// Minimum number of keys per `SCAN` page; `COUNT` is only a hint. Each page starts a new scan, which is too costly for
/// Redis's default of ten keys.
const PAGE_KEYS_MIN: i64 = 100;
const PAGE_KEYS_MAX: i64 = 10_000;

/// Maximum pattern length: four times the longest key. Matching time grows with the product of the two lengths.
const PATTERN_BYTES_MAX: usize = 4 * KEY_BYTES_MAX;

pub(crate) async fn scan(queues: &Queues, arguments: &[Bytes]) -> Result<Reply, Reply> {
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
    let mut scan = begin(queues, pattern)?;
    if let Some(before) = (cursor << (u64::BITS - CURSOR_BITS)).checked_sub(1) {
        scan = scan.after(&format!("{:f<64}", format!("{before:016x}")));
    }
    if kind.is_some() {
        scan = scan.values();
    }
    let (mut keys, mut left, mut last, mut next) = (Vec::new(), count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX), 0, 0);
    while let Some(scanned) = scan.try_next().await? {
        let position = position_of(&scanned);
        // A page can't end between keys that have the same cursor value.
        if left <= 0 && position != last {
            next = position;
            break;
        }
        (left, last) = (left - 1, position);
        let value = || scanned.found.as_ref()?.value().ok().map(|value| Value::decode(value.clone()));
        if glob::matches(pattern, &scanned.key) && kind.is_none_or(|kind| value().is_some_and(|it| is(kind, it.kind())))
        {
            keys.push(Reply::Bulk(Bytes::copy_from_slice(&scanned.key)));
        }
    }
    Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(keys)]))
}

pub(crate) async fn keys(queues: &Queues, pattern: &[u8]) -> Result<Reply, Reply> {
    let (mut scan, mut keys, mut bytes) = (begin(queues, pattern)?, Vec::new(), 0);
    while let Some(Scanned { key, .. }) = scan.try_next().await? {
        if glob::matches(pattern, &key) {
            bytes += key.len() + size_of::<Reply>();
            keys.push(Reply::Bulk(Bytes::copy_from_slice(&key)));
        }
        if bytes > BUFFER_BYTES_MAX {
            return Err(TOO_LARGE);
        }
    }
    Ok(Reply::Array(keys))
}

pub(crate) async fn size(queues: &Queues) -> Result<Reply, Reply> {
    Ok(Reply::Integer(begin(queues, b"*")?.try_fold(0, |count, _| ready(Ok(count + 1))).await?))
}

/// `ASYNC` makes no difference: the keys are gone only once each is deleted.
pub(crate) async fn flush(queues: &Rc<Queues>, options: &[Bytes]) -> Result<Reply, Reply> {
    if options.len() > 1 || options.iter().any(|option| !is(option, "ASYNC") && !is(option, "SYNC")) {
        return Err(SYNTAX);
    }
    let name = queues.bucket.name();
    if list_options(&queues.client, false).await?.get(name).is_some_and(|options| options.deletion_protection) {
        return Err(refusal(format!("bucket {name} has deletion protection; nothing was changed")));
    }
    let deletes = begin(queues, b"*")?.map(async |scanned| {
        let key = scanned.map_err(|error| Failure { reply: error.into(), maybe_applied: false })?.key;
        queues.submit(key, Work { steps: vec![Step::Command(delete, Vec::new())], guard: Guard::None }).await
    });
    let (mut deletes, mut outcome) = (std::pin::pin!(deletes.buffer_unordered(KEYS_IN_FLIGHT)), Outcome::default());
    while let Some(result) = deletes.next().await {
        outcome.add(result);
    }
    outcome.check().map(|()| OK)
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
