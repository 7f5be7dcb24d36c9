//! Decodes the requests of `../src/request.ts`. Numbers are little-endian.

use std::time::Duration;

use bytes::{Buf, Bytes};
use quorate::{
    Context, Level,
    bridge::{Ask, CallOptions, DeleteEntry, PutEntry, ScanOptions, WatchOptions},
};

use crate::settings::milliseconds;

/// Replaces a context's length if there is no context.
const NO_CONTEXT: u32 = u32::MAX;

/// The length field before a request, which is included in the length.
const LENGTH_BYTES: u32 = 4;

/// The levels in the order in which requests number them, from 1.
pub(crate) const LEVELS: [Level; 4] = [Level::One, Level::Available, Level::Quorum, Level::All];

/// The number of the level `atomic`, which [`Level`] does not have.
pub(crate) const ATOMIC: u8 = 5;

/// The flag of a lock that is renewed automatically.
const LOCK_AUTO_RENEW: u8 = 1;

/// The flag of an increment whose result becomes a JavaScript number, and `Number.MAX_SAFE_INTEGER`.
const INCREMENT_NUMBER: u8 = 1;
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// Flags of a scan.
const SCAN_VALUES: u8 = 1;
const SCAN_ALL_BUCKETS: u8 = 2;
const SCAN_RESYNC: u8 = 4;

/// What a request belongs to and how old its answer may be, which follows the name of its bucket.
const TO_TRACE: u8 = 1;
const TO_SESSION: u8 = 2;
const MAY_BE_OLD: u8 = 4;

/// One call that TypeScript makes.
pub(crate) struct Request {
    /// The token of the call in TypeScript and Rust.
    pub(crate) token: u64,
    /// Whether the call can be withdrawn, so that its ticket is kept.
    pub(crate) withdrawable: bool,
    pub(crate) target: Target,
    pub(crate) options: CallOptions,
    pub(crate) want: RequestKind,
}

/// The bucket of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    /// Its name.
    pub(crate) bucket: Bytes,
    /// The application's trace that the call belongs to.
    pub(crate) trace: Option<Bytes>,
    /// The number of its session; 0 for none.
    pub(crate) session: u32,
    /// How old its answer may be.
    pub(crate) max_staleness: Option<Duration>,
}

impl Target {
    /// The same with bytes of its own, so that those of a request are not kept.
    pub(crate) fn copied(&self) -> Self {
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        Self { bucket: copy(&self.bucket), trace: self.trace.as_ref().map(copy), ..*self }
    }
}

/// The kind of a request.
pub(crate) enum RequestKind {
    /// A call with one answer.
    Answer(Ask),
    /// An increment, which has one answer too.
    Increment(quorate::bridge::Request),
    /// A lock to take.
    Lock { entry: PutEntry, wait: Duration, auto_renew: bool },
    /// An update of a key, step by step, with the time to live of its result if that is set.
    Update(Bytes, Option<Duration>),
    /// A scan, page by page.
    Scan(ScanOptions),
    /// A watch, page by page.
    /// With whether it resyncs after a gap.
    Watch(WatchOptions, bool),
}

/// The bytes are not a valid request: the TypeScript package and the addon have different versions.
#[derive(Debug)]
pub(crate) struct Malformed;

/// Decodes the next request. All of its fields share one copy of its bytes.
pub(crate) fn read(requests: &mut &[u8]) -> Result<Request, Malformed> {
    let length = requests.try_get_u32_le()?.checked_sub(LENGTH_BYTES).ok_or(Malformed)? as usize;
    let (bytes, others) = requests.split_at_checked(length).ok_or(Malformed)?;
    *requests = others;
    let mut rest = Bytes::copy_from_slice(bytes);
    let rest = &mut rest;
    let token = rest.try_get_u64_le()?;
    let withdrawable = rest.try_get_u8()? != 0;
    let ask = rest.try_get_u8()?;
    let level = rest.try_get_u8()?;
    let is_atomic = level == ATOMIC;
    let level = level
        .checked_sub(1)
        .filter(|_| !is_atomic)
        .map(|at| LEVELS.get(usize::from(at)).copied().ok_or(Malformed))
        .transpose()?;
    let (r, w, n) = (rest.try_get_u8()?, rest.try_get_u8()?, rest.try_get_u8()?);
    let [flags, belongs] = rest.try_get_u16_le()?.to_le_bytes();
    let options = CallOptions { level, r, w, n, timeout: milliseconds(rest.try_get_f64_le()?) };
    let options = if is_atomic { options.atomic() } else { options };
    let target = Target {
        bucket: text(rest)?,
        trace: (belongs & TO_TRACE != 0).then(|| text(rest)).transpose()?,
        session: if belongs & TO_SESSION != 0 { rest.try_get_u32_le()? } else { 0 },
        max_staleness: if belongs & MAY_BE_OLD != 0 { time(rest)? } else { None },
    };
    let want = match ask {
        1 => RequestKind::Answer(Ask::Get { key: text(rest)?, without_values: false }),
        2 => RequestKind::Answer(Ask::Exists { key: text(rest)? }),
        3 => RequestKind::Answer(Ask::Put(put(rest)?)),
        4 => RequestKind::Answer(Ask::Delete(delete(rest)?)),
        5 => RequestKind::Answer(Ask::GetMany { keys: list(rest, text)? }),
        6 => RequestKind::Answer(Ask::PutMany { entries: list(rest, put)? }),
        7 => RequestKind::Answer(Ask::DeleteMany { entries: list(rest, delete)? }),
        8 => RequestKind::Answer(Ask::Explain { key: text(rest)? }),
        9 => RequestKind::Answer(Ask::Stats),
        10 => RequestKind::Answer(Ask::Ping),
        11 => RequestKind::Answer(Ask::Close),
        12 => RequestKind::Update(text(rest)?, time(rest)?),
        13 => RequestKind::Scan(scan(flags, &options)),
        14 => RequestKind::Lock {
            entry: put(rest)?,
            wait: time(rest)?.unwrap_or_default(),
            auto_renew: flags & LOCK_AUTO_RENEW != 0,
        },
        15 => RequestKind::Answer(Ask::CompareAndSet(put(rest)?, text(rest)?)),
        16 => RequestKind::Increment(increment(rest, flags)?),
        17 => RequestKind::Watch(
            WatchOptions {
                prefix: text(rest)?,
                since: String::from_utf8_lossy(&text(rest)?).into_owned(),
                all_buckets: flags & SCAN_ALL_BUCKETS != 0,
            },
            flags & SCAN_RESYNC != 0,
        ),
        _ => return Err(Malformed),
    };
    if rest.has_remaining() {
        return Err(Malformed);
    }
    Ok(Request { token, withdrawable, target, options, want })
}

fn put(rest: &mut Bytes) -> Result<PutEntry, Malformed> {
    let (key, value, context) = (text(rest)?, text(rest)?, context(rest)?);
    Ok(PutEntry { key, value, context, ttl: time(rest)? })
}

fn increment(rest: &mut Bytes, flags: u8) -> Result<quorate::bridge::Request, Malformed> {
    Ok(quorate::bridge::Request::Increment {
        key: text(rest)?,
        by: rest.try_get_i64_le()?,
        ttl_if_new: time(rest)?,
        bucket_ttl: time(rest)?,
        magnitude_max: (flags & INCREMENT_NUMBER != 0).then_some(SAFE_INTEGER_MAX),
    })
}

fn delete(rest: &mut Bytes) -> Result<DeleteEntry, Malformed> {
    Ok(DeleteEntry { key: text(rest)?, context: context(rest)? })
}

fn scan(flags: u8, options: &CallOptions) -> ScanOptions {
    ScanOptions {
        values: flags & SCAN_VALUES != 0,
        all_buckets: flags & SCAN_ALL_BUCKETS != 0,
        level: options.level,
        r: options.r,
        n: options.n,
        timeout: options.timeout,
        ..ScanOptions::default()
    }
}

fn list<T>(rest: &mut Bytes, read: impl Fn(&mut Bytes) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
    (0..rest.try_get_u32_le()?).map(|_| read(rest)).collect()
}

fn time(rest: &mut Bytes) -> Result<Option<Duration>, Malformed> {
    Ok(milliseconds(rest.try_get_f64_le()?))
}

fn context(rest: &mut Bytes) -> Result<Option<Context>, Malformed> {
    match rest.try_get_u32_le()? {
        NO_CONTEXT => Ok(None),
        length => Ok(Some(Context::from_bytes(take(rest, length)?).map_err(|_| Malformed)?)),
    }
}

/// Bytes that follow their length.
fn text(rest: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = rest.try_get_u32_le()?;
    take(rest, length)
}

fn take(rest: &mut Bytes, length: u32) -> Result<Bytes, Malformed> {
    let length = usize::try_from(length).map_err(|_| Malformed)?;
    (length <= rest.len()).then(|| rest.split_to(length)).ok_or(Malformed)
}

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self
    }
}
