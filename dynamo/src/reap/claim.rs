//! The claim of a cache or a session store on its bucket, which says which keys the cache may clear and nodes may evict
//! (`docs/design/caches.md`).
//!
//! A claim is the value of an ordinary key, so it needs no cluster version and no permission but `write`.
//!
//! ```text
//! "sessions\n"
//! "cache\n", { format u8, length u32, prefix }, oldest first
//! ```

use alloc::vec::Vec;

use crate::codec::{Codec, structure, variants};

/// The key that holds a bucket's claim.
pub const CLAIM_KEY: &[u8] = b".quorate-claim";

const SESSIONS: &[u8] = b"sessions\n";
const CACHE: &[u8] = b"cache\n";

/// With prefixes of the maximum key length, this many fit into a value. Applications may use a new prefix for every
/// release, so the oldest is then forgotten, and its entries are spared.
const KEYSPACES_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The bucket holds sessions, so nothing in it is a cache entry.
    Sessions,
    /// The bucket holds the entries of these caches. An operator's claim lists none until a cache adds itself.
    Cache(Vec<Keyspace>),
}

/// The keys and values that one cache writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyspace {
    pub format: EntryFormat,
    pub prefix: Vec<u8>,
}

/// How a cache adapter encodes values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryFormat {
    /// `!` and a pickle, or a decimal integer.
    Pickle,
    /// `!` and the output of another serializer, or a decimal integer.
    Serialized,
    /// Keyv's text, which can be anything.
    Text,
}

structure!(Keyspace { format, prefix });
variants!(EntryFormat { 0 Pickle, 1 Serialized, 2 Text });

impl Claim {
    /// Merges the concurrent values of [`CLAIM_KEY`]. Sessions win, and what cannot be decoded is left out.
    pub fn decode<'v>(values: impl IntoIterator<Item = &'v [u8]>) -> Self {
        let mut claim = Self::Cache(Vec::new());
        for value in values {
            if value == SESSIONS {
                return Self::Sessions;
            }
            let mut rest = value.strip_prefix(CACHE).unwrap_or_default();
            while let Ok(keyspace) = Keyspace::read(&mut rest) {
                claim.add(keyspace);
            }
        }
        claim
    }

    pub fn encode(&self) -> Vec<u8> {
        let Self::Cache(keyspaces) = self else { return SESSIONS.to_vec() };
        let mut bytes = CACHE.to_vec();
        keyspaces.iter().for_each(|keyspace| keyspace.write(&mut bytes));
        bytes
    }

    /// Adds a cache to the claim of other caches.
    pub fn add(&mut self, keyspace: Keyspace) {
        if let Self::Cache(keyspaces) = self
            && !keyspaces.contains(&keyspace)
        {
            if keyspaces.len() == KEYSPACES_MAX {
                keyspaces.remove(0);
            }
            keyspaces.push(keyspace);
        }
    }

    /// Whether nodes may evict a value. Caches of release 0.4.0 add no keyspace, but must not fill the bucket.
    pub fn may_evict(&self, key: &[u8], value: &[u8], expires: bool) -> bool {
        let Self::Cache(keyspaces) = self else { return false };
        let is_claimed = keyspaces.is_empty() || keyspaces.iter().any(|it| it.holds(key, value, expires));
        key != CLAIM_KEY && (is_claimed || is_entry_of_any_cache(key, value))
    }
}

impl Keyspace {
    /// Whether a value is one of this cache's entries. Without a prefix, an integer that never expires is taken for an
    /// application's counter, so such a cache gives all of its own a TTL.
    pub fn holds(&self, key: &[u8], value: &[u8], expires: bool) -> bool {
        let is_counter = || (expires || !self.prefix.is_empty()) && is_integer(value);
        key.starts_with(&self.prefix)
            && match self.format {
                EntryFormat::Pickle => is_pickle(value) || is_counter(),
                EntryFormat::Serialized => value.starts_with(b"!") || is_counter(),
                EntryFormat::Text => true,
            }
    }

    /// Whether a value in an unclaimed bucket was evidently written by this cache or another.
    pub fn may_adopt(&self, key: &[u8], value: &[u8]) -> bool {
        let is_evident = match self.format {
            EntryFormat::Pickle | EntryFormat::Serialized => !self.prefix.is_empty(),
            EntryFormat::Text => is_keyv_json(value),
        };
        is_evident && self.holds(key, value, false) || is_entry_of_any_cache(key, value)
    }
}

/// Recognizes the default formats. Keyv 5 repeats its namespace, as in `prices/prices:tea`.
fn is_entry_of_any_cache(key: &[u8], value: &[u8]) -> bool {
    let repeats_namespace = || {
        let Some(slash) = key.iter().position(|byte| *byte == b'/') else { return false };
        key[slash + 1..].strip_prefix(&key[..slash]).is_some_and(|rest| rest.starts_with(b":"))
    };
    is_pickle(value) || is_keyv_json(value) && repeats_namespace()
}

/// A pickle starts with its protocol, and ends with a period. A Flask session goes on after that.
fn is_pickle(value: &[u8]) -> bool {
    matches!(value, [b'!', 0x80, 2..=9, .., b'.'])
}

/// The value of a hashed key starts with a line that holds the key.
fn is_keyv_json(value: &[u8]) -> bool {
    let json = if value.starts_with(b"\"") { value.splitn(2, |byte| *byte == b'\n').nth(1) } else { Some(value) };
    json.is_some_and(|json| json.starts_with(b"{\"value\":") || json.starts_with(b"{\"expires\":"))
}

fn is_integer(value: &[u8]) -> bool {
    core::str::from_utf8(value).is_ok_and(|text| text.parse::<i64>().is_ok())
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec, vec::Vec};

    use super::{CLAIM_KEY, Claim, EntryFormat, KEYSPACES_MAX, Keyspace};

    const PICKLE: &[u8] = b"!\x80\x05N.";

    fn keyspace(format: EntryFormat, prefix: &str) -> Keyspace {
        Keyspace { format, prefix: prefix.into() }
    }

    #[test]
    fn concurrent_claims_merge_and_sessions_win() {
        let (pages, prices) = (keyspace(EntryFormat::Pickle, ":"), keyspace(EntryFormat::Text, "prices/"));
        let [one, other] = [&pages, &prices].map(|it| Claim::Cache(vec![it.clone()]).encode());
        assert_eq!(Claim::decode([&one[..], b"junk", &other, &one]), Claim::Cache(vec![pages, prices]));
        assert_eq!(Claim::decode([&one[..], &Claim::Sessions.encode()]), Claim::Sessions);
    }

    #[test]
    fn a_cache_without_a_prefix_holds_neither_sessions_nor_lasting_counters() {
        let cache = keyspace(EntryFormat::Pickle, "");
        assert!(cache.holds(b"page", PICKLE, false) && cache.holds(b"hits", b"-7", true));
        for value in [&b"7"[..], b"paid", b"!important.", b"", b"!\x80\x05N.generation=1"] {
            assert!(!cache.holds(b"key", value, false) && !cache.may_adopt(b"key", value), "{value:?}");
        }
    }

    #[test]
    fn nodes_evict_only_the_entries_of_caches() {
        let claim = Claim::Cache(vec![keyspace(EntryFormat::Text, "prices/")]);
        assert!(claim.may_evict(b"prices/tea", b"anything", false));
        assert!(claim.may_evict(b"page", PICKLE, false) && claim.may_evict(b"old/old:a", br#"{"value":1}"#, false));
        assert!(!claim.may_evict(b"sensor/1", br#"{"value":1}"#, true));
        assert!(!Claim::Sessions.may_evict(b"page", PICKLE, true));
        let by_operator = Claim::Cache(Vec::new());
        assert!(by_operator.may_evict(b"key", b"anything", false) && !by_operator.may_evict(CLAIM_KEY, b"", false));
    }

    #[test]
    fn past_the_limit_the_entries_of_the_oldest_keyspace_are_spared() {
        let mut claim = Claim::Cache(Vec::new());
        for number in 0..=KEYSPACES_MAX {
            claim.add(keyspace(EntryFormat::Text, &format!("{number}/")));
        }
        assert!(!claim.may_evict(b"0/key", b"", true) && claim.may_evict(b"1/key", b"", true));
    }
}
