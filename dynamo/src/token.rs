//! Context tokens: the authenticated causal context (Dynamo's vector clock) of a read. A client sends the token back
//! with the put that replaces what it read.
//!
//! A token is valid for one key: it ends in a keyed BLAKE3 tag over the store key and its content. An actor's version
//! counter runs over all keys of a partition, so on another key the same context would cover writes that are still in
//! flight. So would a forged one. A token is not encrypted, but clients must treat it as opaque.
//!
//! Format, integers little-endian:
//! `version u8 = 1 | entries u16 | (actor u64, seq u64)… | spent u16 | hash u64… | tag 16`.
//!
//! The hashes are fingerprints of operations, by which retries are recognized. They may also carry the record's
//! protection against delayed attempts of retried writes ([`crate::version::guard`]). They then begin with
//! [`GUARD_MARK`], the *write fence* (a lower bound for new clocks) and a digest, and may end with [`PINS_MARK`] and
//! the *pins* (entries that identify retried writes). Older nodes treat all of these as fingerprints.

use alloc::{borrow::Cow, vec::Vec};
use core::fmt;

use bytes::{Buf, Bytes};

use crate::{
    bug::{self, Bug},
    ident::{OpId, StoreKey},
    operation::{Action, Basis, ErrorCode, Failure},
    version::{
        Actor, CausalContext, Object,
        guard::GuardSummary,
        put::{ReadContext, SEEN_ENTRIES_MAX},
    },
};

/// The context that clients send to require that a key has no value. Only strong buckets can enforce this condition. No
/// token begins with zero.
pub const ABSENT: [u8; 1] = [0];

/// Precedes the clock in [`expired_at`]. The lower kinds belong to [`crate::reserved`].
const EXPIRED: [u8; 2] = [0, 6];

/// Precedes the arguments of [`undelete`].
const UNDELETE: [u8; 2] = [0, 7];

/// Precedes the arguments of [`untouched`].
const UNTOUCHED: [u8; 2] = [0, 9];

/// Precedes a [`GuardSummary`].
const GUARD_MARK: u64 = u64::from_le_bytes(*b"guarded:");

/// The maximum number of pins in a token. HTTP responses have the token in two headers, and proxies often allow 4 KiB
/// for all headers.
pub(crate) const LISTED_PINS_MAX: usize = 32;

/// Precedes [`GuardSummary::unspent`], unless that is empty. By itself, it means that the pins did not fit.
const PINS_MARK: u64 = u64::from_le_bytes(*b"unspent:");

const FORMAT: u8 = 1;
const TAG_BYTES: usize = 16;
const STORE_KEY_BYTES: usize = 32;

/// The secret that authenticates tokens. All nodes of a cluster share it, so that any coordinator accepts the tokens of
/// another.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenKey(pub [u8; 32]);

/// Why a token is refused. A new `get` of the key returns a valid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    /// The tag does not match: the token belongs to another key or cluster, or is corrupt or forged.
    NotOurs,
    /// The tag matches but the format is unknown: the token comes from a node of another version.
    UnknownFormat,
    /// It has more than [`SEEN_ENTRIES_MAX`] entries.
    TooManyEntries,
}

impl Action {
    /// A put on a caller's basis, whose context may be [`ABSENT`].
    #[inline]
    pub fn put(value: Bytes, basis: Basis, ttl_ms: u64) -> Self {
        if of(&basis) == ABSENT {
            return Self::PutIfAbsent { value, hash: None, waiter: None, op_id: OpId::NONE, seen_clock: 0, ttl_ms };
        }
        Self::Put { value, hash: None, basis, op_id: OpId::NONE, seen_clock: 0, ttl_ms }
    }

    /// Removes the condition of [`untouched`], for a node that does not know it.
    pub fn ignore_touches(&mut self) {
        if let Self::Put { basis: Basis::Context(token), .. } | Self::Delete { basis: Basis::Context(token), .. } = self
        {
            *token = token.slice_ref(split_untouched(token).0);
        }
    }

    /// Whether its condition names no version, so that a late attempt can still succeed after a conflict.
    pub fn expects_no_version(&self) -> bool {
        let (Self::Put { basis, .. } | Self::Delete { basis, .. }) = self else { return self.is_conditional() };
        of(basis) == ABSENT
            || undelete_of(of(basis)).is_some()
            || covered(split_untouched(of(basis)).0).is_ok_and(|covered| covered.is_empty())
    }
}

/// The context of the reaper's deletes in strong buckets. Such a delete only strips a value that has expired at
/// `clock`, and conflicts with any other. With clock 0, it also outbids the promises of all owners, so that the key can
/// be reaped.
pub fn expired_at(clock: u64) -> Basis {
    Basis::Context([&EXPIRED[..], &clock.to_be_bytes()].concat().into())
}

/// The clock of [`expired_at`].
pub fn expiry_of(token: &[u8]) -> Option<u64> {
    token.strip_prefix(&EXPIRED)?.try_into().ok().map(u64::from_be_bytes)
}

/// Which of a key's values an [`undelete`] writes. Siblings return oldest first, and do not conflict with older ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undelete {
    Only,
    /// It replaces nothing, and is dated one tick after its original. That is how a resumed restore recognizes it.
    Earlier,
    Last,
    /// The value that the key still has, with another TTL. It conflicts unless that version is the key's only value.
    Current,
}

/// The context of a put that brings back a value first written at `clock`, outside strong buckets. It conflicts if a
/// read finds a value. Its version is dated just after the delete, so it loses to any later put that the read has
/// missed.
pub fn undelete(step: Undelete, clock: u64) -> Bytes {
    [&UNDELETE[..], &[step as u8], &clock.to_be_bytes()].concat().into()
}

/// The arguments of [`undelete`].
pub fn undelete_of(token: &[u8]) -> Option<(Undelete, u64)> {
    let (step, clock) = token.strip_prefix(&UNDELETE)?.split_first()?;
    let step = [Undelete::Only, Undelete::Earlier, Undelete::Last, Undelete::Current]
        .into_iter()
        .find(|it| *it as u8 == *step)?;
    Some((step, u64::from_be_bytes(clock.try_into().ok()?)))
}

/// The context of a write in a strong bucket that depends on the expiry that was read. A touch keeps the version, so the
/// write also conflicts if the value expires after the clock `expires`.
pub fn untouched(token: &[u8], expires: u64) -> Bytes {
    [&UNTOUCHED[..], &expires.to_be_bytes(), token].concat().into()
}

/// The arguments of [`untouched`]; any other token with 0.
pub fn split_untouched(token: &[u8]) -> (&[u8], u64) {
    let arguments = token.strip_prefix(&UNTOUCHED).and_then(<[u8]>::split_first_chunk);
    arguments.map_or((token, 0), |(expires, token)| (token, u64::from_be_bytes(*expires)))
}

/// The token of a basis; empty if it has none.
#[inline]
pub fn of(basis: &Basis) -> &[u8] {
    if let Basis::Context(token) = basis { token } else { &[] }
}

/// Makes the token for a context.
///
/// Entries beyond [`SEEN_ENTRIES_MAX`] are left out: a smaller context replaces less, and loses nothing.
pub fn seal(key: &TokenKey, store_key: &StoreKey, seen: &ReadContext) -> Bytes {
    seal_parts(key, store_key, &seen.context, seen.guard.as_ref(), seen.spent.len(), seen.spent.iter().copied())
}

/// Makes the token for [`Object::seen`] without copying the context first, because every read needs one.
pub fn seal_object(key: &TokenKey, store_key: &StoreKey, object: &Object) -> Bytes {
    if object.context.len() > SEEN_ENTRIES_MAX {
        return seal(key, store_key, &object.seen());
    }
    seal_parts(
        key,
        store_key,
        &object.context,
        object.guard_summary().as_ref(),
        object.versions.len(),
        object.fingerprints(),
    )
}

/// `spent` has at most `spent_max` items, and nearly always exactly as many.
fn seal_parts(
    key: &TokenKey,
    store_key: &StoreKey,
    context: &CausalContext,
    guard: Option<&GuardSummary>,
    spent_max: usize,
    spent: impl Iterator<Item = u64>,
) -> Bytes {
    let entries = context.len().min(SEEN_ENTRIES_MAX);
    let head = guard.map(|guard| [GUARD_MARK, guard.fence, guard.digest]);
    let tail = guard.map_or_else(Vec::new, |guard| match guard.unspent.as_deref() {
        Some([]) => Vec::new(),
        Some(pins) if pins.len() <= LISTED_PINS_MAX => [&[PINS_MARK], pins.as_flattened()].concat(),
        _ => [PINS_MARK].into(),
    });
    let spent_max = (spent_max + head.map_or(0, |words| words.len()) + tail.len()).min(SEEN_ENTRIES_MAX);
    // The store key comes first while the tag is computed, so that one contiguous slice is hashed.
    let mut bytes = Vec::with_capacity(STORE_KEY_BYTES + 5 + 16 * entries + 8 * spent_max + TAG_BYTES);
    bytes.extend_from_slice(&store_key.0);
    bytes.push(FORMAT);
    bytes.extend_from_slice(&(entries as u16).to_le_bytes());
    for (actor, seq) in context.iter().take(entries) {
        bytes.extend_from_slice(&actor.0.to_le_bytes());
        bytes.extend_from_slice(&seq.to_le_bytes());
    }
    let count_at = bytes.len();
    bytes.extend_from_slice(&[0; 2]);
    let mut count = 0_u16;
    for hash in head.into_iter().flatten().chain(spent).take(spent_max - tail.len()).chain(tail) {
        bytes.extend_from_slice(&hash.to_le_bytes());
        count += 1;
    }
    bytes[count_at..count_at + 2].copy_from_slice(&count.to_le_bytes());
    let tag = tag(key, &bytes);
    bytes.extend_from_slice(&tag);
    let mut sealed = Bytes::from(bytes);
    sealed.advance(STORE_KEY_BYTES);
    sealed
}

/// Zeroes the tag, so that a token still says what it covers but no write accepts it. The reply to a write that left
/// siblings carries one in place of a context, for sessions. It has its own field in the schema, and never reaches an
/// application.
pub fn unseal(token: &[u8]) -> Bytes {
    [&token[..token.len().saturating_sub(TAG_BYTES)], &[0; TAG_BYTES][..]].concat().into()
}

/// Whether a token has a tag, valid or not.
pub fn is_sealed(token: &Bytes) -> bool {
    !token.ends_with(&[0; TAG_BYTES])
}

/// Verifies a token for this key and returns its context.
pub fn open(key: &TokenKey, store_key: &StoreKey, token: &[u8]) -> Result<ReadContext, TokenError> {
    let longest = 5 + 24 * SEEN_ENTRIES_MAX + TAG_BYTES;
    if token.len() > longest {
        return Err(TokenError::TooManyEntries);
    }
    let (content, found) = token.split_last_chunk::<TAG_BYTES>().ok_or(TokenError::NotOurs)?;
    let mut tagged = Vec::with_capacity(STORE_KEY_BYTES + content.len());
    tagged.extend_from_slice(&store_key.0);
    tagged.extend_from_slice(content);
    if !equal_in_constant_time(&tag(key, &tagged), found) && !bug::is_on(Bug::AcceptForeignContext) {
        return Err(TokenError::NotOurs);
    }
    parse(content)
}

/// What a token covers, for a client that compares answers and has no secret to verify the token.
pub fn covered(token: &[u8]) -> Result<CausalContext, TokenError> {
    unverified(token).map(|seen| seen.context)
}

pub(crate) fn unverified(token: &[u8]) -> Result<ReadContext, TokenError> {
    parse(token.split_last_chunk::<TAG_BYTES>().ok_or(TokenError::UnknownFormat)?.0)
}

fn parse(content: &[u8]) -> Result<ReadContext, TokenError> {
    let rest = content.strip_prefix(&[FORMAT]).ok_or(TokenError::UnknownFormat)?;
    let (entries, rest) = counted::<16>(rest)?;
    let (spent, rest) = counted::<8>(rest)?;
    if !rest.is_empty() {
        return Err(TokenError::UnknownFormat);
    }
    let entry = |bytes: &[u8; 16]| {
        let both = u128::from_le_bytes(*bytes);
        (Actor(both as u64), (both >> 64) as u64)
    };
    let context = CausalContext::from_entries(entries.iter().map(entry).collect()).ok_or(TokenError::UnknownFormat)?;
    let spent: Vec<u64> = spent.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect();
    Ok(match spent[..] {
        [GUARD_MARK, fence, digest, ref rest @ ..] => {
            let mut parts = rest.splitn(2, |hash| *hash == PINS_MARK);
            let spent = parts.next().unwrap_or_default().to_vec();
            let unspent = match parts.next() {
                Some([]) => None,
                pins => Some(pins.unwrap_or_default().as_chunks().0.into()),
            };
            ReadContext { context, spent, guard: Some(GuardSummary { fence, digest, unspent }) }
        }
        _ => ReadContext { context, spent, guard: None },
    })
}

/// Splits a count, and that many chunks, from the front of `bytes`.
fn counted<const SIZE: usize>(bytes: &[u8]) -> Result<(&[[u8; SIZE]], &[u8]), TokenError> {
    let (count, rest) = bytes.split_first_chunk::<2>().ok_or(TokenError::UnknownFormat)?;
    let count = usize::from(u16::from_le_bytes(*count));
    if count > SEEN_ENTRIES_MAX {
        return Err(TokenError::TooManyEntries);
    }
    let (chunks, rest) = rest.split_at_checked(count * SIZE).ok_or(TokenError::UnknownFormat)?;
    Ok((chunks.as_chunks::<SIZE>().0, rest))
}

fn tag(key: &TokenKey, bytes: &[u8]) -> [u8; TAG_BYTES] {
    let mut tag = [0; TAG_BYTES];
    tag.copy_from_slice(&blake3::keyed_hash(&key.0, bytes).as_bytes()[..TAG_BYTES]);
    tag
}

/// Compares in constant time, so that an attacker learns nothing from the duration.
fn equal_in_constant_time(left: &[u8; TAG_BYTES], right: &[u8; TAG_BYTES]) -> bool {
    u128::from_le_bytes(*left) ^ u128::from_le_bytes(*right) == 0
}

impl TokenError {
    pub fn failure(self) -> Failure {
        let message = match self {
            Self::NotOurs => {
                "the context does not belong to this key and cluster; nothing was written. Get the key again"
            }
            Self::UnknownFormat => {
                "the context has a format that this node does not support; nothing was written. Get the key again"
            }
            Self::TooManyEntries => "the context has too many entries; nothing was written. Get the key again",
        };
        Failure::new(ErrorCode::InvalidRequest, Cow::Borrowed(message))
    }
}

impl fmt::Debug for TokenKey {
    /// Never prints the secret.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("TokenKey(…)")
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use proptest::{collection::vec, prelude::*};

    use super::{LISTED_PINS_MAX, ReadContext, SEEN_ENTRIES_MAX, TAG_BYTES, TokenError, TokenKey, covered, open, seal};
    use crate::{
        ident::StoreKey,
        version::{Actor, CausalContext, Dot, guard::GuardSummary},
    };

    const KEY: TokenKey = TokenKey([7; 32]);

    fn store_key() -> StoreKey {
        StoreKey::of(b"b", b"k")
    }

    fn seen(entries: u64, spent: u64) -> ReadContext {
        let context: CausalContext = (1..=entries).map(|at| Dot { actor: Actor(at * 3), seq: at }).collect();
        ReadContext { context, spent: (0..spent).collect(), guard: None }
    }

    #[test]
    fn what_was_sealed_is_opened_for_its_key_alone() {
        for seen in [seen(0, 0), seen(1, 1), seen(2, 0), seen(256, 256)] {
            let token = seal(&KEY, &store_key(), &seen);
            assert_eq!(covered(&token).as_ref(), Ok(&seen.context));
            assert_eq!(open(&KEY, &store_key(), &token), Ok(seen));
            assert_eq!(open(&KEY, &StoreKey::of(b"b", b"l"), &token), Err(TokenError::NotOurs));
            assert_eq!(open(&TokenKey([8; 32]), &store_key(), &token), Err(TokenError::NotOurs));
        }
    }

    #[test]
    fn a_longer_context_is_cut_and_a_longer_token_refused() {
        let token = seal(&KEY, &store_key(), &seen(300, 300));
        let opened = open(&KEY, &store_key(), &token).unwrap();
        assert_eq!((opened.context.len(), opened.spent.len()), (SEEN_ENTRIES_MAX, SEEN_ENTRIES_MAX));
        assert_eq!(open(&KEY, &store_key(), &[0; 10_000]), Err(TokenError::TooManyEntries));
        // Even with a valid tag, as if a node had made it.
        let mut content = std::vec![1, 0x01, 0x01];
        content.extend_from_slice(&[1; 257 * 16]);
        content.extend_from_slice(&[0, 0]);
        let tag = super::tag(&KEY, &[&store_key().0[..], &content].concat());
        content.extend_from_slice(&tag);
        assert_eq!(open(&KEY, &store_key(), &content), Err(TokenError::TooManyEntries));
    }

    #[test]
    fn a_full_token_gives_up_fingerprints_for_its_pins() {
        let full = SEEN_ENTRIES_MAX as u64;
        for (count, is_listed) in [(LISTED_PINS_MAX as u64, true), (LISTED_PINS_MAX as u64 + 1, false)] {
            let mut guard = GuardSummary { fence: 99, digest: 7, unspent: None };
            guard.unspent = Some((1..=count).map(|at| [1_000 + at, at]).collect());
            let token = seal(&KEY, &store_key(), &ReadContext { guard: Some(guard.clone()), ..seen(full, full) });
            assert_eq!(token.len(), 5 + 24 * SEEN_ENTRIES_MAX + TAG_BYTES);
            // The two marks, the write fence and the digest take four words.
            let words = if is_listed { 4 + 2 * count } else { 4 };
            guard.unspent = guard.unspent.filter(|_| is_listed);
            let expected = ReadContext { guard: Some(guard), ..seen(full, full - words) };
            assert_eq!(seal(&KEY, &store_key(), &expected), token);
            assert_eq!(open(&KEY, &store_key(), &token), Ok(expected));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(500) })]

        #[test]
        fn a_damaged_or_made_up_token_is_refused(
            at in any::<prop::sample::Index>(), bit in 0..8u8, made_up in vec(any::<u8>(), 0..80),
        ) {
            let mut token: Vec<u8> = seal(&KEY, &store_key(), &seen(2, 1)).to_vec();
            let at = at.index(token.len());
            prop_assert!(open(&KEY, &store_key(), &token[..at]).is_err());
            token[at] ^= 1 << bit;
            prop_assert_eq!(open(&KEY, &store_key(), &token), Err(TokenError::NotOurs));
            prop_assert!(open(&KEY, &store_key(), &made_up).is_err());
        }

        /// Content with a valid tag is still parsed defensively.
        #[test]
        fn any_content_under_the_right_tag_is_parsed_or_refused(content in vec(any::<u8>(), 0..120)) {
            let tagged = [&store_key().0[..], &content].concat();
            let mut token = content;
            token.extend_from_slice(&super::tag(&KEY, &tagged));
            prop_assert!(token.len() >= TAG_BYTES);
            if let Ok(seen) = open(&KEY, &store_key(), &token) {
                prop_assert_eq!(seal(&KEY, &store_key(), &seen), token);
            }
        }
    }
}
