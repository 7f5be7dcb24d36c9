//! Handles a plain put or delete that overwrites a counter, set or map. The write keeps the merged CRDT state of the
//! versions that it replaces, with the content cleared. Without that record of the removal, a concurrent update would
//! resurrect the old content.

use alloc::{string::ToString, vec::Vec};

use bytes::Bytes;

use super::{
    Content, Dot, Entry, Item, Kind, State, Writer,
    expiry::{Expiry, TtlClock},
    update::{Attempt, Change, Update},
};
use crate::{
    operation::{Failure, value_hash},
    version::{self, CausalContext, Version},
};

impl State {
    /// Whether a touch wrote this version, and the context covers all versions that it repeats.
    pub(crate) fn repeats(version: &Version, seen: &CausalContext) -> bool {
        let state = version.content.bytes().and_then(Self::decode);
        state.is_some_and(|state| state.is_touch(version) && state.origins.iter().all(|dot| seen.covers(*dot)))
    }

    /// Whether a touch wrote this state as `version`, as opposed to a put that copied the state's bytes.
    pub(super) fn is_touch(&self, version: &Version) -> bool {
        !self.origins.is_empty() && version.op_id.is_none()
    }

    /// The join of the states among the versions that a write of `content` replaces, expired ones included. `None` if
    /// there is nothing to clear.
    pub fn replaced<'v>(versions: impl Iterator<Item = &'v Version>, content: &version::Content) -> Option<Self> {
        let states = versions.filter(|version| version.is_state() && version.content != *content);
        states.filter_map(|version| Self::decode(version.content.bytes()?)).reduce(|mut joined, state| {
            joined.join(&state);
            joined
        })
    }

    /// A new state with the same value as an encoded one, but without its history. Used to load a copy whose remembered
    /// attempts have pushed it over the size limit. The writer is derived from the bytes, so that two attempts are not
    /// counted twice.
    pub fn compacted(bytes: &Bytes) -> Option<Bytes> {
        let state = Self::decode(bytes)?;
        let dot = Dot { writer: Writer { id: value_hash(bytes) as u64, birth: 1 }, seq: 1 };
        let entries = state.fields().map(|(field, content)| {
            let item = match content {
                Content::Member => Item::Member,
                Content::Number(total) => Item::Share { since: dot.seq, total },
                Content::Json(value) => Item::Register { clock: 0, value },
            };
            Entry { field: field.clone(), dot, item }
        });
        let seen = [(dot.writer, dot.seq)].into();
        Some(Self { seen, entries: entries.collect(), ttl: state.ttl, ..Self::default() }.encode().into())
    }

    /// Clears this state for a write of `content`.
    ///
    /// A restore writes an earlier state of the same key, whose entries would count as removed, so its value is added
    /// again. The writer is derived from the bytes, so that two attempts of the write are not counted twice.
    pub fn overwrite(&mut self, content: &version::Content, attempt: &Attempt) -> Result<(), Failure> {
        let restored = content.bytes().and_then(Self::decode).filter(|state| state.is_related(self));
        if let Some(restored) = &restored {
            // Clients get a state without its idle resets and notes, so a join with it would drop those.
            let own = self.entries.clone();
            self.join(restored);
            self.entries.extend(own);
            self.entries.sort();
            self.entries.dedup();
        }
        self.apply(&Update { kind: self.kind().unwrap_or(Kind::Set), changes: Vec::from([Change::Clear]) }, attempt)?;
        self.record_expiry(attempt, None, Expiry::unset(TtlClock::of(self).next(attempt.clock)), &[]);
        let (Some(restored), version::Content::Value { hash, .. }) = (restored, content) else { return Ok(()) };
        // Reads also join the restored state, which must not cover the remaining entries.
        let cleared = self.begin(attempt);
        self.entries.iter_mut().for_each(|entry| entry.dot = cleared);
        let id = *hash as u64;
        let birth = self.seen.keys().rfind(|writer| writer.id == id).map_or(1, |writer| writer.birth.wrapping_add(1));
        let dot = Dot { writer: Writer { id, birth }, seq: 1 };
        self.seen.insert(dot.writer, dot.seq);
        self.entries.extend(restored.fields().map(|(field, content)| {
            let item = match content {
                Content::Member => Item::Member,
                Content::Number(total) if field.kind == Kind::Counter => Item::Share { since: dot.seq, total },
                Content::Number(total) => Item::Register { clock: 0, value: total.to_string().into() },
                Content::Json(value) => Item::Register { clock: 0, value },
            };
            Entry { field: field.clone(), dot, item }
        }));
        self.entries.sort();
        self.entries.dedup();
        Ok(())
    }
}
