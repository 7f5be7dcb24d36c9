//! Counters, sets and maps, implemented as one state-based CRDT that is stored as an ordinary value
//! (`docs/design/data-types.md`). The Dynamo paper leaves such merging to applications.
//!
//! A [`State`] consists of a version vector and entries, each tagged with a *dot* (a writer ID and a counter). A merge
//! (*join*) keeps an entry if both sides have it, or if the other side's vector does not cover it. This is the same
//! rule as for a key's versions, and it means that removing an entry needs no tombstone. [`update`] changes a state,
//! [`siblings`] combines the states in a key's concurrent versions, and [`codec`] defines the encoding. Records, hints,
//! anti-entropy and rebalancing do not depend on this module.

use alloc::{collections::BTreeMap, format, string::ToString, vec::Vec};
use core::{
    cmp::{Ordering, Reverse},
    fmt, mem,
};

use bytes::Bytes;

use crate::{
    ident::OpId,
    operation::{ErrorCode, Failure},
    version,
};

mod attempts;
pub mod codec;
mod expiry;
mod fallback_puts;
mod lanes;
mod overwrite;
pub mod retention;
pub mod siblings;
mod time;
pub mod update;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Counter = 1,
    Set = 2,
    Map = 3,
}

/// The value that a read returns. Members and fields are in byte order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Counter(i64),
    Set(Vec<Bytes>),
    /// Fields with their values as JSON text. The value of a counter field is its decimal number.
    Map(Vec<(Bytes, Bytes)>),
}

/// Invariants: `entries` and `marks` strictly ascend, and `seen` covers their dots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The version vector: the highest counter seen from each writer.
    seen: BTreeMap<Writer, u64>,
    entries: Vec<Entry>,
    marks: Vec<Mark>,
    /// The [`time`] of the latest update, which dates the entries that deduplicate retries (marks and notes). Old
    /// stored states have a count of updates instead.
    tick: u64,
    /// The clock of the latest update that found the key without a live value.
    born: u64,
    /// The longest TTL that an update has set. A version's clock does not reveal it, because one wall clock that is
    /// ahead raises the clocks of all later versions.
    ttl: u64,
    /// Writers whose `birth` is at most this must restart with a new one. Their latest updates may be in an expired
    /// version that this state does not include, and a further dot would cover those updates.
    retired: u64,
    /// If a touch wrote this state: the versions whose content it repeats, ascending. Not part of the join.
    origins: Vec<version::Dot>,
}

/// The identity under which a replica mints the dots of one key. A replica keeps its `id` across restarts, so that
/// restarts do not grow states. If it finds none of its own dots in a state, it uses a new `birth`: it may have written
/// to the key before the key was deleted or expired, and must not cover entries that it no longer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Writer {
    id: u64,
    birth: u64,
}

/// Identifies an update. All entries that it adds share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Dot {
    writer: Writer,
    seq: u64,
}

/// A member of a set, a field of a map, or the nameless field of a counter. Kinds mix only if they were created
/// concurrently.
#[derive(Clone, Debug, Eq)]
struct Field {
    kind: Kind,
    name: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    field: Field,
    dot: Dot,
    item: Item,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Member,
    /// Of concurrent registers, the one with the highest clock is read.
    Register {
        clock: u64,
        value: Bytes,
    },
    /// The total that the entry's writer has counted, starting with its update `since`.
    Share {
        since: u64,
        total: i128,
    },
    /// The amount of a retry. It counts once for each operation, and not at all if a mark has that operation.
    Pending {
        operation: OpId,
        amount: i128,
    },
    /// Another writer's share, as it was removed at the dot `share`. That writer may go on counting before it learns of
    /// the removal, and the removed total must not return with its share.
    Reset {
        share: Dot,
        since: u64,
        total: i128,
        tick: u64,
    },
    /// A member that represents the additions it has replaced, and so cannot be canceled.
    MergedMember,
    Note(attempts::Note),
}

/// The latest operation of a lane that was applied as a first attempt, or whose retry was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    operation: OpId,
    dot: Dot,
    tick: u64,
}

/// The value of one field.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    Member,
    Number(i128),
    Json(Bytes),
}

impl State {
    /// The least upper bound: the entries that both have, and those of either that the other has not seen.
    pub fn join(&mut self, other: &Self) {
        let seen = (&self.seen, &other.seen);
        self.entries = join(mem::take(&mut self.entries), &other.entries, seen, |entry| entry.dot);
        self.marks = join(mem::take(&mut self.marks), &other.marks, seen, |mark| mark.dot);
        for (writer, seq) in &other.seen {
            let known = self.seen.entry(*writer).or_default();
            *known = (*known).max(*seq);
        }
        (self.tick, self.born) = (self.tick.max(other.tick), self.born.max(other.born));
        (self.ttl, self.retired) = (self.ttl.max(other.ttl), self.retired.max(other.retired));
    }

    /// The kind of its value; `None` if it is empty.
    pub fn kind(&self) -> Option<Kind> {
        self.fields().next().map(|(field, _)| field.kind)
    }

    /// Fails if the state has a value, but none of this kind.
    pub fn check_kind(&self, kind: Kind) -> Result<(), Failure> {
        match self.kind() {
            Some(other) if self.fields().all(|(field, _)| field.kind != kind) => Err(wrong_kind(Some(other), kind)),
            Some(_) | None => Ok(()),
        }
    }

    /// Its value of one kind, which may be 0 or empty. Concurrent increments that together exceed 64 bits saturate.
    pub fn value(&self, kind: Kind) -> Value {
        let mut fields = self.fields().filter(|(field, _)| field.kind == kind);
        let number = |sum: i128| sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        match kind {
            Kind::Counter => Value::Counter(match fields.next() {
                Some((_, Content::Number(sum))) => number(sum),
                Some((_, Content::Member | Content::Json(_))) | None => 0,
            }),
            Kind::Set => Value::Set(fields.map(|(field, _)| field.name.clone()).collect()),
            Kind::Map => Value::Map(
                fields
                    .filter_map(|(field, content)| match content {
                        Content::Number(sum) => Some((field.name.clone(), number(sum).to_string().into())),
                        Content::Json(json) => Some((field.name.clone(), json)),
                        Content::Member => None,
                    })
                    .collect(),
            ),
        }
    }

    /// The highest counter that it has seen of a replica's writer.
    pub fn highest(&self, id: u64) -> u64 {
        self.seen.iter().filter(|(writer, _)| writer.id == id).map(|(_, seq)| *seq).max().unwrap_or(0)
    }

    fn has_seen(&self, dot: Dot) -> bool {
        self.seen.get(&dot.writer).is_some_and(|seq| *seq >= dot.seq)
    }

    /// Whether both descend from one update, and so belong to the same lifetime of their key.
    fn is_related(&self, other: &Self) -> bool {
        self.seen.keys().any(|writer| other.seen.contains_key(writer))
    }

    fn by_field(&self) -> impl Iterator<Item = &[Entry]> {
        self.entries.chunk_by(|one, other| one.field == other.field)
    }

    /// The fields that have a value.
    fn fields(&self) -> impl Iterator<Item = (&Field, Content)> {
        self.by_field().filter_map(|entries| Some((&entries[0].field, self.content(entries)?)))
    }

    /// The value of a field with these entries. Increments add to a register that is an integer, and are hidden by any
    /// other.
    fn content(&self, entries: &[Entry]) -> Option<Content> {
        let entries = &*self.effective(entries);
        let (mut register, mut sum, mut retries) = (None, None::<i128>, Vec::new());
        for entry in entries {
            let amount = match &entry.item {
                Item::Member | Item::MergedMember => return Some(Content::Member),
                Item::Register { clock, value } => {
                    register = register.max(Some((*clock, entry.dot, value)));
                    continue;
                }
                Item::Share { total, .. } => total.saturating_sub(entry.latest_reset(entries).1),
                Item::Pending { operation, amount } if !self.has_mark(*operation) => {
                    retries.push((*operation, *amount));
                    continue;
                }
                Item::Pending { .. } | Item::Reset { .. } | Item::Note(_) => continue,
            };
            sum = Some(amount.saturating_add(sum.unwrap_or(0)));
        }
        retries.sort_unstable();
        retries.dedup_by_key(|(operation, _)| *operation);
        let sum = retries.into_iter().map(|(_, amount)| amount).chain(sum).reduce(i128::saturating_add);
        match (register.map(|(_, _, value)| value), sum) {
            (None, sum) => sum.map(Content::Number),
            (Some(json), sum) => Some(match integer(json) {
                Some(base) => Content::Number(sum.unwrap_or(0).saturating_add(base.into())),
                None => Content::Json(json.clone()),
            }),
        }
    }

    /// The sequence of a lane's latest mark.
    fn last_of_lane(&self, lane: u64) -> Option<u64> {
        let last = self.marks[..self.marks.partition_point(|mark| mark.operation.client <= lane)].last()?.operation;
        (last.client == lane).then_some(last.sequence)
    }

    fn has_mark(&self, operation: OpId) -> bool {
        self.marks.binary_search_by_key(&operation, |mark| mark.operation).is_ok()
    }
}

impl Ord for Field {
    /// Avoids `memcmp` for the empty name of a counter. With a dangling pointer, it is many times slower on some CPUs.
    fn cmp(&self, other: &Self) -> Ordering {
        let are_nameless = self.name.is_empty() && other.name.is_empty();
        self.kind.cmp(&other.kind).then_with(|| if are_nameless { Ordering::Equal } else { self.name.cmp(&other.name) })
    }
}

impl PartialOrd for Field {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Field {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Entry {
    /// The counter at which this share was last removed, and its total then; zeros if it never was.
    fn latest_reset(&self, field: &[Self]) -> (u64, i128) {
        field.iter().filter_map(|reset| reset.removed_of(self)).max().unwrap_or_default()
    }

    /// If this is a reset of that share: the counter at which it was removed, and its total then.
    fn removed_of(&self, other: &Self) -> Option<(u64, i128)> {
        match (&self.item, &other.item) {
            (Item::Reset { share, since, total, .. }, Item::Share { since: its, .. }) => {
                (share.writer == other.dot.writer && since == its).then_some((share.seq, *total))
            }
            (_, _) => None,
        }
    }
}

/// The value of one kind among the siblings that a get has returned, each decoded as a state if it is one.
pub fn read(siblings: impl IntoIterator<Item = Option<State>>, kind: Kind) -> Result<Value, Failure> {
    let mut joined: Option<State> = None;
    for sibling in siblings {
        let state = sibling.ok_or_else(|| wrong_kind(None, kind))?;
        match &mut joined {
            Some(joined) => joined.join(&state),
            None => joined = Some(state),
        }
    }
    let state = joined.unwrap_or_default();
    state.check_kind(kind).map(|()| state.value(kind))
}

/// The `count` highest integers among the fields of a map. Ties keep their order.
pub fn top(fields: &[(Bytes, Bytes)], count: usize) -> Vec<(&Bytes, i64)> {
    let mut numbers: Vec<_> = fields.iter().filter_map(|(name, json)| Some((name, integer(json)?))).collect();
    numbers.sort_by_key(|(_, number)| Reverse(*number));
    numbers.truncate(count);
    numbers
}

/// The error for an operation on a key that holds another kind, or a plain value.
pub fn wrong_kind(found: Option<Kind>, wanted: Kind) -> Failure {
    let found = found.map_or_else(|| "plain value".into(), |kind| kind.to_string());
    let message = format!("wrong type: the key holds a {found}, not a {wanted}; nothing was done. Use another key");
    Failure::new(ErrorCode::InvalidRequest, message)
}

fn integer(json: &[u8]) -> Option<i64> {
    str::from_utf8(json).ok()?.parse().ok()
}

type Seen = BTreeMap<Writer, u64>;

fn join<T: Clone + Ord>(ours: Vec<T>, theirs: &[T], seen: (&Seen, &Seen), dot: impl Fn(&T) -> Dot) -> Vec<T> {
    let is_new = |seen: &Seen, one: &T| seen.get(&dot(one).writer).is_none_or(|seq| *seq < dot(one).seq);
    let mut joined = Vec::with_capacity(ours.len().max(theirs.len()));
    let (mut ours, mut theirs) = (ours.into_iter().peekable(), theirs.iter().peekable());
    loop {
        let order = match (ours.peek(), theirs.peek()) {
            (Some(our), Some(their)) => our.cmp(their),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return joined,
        };
        joined.extend(match order {
            Ordering::Less => ours.next().filter(|our| is_new(seen.1, our)),
            Ordering::Greater => theirs.next().filter(|their| is_new(seen.0, their)).cloned(),
            Ordering::Equal => theirs.next().and(ours.next()),
        });
    }
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Counter, Self::Set, Self::Map].into_iter().find(|kind| *kind as u8 == byte)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
        })
    }
}

#[cfg(test)]
mod tests;
