//! Decodes the requests of `../src/request.ts`. Numbers are little-endian.

use std::time::{Duration, SystemTime};

use bytes::{Buf, Bytes};
use quorate::{
    Consistency, Context, Error, IndexOptions, Level, Segment,
    bridge::{
        self, ActionKind, AdapterCall, BucketCall, CallOptions, DeleteEntry, GroupCall, IndexCall, ListOptions,
        PutEntry, Request, ScanOptions, WatchOptions,
    },
    types::{Edit, Kind},
};

use crate::{
    codes::{Change, DataType, HeaderField, Opcode, Verb},
    settings::milliseconds,
};

/// A sentinel in the context's length field, for a request without a context.
const NO_CONTEXT: u32 = u32::MAX;

/// The size of a request's length prefix, which counts toward that length.
const LENGTH_BYTES: u32 = 4;

/// The consistency levels, in the order of their numbers in a request, starting at 1.
pub(crate) const LEVELS: [Level; 4] = [Level::One, Level::Available, Level::Quorum, Level::All];

/// The numbers of the levels `atomic` and `each_quorum`, which [`Level`] does not have.
pub(crate) const ATOMIC: u8 = 5;
pub(crate) const EACH_QUORUM: u8 = 6;

/// `Number.MAX_SAFE_INTEGER`.
pub(crate) const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// One call that TypeScript makes.
pub(crate) struct Call {
    /// The token of the call in TypeScript and Rust.
    pub(crate) token: u64,
    /// Whether the call can be canceled, in which case its ticket (cancellation ID) is kept.
    pub(crate) withdrawable: bool,
    pub(crate) target: Target,
    pub(crate) options: CallOptions,
    pub(crate) want: RequestKind,
}

/// The bucket that a call addresses, and the options of its handle.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    /// The bucket's name.
    pub(crate) bucket: Bytes,
    /// The application's trace that the call belongs to.
    pub(crate) trace: Option<Bytes>,
    /// The number of the call's read-your-writes session; 0 for none.
    pub(crate) session: u32,
    /// The maximum age of a cached answer.
    pub(crate) max_staleness: Option<Duration>,
    /// The group (like a Cassandra partition) that contains the call's keys, if any.
    pub(crate) group: Option<Bytes>,
    /// The group's expiry time.
    pub(crate) expires_at: Option<SystemTime>,
}

impl Target {
    /// Returns a deep copy, which does not keep the request's buffer alive.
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

/// An action of a transaction, whose bucket is still to be looked up.
pub(crate) struct Action {
    pub(crate) target: Target,
    pub(crate) is_each_quorum: bool,
    pub(crate) key: Bytes,
    pub(crate) kind: ActionKind,
    pub(crate) context: Option<Context>,
    pub(crate) if_absent: bool,
    pub(crate) ttl: Option<Duration>,
}

/// The kind of a request.
pub(crate) enum RequestKind {
    /// A call with one answer.
    Call(Request),
    /// A call with an invalid argument.
    Refused(Error),
    /// The commit of a transaction, with its idempotency key.
    Commit(Vec<Action>, Option<Bytes>),
    /// A request to acquire a lock.
    Lock { entry: PutEntry, wait: Duration, auto_renew: bool },
    /// A multi-step update of a key, with an optional TTL for its result.
    Update(Bytes, Option<Duration>),
    /// A scan, page by page.
    Scan(ScanOptions),
    /// A watch, page by page.
    Watch(WatchOptions),
    /// A change feed, page by page.
    Feed { since: String, existing: bool, segment: Segment },
}

/// The bytes are not a valid request: the TypeScript package and the addon have different versions.
#[derive(Debug)]
pub(crate) struct Malformed;

/// Decodes the next request. All of its fields share one copy of its bytes.
pub(crate) fn read(requests: &mut &[u8]) -> Result<Call, Malformed> {
    let length = requests.try_get_u32_le()?.checked_sub(LENGTH_BYTES).ok_or(Malformed)? as usize;
    let (bytes, others) = requests.split_at_checked(length).ok_or(Malformed)?;
    *requests = others;
    let mut rest = Bytes::copy_from_slice(bytes);
    let rest = &mut rest;
    let token = rest.try_get_u64_le()?;
    let withdrawable = rest.try_get_u8()? != 0;
    let opcode = Opcode::from_code(rest.try_get_u8()?.into()).ok_or(Malformed)?;
    let level = match rest.try_get_u8()? {
        0 => Consistency::default(),
        ATOMIC => Consistency::ATOMIC,
        EACH_QUORUM => Consistency::EACH_QUORUM,
        number => Consistency {
            level: Some(*LEVELS.get(usize::from(number) - 1).ok_or(Malformed)?),
            ..Consistency::default()
        },
    };
    let counts = [rest.try_get_u8()?, rest.try_get_u8()?, rest.try_get_u8()?];
    let fields = rest.try_get_u16_le()?;
    let options = CallOptions::new(level, counts, milliseconds(rest.try_get_f64_le()?));
    let target = target(rest, fields.into())?;
    let want = decode(opcode, rest, &options)?;
    if rest.has_remaining() {
        return Err(Malformed);
    }
    Ok(Call { token, withdrawable, target, options, want })
}

include!("generated/requests.rs");

/// Decodes a bucket's name and the optional `fields` that follow it.
fn target(rest: &mut Bytes, fields: usize) -> Result<Target, Malformed> {
    let has = |field: HeaderField| fields & field as usize != 0;
    Ok(Target {
        bucket: text(rest)?,
        trace: has(HeaderField::Trace).then(|| text(rest)).transpose()?,
        session: if has(HeaderField::Session) { rest.try_get_u32_le()? } else { 0 },
        max_staleness: if has(HeaderField::MaxStaleness) { time(rest)? } else { None },
        group: has(HeaderField::Group).then(|| text(rest)).transpose()?,
        expires_at: has(HeaderField::ExpiresAt).then(|| date(rest)).transpose()?,
    })
}

fn action(rest: &mut Bytes) -> Result<Action, Malformed> {
    let (level, fields) = (count(rest)?, count(rest)?);
    Ok(Action {
        target: target(rest, fields)?,
        is_each_quorum: level == usize::from(EACH_QUORUM),
        key: text(rest)?,
        context: context(rest)?,
        if_absent: count(rest)? != 0,
        ttl: time(rest)?,
        kind: match Verb::from_code(count(rest)?).ok_or(Malformed)? {
            Verb::Check => ActionKind::Check,
            Verb::Put => ActionKind::Put(text(rest)?),
            Verb::Delete => ActionKind::Delete,
            Verb::Increment => {
                ActionKind::Increment { by: rest.try_get_i64_le()?, minimum: bound(rest)?, maximum: bound(rest)? }
            }
        },
    })
}

fn bound(rest: &mut Bytes) -> Result<Option<i64>, Malformed> {
    Ok(list(rest, |rest| Ok(rest.try_get_i64_le()?))?.pop())
}

fn put(rest: &mut Bytes) -> Result<PutEntry, Malformed> {
    let (key, value, context) = (text(rest)?, text(rest)?, context(rest)?);
    Ok(PutEntry { key, value, context, ttl: time(rest)? })
}

fn delete(rest: &mut Bytes) -> Result<DeleteEntry, Malformed> {
    Ok(DeleteEntry { key: text(rest)?, context: context(rest)? })
}

fn segment(rest: &mut Bytes) -> Result<Segment, Malformed> {
    string(rest)?.parse().map_err(|_| Malformed)
}

fn kind(rest: &mut Bytes) -> Result<Kind, Malformed> {
    Ok(match DataType::from_code(count(rest)?).ok_or(Malformed)? {
        DataType::Counter => Kind::Counter,
        DataType::Set => Kind::Set,
        DataType::Map => Kind::Map,
    })
}

fn edit(rest: &mut Bytes) -> Result<Edit, Malformed> {
    Ok(match Change::from_code(count(rest)?).ok_or(Malformed)? {
        Change::Add => Edit::Add(string(rest)?),
        Change::Put => Edit::Put(string(rest)?, string(rest)?),
        Change::Increment => Edit::Increment(string(rest)?, rest.try_get_i64_le()?),
        Change::Remove => Edit::Remove(string(rest)?),
        Change::Clear => Edit::Clear,
    })
}

fn ensure_bucket(conflict_rule: Option<String>, level: Option<Level>, options: [Option<String>; 6]) -> RequestKind {
    let rule = conflict_rule.as_deref().map(bridge::parse_conflict_rule).transpose();
    match rule.and_then(|rule| BucketCall::ensure(rule, level, options)) {
        Ok(call) => RequestKind::Call(Request::Bucket(call)),
        Err(error) => RequestKind::Refused(error),
    }
}

fn list<T>(rest: &mut Bytes, read: impl Fn(&mut Bytes) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
    (0..rest.try_get_u32_le()?).map(|_| read(rest)).collect()
}

fn time(rest: &mut Bytes) -> Result<Option<Duration>, Malformed> {
    Ok(milliseconds(rest.try_get_f64_le()?))
}

/// Decodes a date. One before 1970 is clamped to the Unix epoch, which is also in the past.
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

/// Decodes a length-prefixed byte string.
fn text(rest: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = rest.try_get_u32_le()?;
    take(rest, length)
}

fn take(rest: &mut Bytes, length: u32) -> Result<Bytes, Malformed> {
    let length = usize::try_from(length).map_err(|_| Malformed)?;
    (length <= rest.len()).then(|| rest.split_to(length)).ok_or(Malformed)
}

impl<R: Into<Request>> From<R> for RequestKind {
    fn from(request: R) -> Self {
        Self::Call(request.into())
    }
}

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self
    }
}
