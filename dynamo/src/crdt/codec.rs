//! Encodes and decodes the states and updates of counters, sets and maps, in the format defined by
//! `docs/reference/data-type-format.md`. The encoding is canonical: lists are strictly ascending and numbers use their
//! shortest form, so equal states have equal bytes.

use alloc::vec::Vec;

use bytes::{BufMut, Bytes};

use super::{
    Dot, Entry, Field, Item, Kind, Mark, State, Writer,
    attempts::{Note, Status},
    update::{CHANGES_MAX, Change, Update},
};
use crate::{
    ident::OpId,
    version::{self, Actor, STATE_MAGICS},
};

/// The prefix of a state in the first format, which is the only one that clients receive.
pub const MAGIC: [u8; 8] = STATE_MAGICS[0];

/// Converts a stored value to the format that clients receive; `None` if it needs no conversion.
pub fn for_clients(value: &Bytes) -> Option<Bytes> {
    let state = value.starts_with(&STATE_MAGICS[1]).then(|| State::decode(value))??;
    Some(state.for_clients().encode().into())
}

impl State {
    /// Whether the state needs the second format, and therefore cluster version 4.
    pub(super) fn is_extended(&self) -> bool {
        self.has_trailer() || self.has_extended_items()
    }

    pub(super) fn has_extended_items(&self) -> bool {
        self.entries.iter().any(|entry| matches!(entry.item, Item::MergedMember | Item::Note(_)))
    }

    fn has_trailer(&self) -> bool {
        self.retired != 0 || !self.origins.is_empty()
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + 32 * (self.seen.len() + self.entries.len() + self.marks.len()));
        let writers: Vec<Writer> = self.seen.keys().copied().collect();
        let put_dot = |out: &mut Vec<u8>, dot: &Dot| {
            put_varint(out, writers.partition_point(|writer| *writer < dot.writer) as u64);
            put_varint(out, dot.seq);
        };
        out.put_slice(&STATE_MAGICS[usize::from(self.is_extended())]);
        put_varint(&mut out, self.tick);
        out.put_u64_le(self.born);
        put_varint(&mut out, self.ttl);
        put_varint(&mut out, writers.len() as u64);
        for (writer, seq) in &self.seen {
            out.put_u64_le(writer.id);
            put_varint(&mut out, writer.birth);
            put_varint(&mut out, *seq);
        }
        put_varint(&mut out, self.entries.len() as u64);
        for Entry { field, dot, item } in &self.entries {
            out.put_u8(field.kind as u8 | item.tag() << 4);
            put_text(&mut out, &field.name);
            put_dot(&mut out, dot);
            match item {
                Item::Member | Item::MergedMember => {}
                Item::Note(Note { operation, amount, status, tick }) => {
                    put_operation(&mut out, operation);
                    amount.iter().for_each(|amount| put_signed(&mut out, *amount));
                    out.put_u8(*status as u8);
                    put_varint(&mut out, *tick);
                }
                Item::Register { clock, value } => {
                    out.put_u64_le(*clock);
                    put_text(&mut out, value);
                }
                Item::Share { since, total } => {
                    put_varint(&mut out, *since);
                    put_signed(&mut out, *total);
                }
                Item::Pending { operation, amount } => {
                    put_operation(&mut out, operation);
                    put_signed(&mut out, *amount);
                }
                Item::Reset { share, since, total, tick } => {
                    put_dot(&mut out, share);
                    put_varint(&mut out, *since);
                    put_signed(&mut out, *total);
                    put_varint(&mut out, *tick);
                }
            }
        }
        put_varint(&mut out, self.marks.len() as u64);
        for Mark { operation, dot, tick } in &self.marks {
            put_operation(&mut out, operation);
            put_dot(&mut out, dot);
            put_varint(&mut out, *tick);
        }
        if self.has_trailer() {
            put_varint(&mut out, self.retired);
            put_varint(&mut out, self.origins.len() as u64);
            for origin in &self.origins {
                out.put_u64_le(origin.actor.0);
                put_varint(&mut out, origin.seq);
            }
        }
        out
    }

    /// `None` for any other value. Names and JSON texts are slices of `bytes`.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let (magic, rest) = bytes.split_first_chunk().filter(|(magic, _)| STATE_MAGICS.contains(magic))?;
        let mut input = Input { bytes, rest };
        let (tick, born, ttl) = (input.number()?, input.word()?, input.number()?);
        let seen = input.list(|input| Some((Writer { id: input.word()?, birth: input.number()? }, input.number()?)))?;
        let dot = |input: &mut Input<'_>| {
            let (writer, highest) = *seen.get(usize::try_from(input.number()?).ok()?)?;
            Some(Dot { writer, seq: input.number().filter(|seq| *seq <= highest)? })
        };
        let entries = input.list(|input| {
            let tags = input.byte()?;
            let field = Field { kind: Kind::from_byte(tags & 15)?, name: input.text()? };
            let own = dot(input)?;
            let item = match (tags >> 4, field.kind) {
                (0, Kind::Set) => Item::Member,
                (5, Kind::Set) => Item::MergedMember,
                (tag @ (6 | 7), _) => Item::Note(Note {
                    operation: input.operation()?,
                    amount: if tag == 7 { Some(input.signed()?) } else { None },
                    status: *[Status::Applied, Status::Folded, Status::Removed].get(usize::from(input.byte()?))?,
                    tick: input.number()?,
                }),
                (_, Kind::Set) => return None,
                (1, Kind::Map) => Item::Register { clock: input.word()?, value: input.text()? },
                (2, _) => Item::Share { since: input.number()?, total: input.signed()? },
                (3, _) => Item::Pending { operation: input.operation()?, amount: input.signed()? },
                (4, _) => Item::Reset {
                    share: dot(input)?,
                    since: input.number()?,
                    total: input.signed()?,
                    tick: input.number()?,
                },
                (_, _) => return None,
            };
            Some(Entry { field, dot: own, item })
        })?;
        let marks = input
            .list(|input| Some(Mark { operation: input.operation()?, dot: dot(input)?, tick: input.number()? }))?;
        let origin = |input: &mut Input<'_>| Some(version::Dot { actor: Actor(input.word()?), seq: input.number()? });
        let has_trailer = !input.rest.is_empty();
        let (retired, origins) = if has_trailer { (input.number()?, input.list(origin)?) } else { (0, Vec::new()) };
        let is_valid = input.rest.is_empty() && seen.is_sorted_by(|one, next| one.0 < next.0);
        let state = Self { seen: seen.into_iter().collect(), entries, marks, tick, born, ttl, retired, origins };
        (is_valid && state.has_trailer() == has_trailer && state.is_extended() == (*magic != MAGIC)).then_some(state)
    }
}

impl Item {
    fn tag(&self) -> u8 {
        match self {
            Self::Member => 0,
            Self::Register { .. } => 1,
            Self::Share { .. } => 2,
            Self::Pending { .. } => 3,
            Self::Reset { .. } => 4,
            Self::MergedMember => 5,
            Self::Note(note) => 6 + u8::from(note.amount.is_some()),
        }
    }
}

impl Update {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::from([self.kind as u8]);
        for change in &self.changes {
            out.put_u8(match change {
                Change::Clear => 0,
                Change::Remove(_) => 1,
                Change::Add(_) => 2,
                Change::Put(..) => 3,
                Change::Increment(..) => 4,
            });
            change.name().into_iter().for_each(|name| put_text(&mut out, name));
            match change {
                Change::Put(_, json) => put_text(&mut out, json),
                Change::Increment(_, by) => put_signed(&mut out, (*by).into()),
                Change::Clear | Change::Remove(_) | Change::Add(_) => {}
            }
        }
        out.into()
    }

    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let mut input = Input { bytes, rest: bytes };
        let mut update = Self { kind: Kind::from_byte(input.byte()?)?, changes: Vec::new() };
        while let Some(tag) = input.byte() {
            update.changes.push(match tag {
                _ if update.changes.len() == CHANGES_MAX => return None,
                0 => Change::Clear,
                1 => Change::Remove(input.text()?),
                2 => Change::Add(input.text()?),
                3 => Change::Put(input.text()?, input.text()?),
                4 => Change::Increment(input.text()?, input.signed()?.try_into().ok()?),
                _ => return None,
            });
        }
        Some(update)
    }
}

/// Appends the changes of one encoded update to another, unless their kinds differ. Returns whether it did.
pub fn append_changes(update: &mut Vec<u8>, other: &[u8]) -> bool {
    let changes = other.split_first().filter(|(kind, _)| update.first() == Some(kind));
    changes.map(|(_, changes)| update.put_slice(changes)).is_some()
}

fn put_varint(out: &mut Vec<u8>, number: impl Into<u128>) {
    let mut rest = number.into();
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_signed(out: &mut Vec<u8>, number: i128) {
    put_varint(out, (number << 1 ^ number >> 127) as u128);
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_varint(out, text.len() as u64);
    out.put_slice(text);
}

fn put_operation(out: &mut Vec<u8>, operation: &OpId) {
    out.put_u64_le(operation.client);
    put_varint(out, operation.sequence);
}

struct Input<'b> {
    bytes: &'b Bytes,
    rest: &'b [u8],
}

impl Input<'_> {
    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn word(&mut self) -> Option<u64> {
        self.rest.split_off(..8)?.try_into().ok().map(u64::from_le_bytes)
    }

    /// Only the shortest form of a number is accepted.
    fn varint(&mut self) -> Option<u128> {
        let mut number = 0;
        for shift in (0..u128::BITS).step_by(7) {
            let byte = self.byte()?;
            let bits = u128::from(byte & 0x7f);
            number |= Some(bits << shift).filter(|shifted| shifted >> shift == bits)?;
            if byte < 0x80 {
                return (byte > 0 || shift == 0).then_some(number);
            }
        }
        None
    }

    fn number(&mut self) -> Option<u64> {
        self.varint()?.try_into().ok()
    }

    fn signed(&mut self) -> Option<i128> {
        self.varint().map(|zigzag| (zigzag >> 1) as i128 ^ -((zigzag & 1) as i128))
    }

    fn text(&mut self) -> Option<Bytes> {
        let length = usize::try_from(self.number()?).ok()?;
        self.rest.split_off(..length).map(|text| self.bytes.slice_ref(text))
    }

    fn operation(&mut self) -> Option<OpId> {
        Some(OpId { client: self.word()?, sequence: self.number()? })
    }

    /// A list that strictly ascends.
    fn list<T: Ord>(&mut self, mut element: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        // No element is shorter than four bytes, which bounds the allocation.
        let length = usize::try_from(self.number()?).ok().filter(|length| *length <= self.rest.len() / 4)?;
        let mut list = Vec::with_capacity(length);
        for _ in 0..length {
            list.push(element(self)?);
        }
        list.is_sorted_by(|one, next| one < next).then_some(list)
    }
}
