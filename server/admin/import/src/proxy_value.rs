//! The format in which the Redis proxy (`quorate redis`) stores values. A string is stored unchanged, so that native
//! Quorate clients can share it.
//!
//! A hash is the header `ff "QRESP" 00 "h"`, followed by its fields and their values in field order, each prefixed with
//! a four-byte big-endian length. The rare string that begins with `ff 51` is escaped with the header
//! `ff "QRESP" 00 "s"`.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

const HASH: &[u8] = b"\xffQRESP\0h";
const ESCAPED_STRING: &[u8] = b"\xffQRESP\0s";

/// The prefix that is reserved for the current headers and future ones.
const RESERVED: &[u8] = b"\xffQ";

pub type Hash = BTreeMap<Bytes, Bytes>;

#[derive(Debug, PartialEq, Eq)]
pub enum ProxyValue {
    String(Bytes),
    Hash(Hash),
}

impl ProxyValue {
    /// Decodes a stored value. Anything that a native Quorate client has stored is a Redis string.
    pub fn decode(stored: Bytes) -> Self {
        if stored.starts_with(ESCAPED_STRING) {
            return Self::String(stored.slice(ESCAPED_STRING.len()..));
        }
        let hash = stored.starts_with(HASH).then(|| decode_pairs(stored.slice(HASH.len()..))).flatten();
        hash.map_or(Self::String(stored), Self::Hash)
    }

    pub fn encode_string(string: Bytes) -> Bytes {
        if string.starts_with(RESERVED) { [ESCAPED_STRING, &string].concat().into() } else { string }
    }

    pub fn encode_hash(hash: &Hash) -> Bytes {
        let mut stored = HASH.to_vec();
        for part in hash.iter().flat_map(|(field, value)| [field, value]) {
            stored.put_u32(part.len() as u32);
            stored.put_slice(part);
        }
        stored.into()
    }
}

fn decode_pairs(mut rest: Bytes) -> Option<Hash> {
    fn part(rest: &mut Bytes) -> Option<Bytes> {
        let length = rest.try_get_u32().ok()? as usize;
        (length <= rest.len()).then(|| rest.split_to(length))
    }
    let mut hash = Hash::new();
    while hash.is_empty() || !rest.is_empty() {
        hash.insert(part(&mut rest)?, part(&mut rest)?);
    }
    Some(hash)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{Hash, ProxyValue};

    #[test]
    fn the_format_is_stable_and_no_string_passes_for_a_hash() {
        let hash = Hash::from([("a".into(), Bytes::new())]);
        let stored = ProxyValue::encode_hash(&hash);
        assert_eq!(stored, &b"\xffQRESP\0h\0\0\0\x01a\0\0\0\0"[..]);
        assert_eq!(ProxyValue::decode(stored.clone()), ProxyValue::Hash(hash));
        assert_eq!(ProxyValue::decode(ProxyValue::encode_string(stored.clone())), ProxyValue::String(stored.clone()));
        for cut in (0..stored.len()).map(|length| stored.slice(..length)) {
            assert_eq!(ProxyValue::decode(cut.clone()), ProxyValue::String(cut));
        }
    }
}
