//! Encodes and parses a session token, the text form of the key versions that a session has seen. The keys' vector
//! clocks mostly share a few actors (writer IDs), so the token lists each actor once and refers to it by index.
//!
//! Format, as base64url, integers little-endian: `version u8 = 1 | forgotten u8 | cluster u64 | n | n × actor u64 |
//! keys`, each key as `id u48 | seconds since 2024 of the newest version | c | c × clock u64 | m | m × { index of the
//! actor, counter }`, then the first half of an xxh3-64 over all preceding bytes. Integers without a size are varints
//! (7 bits per byte, lowest first). `c` is stored doubled, plus one if the key's history is only partly remembered.
//!
//! The keys' [`Evidence`] (which nodes stored their versions) is packed into extra entries of the actor list, which
//! count toward `n`: four bits per key, in key order, lowest bits first. Each key's fifth bit follows in further
//! entries, without trailing zeros. No key refers to these entries, so an older client accepts the token and drops them
//! when it writes the next one. Evidence therefore never outlives a change that such a client makes.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::{Buf, BufMut};
use dynamo::{
    operation::value_hash,
    version::{Actor, CausalContext},
};

use super::{
    evidence::Evidence,
    seen::{Seen, SeenKey, ShortId},
};
use crate::Error;

const FORMAT: u8 = 1;
const CHECKSUM_BYTES: usize = 4;
const WORD_BITS: usize = u64::BITS as usize;
const EVIDENCE_MASK: u64 = (1 << Evidence::BITS) - 1;
const EVIDENCE_PER_WORD: usize = WORD_BITS / Evidence::BITS;

/// The beginning of 2024 in seconds since 1970.
const EPOCH_S: u64 = 1_704_067_200;

/// The maximum length of a token that is parsed.
const TEXT_MAX: usize = 256 * 1024;

pub(super) fn to_text(seen: &Seen) -> String {
    if *seen == Seen::default() {
        return String::new();
    }
    let mut numbers = BTreeMap::<u64, u64>::new();
    numbers.extend(seen.keys.values().flat_map(|key| key.context.iter()).map(|(actor, _)| (actor.0, 0)));
    let mut bytes = vec![FORMAT, u8::from(seen.has_forgotten)];
    bytes.put_u64_le(seen.cluster);
    let low_words = seen.keys.len().div_ceil(EVIDENCE_PER_WORD);
    let mut words = vec![0_u64; low_words];
    for (at, key) in seen.keys.values().enumerate() {
        let bits = key.evidence.to_bits();
        words[at / EVIDENCE_PER_WORD] |= (bits & EVIDENCE_MASK) << (at % EVIDENCE_PER_WORD * Evidence::BITS);
        if bits > EVIDENCE_MASK {
            words.resize(low_words + at / WORD_BITS + 1, 0);
            words[low_words + at / WORD_BITS] |= 1 << (at % WORD_BITS);
        }
    }
    put_number(&mut bytes, (numbers.len() + words.len()) as u64);
    for (at, (actor, number)) in (0..).zip(&mut numbers) {
        *number = at;
        bytes.put_u64_le(*actor);
    }
    words.iter().for_each(|word| bytes.put_u64_le(*word));
    for (ShortId(id), SeenKey { context, clocks, newest_s, is_partial, evidence: _ }) in &seen.keys {
        bytes.put_uint_le(*id, 6);
        put_number(&mut bytes, newest_s.saturating_sub(EPOCH_S));
        put_number(&mut bytes, clocks.len() as u64 * 2 + u64::from(*is_partial));
        clocks.iter().for_each(|clock| bytes.put_u64_le(*clock));
        put_number(&mut bytes, context.len() as u64);
        for (actor, counter) in context.iter() {
            put_number(&mut bytes, numbers[&actor.0]);
            put_number(&mut bytes, counter);
        }
    }
    bytes.extend(checksum(&bytes));
    URL_SAFE_NO_PAD.encode(&bytes)
}

pub(super) fn parse(text: &str) -> Result<Seen, Error> {
    let text = text.trim().trim_end_matches('=');
    if text.is_empty() {
        return Ok(Seen::default());
    }
    let wrong = || Error::invalid("session: the token is invalid or truncated; start a new session");
    let bytes = Some(text).filter(|text| text.len() <= TEXT_MAX).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
    let bytes = bytes.ok_or_else(wrong)?;
    let (content, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or_else(wrong)?;
    if checksum(content) != *sum {
        return Err(wrong());
    }
    read(content).ok_or_else(wrong)
}

fn read(mut bytes: &[u8]) -> Option<Seen> {
    let bytes = &mut bytes;
    let (format, has_forgotten, cluster) =
        (bytes.try_get_u8().ok()?, bytes.try_get_u8().ok()? > 0, bytes.try_get_u64_le().ok()?);
    if format != FORMAT {
        return None;
    }
    let count = usize::try_from(number(bytes)?).ok().filter(|count| *count <= bytes.len() / 8)?;
    let actors: Vec<u64> = (0..count).map(|_| bytes.get_u64_le()).collect();
    let (mut keys, mut actors_used) = (BTreeMap::<ShortId, SeenKey>::new(), 0_usize);
    while bytes.has_remaining() {
        let id = ShortId(bytes.try_get_uint_le(6).ok()?);
        let newest_s = EPOCH_S.checked_add(number(bytes)?)?;
        let flagged = number(bytes)?;
        let clocks = (0..flagged / 2).map(|_| bytes.try_get_u64_le().ok()).collect::<Option<_>>()?;
        let count = number(bytes)?;
        let entry = |_| {
            let at = usize::try_from(number(bytes)?).ok()?;
            let actor = Actor(*actors.get(at)?);
            actors_used = actors_used.max(at + 1);
            Some((actor, number(bytes)?))
        };
        let context = CausalContext::from_entries((0..count).map(entry).collect::<Option<Vec<_>>>()?)?;
        keys.insert(id, SeenKey { context, clocks, newest_s, is_partial: flagged % 2 == 1, ..SeenKey::default() });
    }
    let word = |at: usize| actors.get(actors_used + at).copied().unwrap_or(0);
    let low_words = keys.len().div_ceil(EVIDENCE_PER_WORD);
    for (at, key) in keys.values_mut().enumerate() {
        let low = word(at / EVIDENCE_PER_WORD) >> (at % EVIDENCE_PER_WORD * Evidence::BITS);
        let high = word(low_words + at / WORD_BITS) >> (at % WORD_BITS);
        key.evidence = Evidence::from_bits((low & EVIDENCE_MASK) | (high << Evidence::BITS));
    }
    Some(Seen::new(cluster, has_forgotten, keys))
}

fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0_u64;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    (value_hash(bytes) as u32).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::{Actor, CausalContext, Evidence, Seen, SeenKey, ShortId, parse, to_text};

    /// An id, the clocks of writes, and a context.
    type Key = (u64, Vec<u64>, Vec<(u64, u64)>);

    fn seen(keys: &[Key]) -> Seen {
        let key = |(id, clocks, entries): &Key| {
            let dots = entries.iter().map(|(actor, seq)| dynamo::version::Dot { actor: Actor(*actor), seq: *seq });
            (
                ShortId(*id),
                SeenKey {
                    context: dots.collect::<CausalContext>(),
                    clocks: clocks.clone(),
                    newest_s: super::EPOCH_S + id % 100_000_000,
                    is_partial: id % 2 == 1,
                    evidence: Evidence::from_bits(id / 2),
                },
            )
        };
        Seen::new(7, keys.len() % 2 == 1, keys.iter().map(key).collect())
    }

    #[test]
    fn a_session_that_has_seen_one_key_is_a_short_text() {
        let text = to_text(&seen(&[(0xffff_ffff_fffd, vec![], vec![(u64::MAX, 1_000)])]));
        assert!(text.len() <= 64, "{text}");
        assert_eq!(to_text(&Seen::default()), "");
        assert_eq!(parse(" \n").unwrap(), Seen::default());
    }

    #[test]
    fn a_session_that_may_read_more_fits_into_a_cookie() {
        let keys: Vec<_> = (0..122).map(|id| (id << 40, vec![], vec![(id % 12 + (1 << 60), 1_000_000)])).collect();
        assert!(to_text(&seen(&keys)).len() < 3_000);
    }

    /// Release c68df649 reads the same fields, and interprets the evidence as an actor that no key uses.
    #[test]
    fn evidence_is_an_extra_actor_that_older_tokens_lack() {
        let token = |actors: &[u64]| {
            let mut bytes = [&[1_u8, 1][..], &7_u64.to_le_bytes(), &[actors.len() as u8]].concat();
            bytes.extend(actors.iter().flat_map(|actor| actor.to_le_bytes()));
            bytes.extend([20_u8, 0, 0, 0, 0, 0, 20, 0, 1, 0, 5]);
            bytes.extend(super::checksum(&bytes));
            base64::Engine::encode(&super::URL_SAFE_NO_PAD, bytes)
        };
        let mut seen = seen(&[(20, vec![], vec![(9, 5)])]);
        assert_eq!(to_text(&seen), token(&[9, 10]));
        seen.keys.values_mut().for_each(|key| key.evidence = Evidence::default());
        assert_eq!(parse(&token(&[9])).unwrap(), seen);
    }

    #[test]
    fn other_text_is_refused() {
        let text = to_text(&seen(&[(5, vec![9], vec![(1, 2), (3, 4)])]));
        for wrong in ["AA", "no token", "🦀", &text[1..], &text[..text.len() - 1], &"A".repeat(300_000)] {
            assert_eq!(parse(wrong).unwrap_err().code(), "invalid_request", "{wrong:.50}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) })]

        #[test]
        fn a_session_survives_its_text(
            keys in vec((0..1_u64 << 48, vec(any::<u64>(), 0..3), vec((any::<u64>(), 1..u64::MAX), 0..5)), 0..80),
        ) {
            let seen = seen(&keys);
            prop_assert_eq!(&parse(&to_text(&seen)).unwrap(), &seen);
            prop_assert_eq!(&parse(&format!("{}==", to_text(&seen))).unwrap(), &seen);
        }

        /// With a valid checksum, any content is either parsed or rejected.
        #[test]
        fn any_content_is_read_or_refused(content in vec(any::<u8>(), 0..100)) {
            let _ = super::read(&content);
            let _ = super::read(&[&[1, 0, 0, 0, 0, 0, 0, 0, 0, 0][..], &content].concat());
        }
    }
}
