//! Cluster settings: a small key-value table that every node stores and passes on. It holds state that does not fit
//! into the frozen formats of layouts, gossip and contexts.
//!
//! Merging is commutative, associative and idempotent. For each entry, the last writer wins. The cluster version merges
//! by maximum, so that no clock can lower it. Values are opaque here, so a node keeps and passes on entries that it
//! does not know.
//!
//! ```text
//! format u8 = 1 | version u16 | count u32, { name text, clock u64, node u128, length u32, value }, ascending by name
//! ```

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use bytes::Bytes;

use crate::{
    codec::{Codec, Malformed, converted, write_all},
    hlc,
    ident::NodeId,
    staging::Timestamp,
    upgrade::ClusterVersion,
};

/// The format, as the first byte. New state goes into new entries, never into a new format.
const FORMAT: u8 = 1;

/// The beginning of the names of the entries that define secondary indexes.
pub(crate) const INDEX_SETTINGS: &str = "index.";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    version: ClusterVersion,
    entries: BTreeMap<String, Entry>,
}

/// Ordered by the timestamp; the value breaks a tie, so that merging stays commutative for any input.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    timestamp: Timestamp,
    value: Vec<u8>,
}

converted!(Entry as (Timestamp, Bytes), |it| (it.timestamp, it.value.clone().into()), |(timestamp, value)| {
    Some(Self { timestamp, value: value.into() })
});

/// An error in decoding a table of settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsDecodeError {
    /// The first byte names a format that this program does not know.
    #[error("they have format {0}, but this version supports {FORMAT}")]
    Format(u8),
    #[error("they are damaged")]
    Damaged,
}

impl Settings {
    pub fn version(&self) -> ClusterVersion {
        self.version
    }

    /// Raises the cluster version, unless it is higher already.
    pub fn raise(&mut self, version: ClusterVersion) {
        self.version = self.version.max(version);
    }

    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.entries.get(name).map(|entry| &*entry.value)
    }

    pub(crate) fn timestamp(&self, name: &str) -> Option<Timestamp> {
        self.entries.get(name).map(|entry| entry.timestamp)
    }

    /// Copies an entry with its timestamp, so that copies merge in the same order as their originals.
    pub(crate) fn copy(&mut self, from: &str, to: &str) {
        if let Some(entry) = self.entries.get(from).max(self.entries.get(to)).cloned() {
            self.entries.insert(to.into(), entry);
        }
    }

    /// The entries whose names begin with `prefix`, with the prefix removed.
    pub fn under(&self, prefix: &str) -> impl Iterator<Item = (&str, &[u8])> {
        self.entries.iter().filter_map(move |(name, entry)| Some((name.strip_prefix(prefix)?, &*entry.value)))
    }

    /// Writes an entry. It supersedes the current one, even if that was written with a clock that was ahead.
    pub fn set(&mut self, name: &str, value: &[u8], wall_ms: u64, node: NodeId) {
        let above = self.entries.get(name).map_or(0, |entry| entry.timestamp.clock.saturating_add(1));
        let timestamp = Timestamp { clock: hlc::clock_of(wall_ms).max(above), node };
        self.entries.insert(name.into(), Entry { timestamp, value: value.to_vec() });
    }

    /// Writes an entry whose writers agree on a version. The highest one wins.
    pub fn set_versioned(&mut self, name: &str, value: Vec<u8>, version: u64) {
        let entry = Entry { timestamp: Timestamp { clock: version, node: NodeId(0) }, value };
        if self.entries.get(name).is_none_or(|known| *known < entry) {
            self.entries.insert(name.into(), entry);
        }
    }

    /// The entries that apply in all regions: those of reaping, locks and indexes.
    #[must_use]
    pub fn shared(&self) -> Self {
        let is_shared = |name: &str| ["reap.", "lock.", INDEX_SETTINGS].iter().any(|prefix| name.starts_with(prefix));
        let entries = self.entries.iter().filter(|(name, _)| is_shared(name));
        Self { entries: entries.map(|(name, entry)| (name.clone(), entry.clone())).collect(), ..Self::default() }
    }

    /// Merges the table of another node.
    pub fn join(&mut self, other: &Self) {
        self.raise(other.version);
        for (name, theirs) in &other.entries {
            match self.entries.get(name) {
                Some(ours) if ours >= theirs => {}
                Some(_) | None => drop(self.entries.insert(name.clone(), theirs.clone())),
            }
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        let bytes = &mut encoded;
        write_all!(bytes, FORMAT, self.version.0, self.entries);
        encoded
    }

    /// Decodes a table. Any input gives a table or an error, never a panic.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, SettingsDecodeError> {
        match u8::read(&mut bytes)? {
            FORMAT => {}
            format => return Err(SettingsDecodeError::Format(format)),
        }
        let (version, entries) = Codec::decode(bytes)?;
        let settings = Self { version: ClusterVersion(version), entries };
        let is_sound = settings.version >= ClusterVersion::UNSET;
        if is_sound { Ok(settings) } else { Err(SettingsDecodeError::Damaged) }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self { version: ClusterVersion::UNSET, entries: BTreeMap::new() }
    }
}

impl From<Malformed> for SettingsDecodeError {
    fn from(_: Malformed) -> Self {
        Self::Damaged
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::{Settings, SettingsDecodeError};
    use crate::{ident::NodeId, random::Random, upgrade::ClusterVersion};

    fn table(random: &mut Random) -> Settings {
        let mut settings = Settings::default();
        settings.raise(ClusterVersion(random.below(5) as u16));
        for _ in 0..random.below(4) {
            let (name, length) = (*random.choose(&["a", "b", "c"]), random.index(3));
            settings.set(name, &random.bytes(length), random.below(2), NodeId(random.below(2).into()));
        }
        settings
    }

    fn joined(one: &Settings, other: &Settings) -> Settings {
        let mut both = one.clone();
        both.join(other);
        both
    }

    #[test]
    fn merging_is_commutative_associative_and_idempotent() {
        let mut random = Random::new(1);
        for _ in 0..2_000 {
            let [a, b, c] = [(); 3].map(|()| table(&mut random));
            assert_eq!(joined(&a, &b), joined(&b, &a));
            assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
            assert_eq!(joined(&a, &a), a);
            assert_eq!(Settings::decode(&a.encode()), Ok(a));
        }
    }

    #[test]
    fn a_write_replaces_one_from_a_clock_that_was_ahead() {
        let mut ahead = Settings::default();
        ahead.set("name", b"first", 2_000_000_000_000, NodeId(9));
        let mut later = ahead.clone();
        later.set("name", b"second", 1_000_000_000_000, NodeId(1));
        assert_eq!(joined(&ahead, &later).get("name"), Some(&b"second"[..]));
    }

    #[test]
    fn the_format_is_frozen_and_damage_is_refused() {
        let entry = |name: u8| [&[0, 0, 0, 1, name][..], &[7; 8], &[9; 16], &[0, 0, 0, 2], b"on"].concat();
        let with = |first, second| [&[1, 0, 3, 0, 0, 0, 2][..], &entry(first), &entry(second)].concat();
        let bytes: Vec<u8> = with(b'a', b'b');
        let settings = Settings::decode(&bytes).unwrap();
        assert_eq!((settings.version(), settings.get("b")), (ClusterVersion(3), Some(&b"on"[..])));
        assert_eq!(settings.encode(), bytes);
        let damaged = [with(b'b', b'a'), with(b'a', b'a'), [&bytes[..], &[0]].concat(), [1, 0, 0, 0, 0, 0, 0].to_vec()];
        for bytes in damaged.into_iter().chain((0..bytes.len()).map(|length| bytes[..length].to_vec())) {
            assert_eq!(Settings::decode(&bytes), Err(SettingsDecodeError::Damaged), "{bytes:?}");
        }
        assert_eq!(Settings::decode(&[2]), Err(SettingsDecodeError::Format(2)));
    }
}
