//! Encodes and decodes the messages that nodes exchange for tombstone garbage collection (reaping). A message is a tag
//! followed by its fields in order, big-endian. New messages get new tags, which older nodes reject.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    sync::Arc,
    vec::Vec,
};

use super::{
    Horizon, Mark, Notes, PAGE_RECORDS_MAX, Reply, Request, Rules, Scope, Step, Tally, Ticket, notes::KEY_BITS,
};
use crate::{
    departures::Departures,
    ident::StoreKey,
    layout::{
        NodeIndex, PARTITION_BITS_MAX, View,
        codec::{DecodeError, Reader, Writer},
    },
};

/// The longest message: notes with full bitmaps, and a bitmap of all partitions of the largest ring.
pub const MESSAGE_BYTES_MAX: usize = 64 + ((2 << KEY_BITS) + (1 << PARTITION_BITS_MAX)) / 64 * WORD_BYTES;

/// A word of a bitmap, with its index.
const WORD_BYTES: usize = 4 + 8;

/// The tag of a tally with pins or demotions.
const COUNTED_EXTENDED: u8 = 8;

impl Request {
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer(Vec::new());
        match self {
            Self::Clock => writer.u8(0),
            Self::Open { epoch, region_term, departures, rules } => {
                writer.tagged(8, &[*region_term, *epoch]);
                writer.tagged(rules.custody_term.is_some().into(), rules.custody_term.as_slice());
                writer.u8(rules.has_ordered_notes.into());
                let departures = departures.encode();
                writer.count(departures.len());
                writer.bytes(&departures);
            }
            Self::Start { ticket, step } => {
                writer.tagged(2, &[ticket.process, ticket.number]);
                writer.step(step);
            }
            Self::Hurry { full } => {
                writer.u8(7);
                writer.names(full);
            }
            Self::Poll { ticket } => writer.tagged(3, &[ticket.process, ticket.number]),
            Self::Confirm { view, records } => {
                writer.u8(4);
                writer.records(view, records);
            }
            Self::Remove { view, clock, records } => {
                writer.tagged(5, &[*clock]);
                writer.records(view, records);
            }
        }
        writer.0
    }

    /// Never panics: any input yields a request or an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader(bytes);
        let request = match reader.u8()? {
            0 => Self::Clock,
            8 => {
                let region_term = reader.word()?;
                let epoch = reader.word()?;
                let rules = reader.rules()?;
                let length = reader.count(1)?;
                Self::Open { epoch, region_term, departures: Arc::new(Departures::decode(reader.take(length)?)), rules }
            }
            2 => Self::Start { ticket: reader.ticket()?, step: reader.step()? },
            3 => Self::Poll { ticket: reader.ticket()? },
            4 => Self::Confirm { view: reader.view()?, records: reader.records()? },
            5 => Self::Remove { clock: reader.word()?, view: reader.view()?, records: reader.records()? },
            7 => Self::Hurry { full: reader.names()? },
            value => return Err(DecodeError::Choice { field: "request", value }),
        };
        reader.whole(request)
    }
}

impl Reply {
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer(Vec::new());
        match self {
            Self::Clock(wall_ms) => writer.tagged(0, &[*wall_ms]),
            Self::Opened { ticket, wall_ms, is_stable, mark } => {
                writer.tagged(9, &[ticket.process, ticket.number, *wall_ms]);
                writer.tagged((*is_stable).into(), &[*mark]);
            }
            Self::Working => writer.u8(2),
            Self::Counted(Tally {
                due,
                due_bytes,
                differing,
                noted,
                removed,
                removed_bytes,
                demoted,
                moving,
                has_more,
                has_pins,
            }) => {
                let is_extended = *has_pins || *demoted > 0;
                writer.tagged(
                    if is_extended { COUNTED_EXTENDED } else { 3 },
                    &[*due, *due_bytes, *differing, *noted, *removed, *removed_bytes, *moving],
                );
                writer.u8((*has_more).into());
                if is_extended {
                    writer.tagged((*has_pins).into(), &[*demoted]);
                }
            }
            Self::Begun => writer.u8(4),
            Self::Drained(mark) => writer.tagged(5, &[mark.process, mark.count]),
            Self::Fenced(notes) => writer.notes(6, notes),
            Self::Records(records) => {
                writer.u8(7);
                writer.count(records.len());
                records.iter().for_each(|verdict| writer.u8((*verdict).into()));
            }
        }
        writer.0
    }

    /// Total: any bytes give a reply or an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader(bytes);
        let reply = match reader.u8()? {
            0 => Self::Clock(reader.word()?),
            9 => Self::Opened {
                ticket: reader.ticket()?,
                wall_ms: reader.word()?,
                is_stable: reader.flag()?,
                mark: reader.word()?,
            },
            2 => Self::Working,
            tag @ (3 | COUNTED_EXTENDED) => Self::Counted(Tally {
                due: reader.word()?,
                due_bytes: reader.word()?,
                differing: reader.word()?,
                noted: reader.word()?,
                removed: reader.word()?,
                removed_bytes: reader.word()?,
                moving: reader.word()?,
                has_more: reader.flag()?,
                has_pins: tag == COUNTED_EXTENDED && reader.flag()?,
                demoted: if tag == COUNTED_EXTENDED { reader.word()? } else { 0 },
            }),
            4 => Self::Begun,
            5 => Self::Drained(reader.mark()?),
            6 => Self::Fenced(reader.notes()?),
            7 => Self::Records((0..reader.count(1)?).map(|_| reader.flag()).collect::<Result<_, _>>()?),
            value => return Err(DecodeError::Choice { field: "reply", value }),
        };
        reader.whole(reply)
    }
}

impl Writer {
    pub(super) fn tagged(&mut self, tag: u8, words: &[u64]) {
        self.u8(tag);
        self.words(words);
    }

    pub(super) fn words(&mut self, words: &[u64]) {
        words.iter().for_each(|word| self.bytes(&word.to_be_bytes()));
    }

    fn names(&mut self, names: &[String]) {
        self.count(names.len());
        names.iter().for_each(|name| self.text(name));
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Sweep { scope, horizon, salt, blocked } => {
                self.tagged(if blocked.is_empty() { 0 } else { 5 }, &[horizon.expired, horizon.written, *salt]);
                if !blocked.is_empty() {
                    self.partitions(blocked);
                }
                match scope {
                    Scope::All => self.u8(0),
                    Scope::Bucket(name) => {
                        self.u8(1);
                        self.text(name);
                    }
                    Scope::Pressure { caches, full } => {
                        self.u8(3);
                        self.names(caches);
                        self.names(full);
                    }
                    Scope::Key(store_key) => {
                        self.u8(2);
                        self.bytes(&store_key.0);
                    }
                }
            }
            Step::Begin { salt } => self.tagged(1, &[*salt]),
            Step::Release { notes } => self.notes(4, notes),
            Step::DrainTo { number } => self.tagged(6, &[*number]),
            Step::FenceExcept { absent } => {
                self.u8(7);
                self.count(absent.len());
                for (node, number) in absent.iter() {
                    self.bytes(&node.0.to_be_bytes());
                    self.words(&[*number]);
                }
            }
        }
    }

    fn records(&mut self, view: &View, records: &[(StoreKey, u128)]) {
        self.bytes(&view.prefix.to_be_bytes());
        self.tagged(view.bits, &[view.lo, view.hi]);
        self.count(records.len());
        for (store_key, digest) in records {
            self.bytes(&store_key.0);
            self.bytes(&digest.to_be_bytes());
        }
    }

    fn notes(&mut self, tag: u8, notes: &Notes) {
        self.tagged(tag, &[notes.salt]);
        self.bitmap(&notes.words);
        self.partitions(&notes.partitions);
    }

    pub(super) fn partitions(&mut self, partitions: &BTreeSet<u32>) {
        let mut words = BTreeMap::<u32, u64>::new();
        partitions.iter().for_each(|at| *words.entry(at / 64).or_default() |= 1 << (at % 64));
        self.bitmap(&words);
    }

    fn bitmap(&mut self, words: &BTreeMap<u32, u64>) {
        self.count(words.len());
        for (at, word) in words {
            self.bytes(&at.to_be_bytes());
            self.words(&[*word]);
        }
    }
}

impl Reader<'_> {
    pub(super) fn whole<T>(&self, value: T) -> Result<T, DecodeError> {
        if self.0.is_empty() { Ok(value) } else { Err(DecodeError::Trailing(self.0.len())) }
    }

    pub(super) fn word(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_be_bytes)
    }

    fn ticket(&mut self) -> Result<Ticket, DecodeError> {
        Ok(Ticket { process: self.word()?, number: self.word()? })
    }

    fn rules(&mut self) -> Result<Rules, DecodeError> {
        Ok(Rules { custody_term: self.flag()?.then(|| self.word()).transpose()?, has_ordered_notes: self.flag()? })
    }

    fn mark(&mut self) -> Result<Mark, DecodeError> {
        Ok(Mark { process: self.word()?, count: self.word()? })
    }

    fn names(&mut self) -> Result<Vec<String>, DecodeError> {
        (0..self.count(4)?).map(|_| self.text()).collect()
    }

    fn step(&mut self) -> Result<Step, DecodeError> {
        Ok(match self.u8()? {
            tag @ (0 | 5) => {
                let (horizon, salt) = (Horizon { expired: self.word()?, written: self.word()? }, self.word()?);
                let blocked = if tag == 5 { self.partitions()? } else { BTreeSet::new() };
                let scope = match self.u8()? {
                    0 => Scope::All,
                    1 => Scope::Bucket(self.text()?),
                    2 => Scope::Key(StoreKey(self.array()?)),
                    3 => Scope::Pressure { caches: self.names()?, full: self.names()? },
                    value => return Err(DecodeError::Choice { field: "scope", value }),
                };
                Step::Sweep { scope, horizon, salt, blocked }
            }
            1 => Step::Begin { salt: self.word()? },
            4 => Step::Release { notes: Arc::new(self.notes()?) },
            6 => Step::DrainTo { number: self.word()? },
            7 => {
                let absent = (0..self.count(10)?).map(|_| Ok((NodeIndex(self.u16()?), self.word()?)));
                Step::FenceExcept { absent: Arc::new(absent.collect::<Result<_, DecodeError>>()?) }
            }
            value => return Err(DecodeError::Choice { field: "step", value }),
        })
    }

    fn view(&mut self) -> Result<View, DecodeError> {
        Ok(View { prefix: u32::from_be_bytes(self.array()?), bits: self.u8()?, lo: self.word()?, hi: self.word()? })
    }

    fn records(&mut self) -> Result<Vec<(StoreKey, u128)>, DecodeError> {
        let count = self.count(48)?;
        if count > PAGE_RECORDS_MAX {
            return Err(DecodeError::Trailing((count - PAGE_RECORDS_MAX) * 48));
        }
        (0..count).map(|_| Ok((StoreKey(self.array()?), u128::from_be_bytes(self.array()?)))).collect()
    }

    fn notes(&mut self) -> Result<Notes, DecodeError> {
        let (salt, words) = (self.word()?, self.bitmap(KEY_BITS + 1)?);
        Ok(Notes { words, partitions: self.partitions()?, ..Notes::new(salt) })
    }

    pub(super) fn partitions(&mut self) -> Result<BTreeSet<u32>, DecodeError> {
        let ones =
            |(at, word): (u32, u64)| (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| at * 64 + bit);
        Ok(self.bitmap(PARTITION_BITS_MAX.into())?.into_iter().flat_map(ones).collect())
    }

    /// A bitmap of 2^`bits` bits.
    fn bitmap(&mut self, bits: u32) -> Result<BTreeMap<u32, u64>, DecodeError> {
        let mut words = BTreeMap::new();
        for _ in 0..self.count(WORD_BYTES)? {
            let at = u32::from_be_bytes(self.array()?);
            if at >= (1 << bits) / 64 {
                return Err(DecodeError::Choice { field: "bitmap index", value: at as u8 });
            }
            *words.entry(at).or_default() |= self.word()?;
        }
        Ok(words)
    }
}
