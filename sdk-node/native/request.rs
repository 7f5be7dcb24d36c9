//! Decodes the requests of `../src/request.ts`. Numbers are little-endian.

use std::time::{Duration, SystemTime};

use bytes::{Buf, Bytes};
use quorate::{
    Consistency, Context, Error, Level, Segment,
    bridge::{
        self, Ask, BucketCall, CallOptions, DeleteEntry, ListOptions, PutEntry, Request as Call, ScanOptions,
        ScanRange, WatchOptions,
    },
    types::{Edit, Kind},
};

use crate::settings::milliseconds;

/// Replaces a context's length if there is no context.
const NO_CONTEXT: u32 = u32::MAX;

/// The length field before a request, which is included in the length.
const LENGTH_BYTES: u32 = 4;

/// The levels in the order in which requests number them, from 1.
pub(crate) const LEVELS: [Level; 4] = [Level::One, Level::Available, Level::Quorum, Level::All];

/// The numbers of the levels `atomic` and `each_quorum`, which [`Level`] does not have.
pub(crate) const ATOMIC: u8 = 5;
pub(crate) const EACH_QUORUM: u8 = 6;

/// The flag of a lock that is renewed automatically.
const LOCK_AUTO_RENEW: u8 = 1;

/// The flag of an increment whose result becomes a JavaScript number, and `Number.MAX_SAFE_INTEGER`.
const INCREMENT_NUMBER: u8 = 1;
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// The types in the order in which the flags of requests number them.
const KINDS: [Kind; 3] = [Kind::Counter, Kind::Set, Kind::Map];

/// Flags of a scan, a watch or a listing.
const SCAN_VALUES: u8 = 1;
const SCAN_ALL_BUCKETS: u8 = 2;
const SCAN_RESYNC: u8 = 4;
const SCAN_REVERSE: u8 = 8;

/// What a request belongs to and how old its answer may be, which follows the name of its bucket.
const TO_TRACE: u8 = 1;
const TO_SESSION: u8 = 2;
const MAY_BE_OLD: u8 = 4;
const IN_GROUP: u8 = 8;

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
    /// The group whose items the call's keys are.
    pub(crate) group: Option<Bytes>,
}

impl Target {
    /// The same with bytes of its own, so that those of a request are not kept.
    pub(crate) fn copied(&self) -> Self {
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        Self {
            bucket: copy(&self.bucket),
            trace: self.trace.as_ref().map(copy),
            group: self.group.as_ref().map(copy),
            ..*self
        }
    }
}

/// The kind of a request.
pub(crate) enum RequestKind {
    /// A call with one answer.
    Answer(Ask),
    /// Any other call with one answer.
    Call(Call),
    /// A call with an invalid argument.
    Refused(Error),
    /// A lock to take.
    Lock { entry: PutEntry, wait: Duration, auto_renew: bool },
    /// An update of a key, step by step, with the time to live of its result if that is set.
    Update(Bytes, Option<Duration>),
    /// A scan, page by page.
    Scan(ScanOptions, ScanRange),
    /// A watch, page by page.
    /// With whether it resyncs after a gap.
    Watch(WatchOptions, bool, Segment),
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
    let (is_atomic, is_each_quorum) = (level == ATOMIC, level == EACH_QUORUM);
    let level = level
        .checked_sub(1)
        .filter(|_| !is_atomic && !is_each_quorum)
        .map(|at| LEVELS.get(usize::from(at)).copied().ok_or(Malformed))
        .transpose()?;
    let (r, w, n) = (rest.try_get_u8()?, rest.try_get_u8()?, rest.try_get_u8()?);
    let [r, w] = [r, w].map(|count| count.min(Consistency::COUNT_MAX));
    let [flags, belongs] = rest.try_get_u16_le()?.to_le_bytes();
    let options = CallOptions { level, r, w, n, timeout: milliseconds(rest.try_get_f64_le()?) };
    let options = if is_atomic { options.atomic() } else { options };
    let options = if is_each_quorum { options.each_quorum() } else { options };
    let target = Target {
        bucket: text(rest)?,
        trace: (belongs & TO_TRACE != 0).then(|| text(rest)).transpose()?,
        session: if belongs & TO_SESSION != 0 { rest.try_get_u32_le()? } else { 0 },
        max_staleness: if belongs & MAY_BE_OLD != 0 { time(rest)? } else { None },
        group: (belongs & IN_GROUP != 0).then(|| text(rest)).transpose()?,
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
        13 => {
            let mut range = range(rest)?;
            range.segment = segment(rest)?;
            RequestKind::Scan(scan(flags, &options), range)
        }
        14 => RequestKind::Lock {
            entry: put(rest)?,
            wait: time(rest)?.unwrap_or_default(),
            auto_renew: flags & LOCK_AUTO_RENEW != 0,
        },
        15 => RequestKind::Answer(Ask::CompareAndSet(put(rest)?, text(rest)?)),
        16 => RequestKind::Call(increment(rest, flags)?),
        17 => RequestKind::Watch(
            WatchOptions { prefix: text(rest)?, since: string(rest)?, all_buckets: flags & SCAN_ALL_BUCKETS != 0 },
            flags & SCAN_RESYNC != 0,
            segment(rest)?,
        ),
        18 => RequestKind::Call(Call::PutUntil(put(rest)?, date(rest)?)),
        19 => RequestKind::Call(Call::Touch(text(rest)?, time(rest)?.ok_or(Malformed)?)),
        20 => RequestKind::Call(Call::GetAndRenew(text(rest)?, time(rest)?.ok_or(Malformed)?)),
        21 => RequestKind::Call(Call::Edit {
            key: text(rest)?,
            kind: kind(flags)?,
            edits: list(rest, edit)?,
            ttl: time(rest)?,
        }),
        22 => RequestKind::Call(Call::View(text(rest)?, kind(flags)?)),
        23 => RequestKind::Call(Call::Top(text(rest)?, count(rest)?)),
        24 => RequestKind::Call(Call::List(listing(rest, flags)?)),
        25 => RequestKind::Call(Call::Ready),
        26 => ensure_bucket(list(rest, string)?.pop(), level),
        27 => RequestKind::Call(Call::Bucket(BucketCall::List)),
        28 => RequestKind::Call(Call::Bucket(BucketCall::Empty)),
        29 => RequestKind::Call(Call::Bucket(BucketCall::Drop)),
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

fn increment(rest: &mut Bytes, flags: u8) -> Result<Call, Malformed> {
    Ok(Call::Increment {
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

fn range(rest: &mut Bytes) -> Result<ScanRange, Malformed> {
    let mut range = ScanRange::default();
    (range.prefix, range.after, range.limit) = (text(rest)?, string(rest)?, list(rest, count)?.pop());
    Ok(range)
}

fn segment(rest: &mut Bytes) -> Result<Segment, Malformed> {
    string(rest)?.parse().map_err(|_| Malformed)
}

fn listing(rest: &mut Bytes, flags: u8) -> Result<ListOptions, Malformed> {
    let mut options = ListOptions::default();
    ScanRange { prefix: options.prefix, after: options.after, limit: options.limit, .. } = range(rest)?;
    (options.start, options.end) = (text(rest)?, text(rest)?);
    (options.values, options.reverse) = (flags & SCAN_VALUES != 0, flags & SCAN_REVERSE != 0);
    Ok(options)
}

fn kind(flags: u8) -> Result<Kind, Malformed> {
    KINDS.get(usize::from(flags)).copied().ok_or(Malformed)
}

/// A change, as `../src/data-types.ts` numbers them.
fn edit(rest: &mut Bytes) -> Result<Edit, Malformed> {
    Ok(match count(rest)? {
        0 => Edit::Add(string(rest)?),
        1 => Edit::Put(string(rest)?, string(rest)?),
        2 => Edit::Increment(string(rest)?, rest.try_get_i64_le()?),
        3 => Edit::Remove(string(rest)?),
        4 => Edit::Clear,
        _ => return Err(Malformed),
    })
}

fn ensure_bucket(conflict_rule: Option<String>, level: Option<Level>) -> RequestKind {
    match conflict_rule.as_deref().map(bridge::parse_conflict_rule).transpose() {
        Ok(conflict_rule) => RequestKind::Call(Call::Bucket(BucketCall::Ensure { conflict_rule, level })),
        Err(error) => RequestKind::Refused(error),
    }
}

fn list<T>(rest: &mut Bytes, read: impl Fn(&mut Bytes) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
    (0..rest.try_get_u32_le()?).map(|_| read(rest)).collect()
}

fn time(rest: &mut Bytes) -> Result<Option<Duration>, Malformed> {
    Ok(milliseconds(rest.try_get_f64_le()?))
}

/// A date before 1970 becomes the Unix epoch, which has passed as well.
fn date(rest: &mut Bytes) -> Result<SystemTime, Malformed> {
    // Whole milliseconds, which a conversion through seconds would round.
    let since_epoch = Duration::from_millis(rest.try_get_f64_le()? as u64);
    SystemTime::UNIX_EPOCH.checked_add(since_epoch).ok_or(Malformed)
}

fn count(rest: &mut Bytes) -> Result<usize, Malformed> {
    Ok(rest.try_get_u32_le()? as usize)
}

fn string(rest: &mut Bytes) -> Result<String, Malformed> {
    Ok(String::from_utf8_lossy(&text(rest)?).into_owned())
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
