//! The result types of reads and writes: the values found, their causal context, and which nodes responded.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dynamo::{
    hlc,
    operation::{Outcome, Receipt, Reply, Sibling},
};

use crate::{Context, Error, error::Origin};

/// The live values of a key. Concurrent versions with identical bytes count as one value.
///
/// Values share the buffer of the reply they arrived in, which can be up to 4 MiB. Copy a small value if you keep it
/// for a long time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    siblings: Vec<Sibling>,
    context: Context,
    receipt: Receipt,
    /// The bucket and key, for decoding errors; `None` in answers to language bindings.
    origin: Option<Origin>,
}

/// The result of reading a key that has no live value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Absent {
    /// The context covering any tombstones that the read saw. A put with this context replaces exactly those.
    pub context: Context,
    /// The receipt, which lists the nodes that responded.
    pub receipt: Receipt,
}

/// The result of a read, including its context even if the key has no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The key has at least one live value.
    Found(Found),
    /// The key has no live value.
    Absent(Absent),
}

/// The result of a put or a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The context after this write, or `None` if the key has siblings. In that case, read the key before writing
    /// again.
    pub context: Option<Context>,
    /// The number of live versions of the key after this write.
    pub siblings: u16,
    /// The write's hybrid logical clock timestamp. The upper 48 bits are milliseconds since the Unix epoch.
    pub clock: u64,
    /// The receipt, which lists the nodes on which the write is durable.
    pub receipt: Receipt,
}

impl Found {
    pub(crate) fn new(siblings: Vec<Sibling>, context: Context, receipt: Receipt) -> Self {
        Self { siblings, context, receipt, origin: None }
    }

    pub(crate) fn with_origin(self, origin: impl Into<Option<Origin>>) -> Self {
        Self { origin: origin.into(), ..self }
    }

    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.origin.as_ref()
    }

    /// Returns the value, or [`Error::Siblings`] if there are concurrent values.
    pub fn value(&self) -> Result<&Bytes, Error> {
        match &self.siblings[..] {
            [only] => Ok(&only.value),
            several => Err(Error::siblings(several.len())),
        }
    }

    /// Like [`Found::value`], but returns an owned value.
    pub fn into_value(mut self) -> Result<Bytes, Error> {
        match self.siblings.len() {
            1 => Ok(self.siblings.swap_remove(0).value),
            several => Err(Error::siblings(several)),
        }
    }

    /// All concurrent values, oldest first. There is always at least one.
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// The latest expiry time among the values, according to the nodes' clocks. `None` if any value has no TTL.
    pub fn expires_at(&self) -> Option<SystemTime> {
        let expires = last_expiry(&self.siblings);
        (expires > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_millis(hlc::wall_ms_of(expires)))
    }

    /// Copies the expiry times of its values from a later read.
    pub(crate) fn extend_like(&mut self, later: &[Sibling]) {
        for sibling in &mut self.siblings {
            let same = later.iter().find(|other| other.hash == sibling.hash);
            sibling.expires = same.map_or(sibling.expires, |same| same.expires);
        }
    }

    /// Whether the key has more than one concurrent value.
    pub fn is_conflict(&self) -> bool {
        self.siblings.len() > 1
    }

    /// The context covering every version that the read saw. A put or delete with it replaces exactly those versions.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// The receipt, which lists the nodes that responded.
    pub fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// For the language bindings, which keep the receipt but copy the rest.
    #[doc(hidden)]
    pub fn into_receipt(self) -> Receipt {
        self.receipt
    }
}

impl Lookup {
    /// Returns the live values, if any.
    pub fn found(self) -> Option<Found> {
        match self {
            Self::Found(found) => Some(found),
            Self::Absent(_) => None,
        }
    }

    /// The context covering every version that the read saw.
    pub fn context(&self) -> &Context {
        match self {
            Self::Found(found) => &found.context,
            Self::Absent(absent) => &absent.context,
        }
    }

    /// The receipt, which lists the nodes that responded.
    pub fn receipt(&self) -> &Receipt {
        match self {
            Self::Found(found) => &found.receipt,
            Self::Absent(absent) => &absent.receipt,
        }
    }

    /// The concurrent values. Empty if the key is absent.
    pub fn siblings(&self) -> &[Sibling] {
        match self {
            Self::Found(found) => &found.siblings,
            Self::Absent(_) => &[],
        }
    }

    /// Converts a node's reply.
    #[doc(hidden)]
    pub fn from_reply(reply: Reply) -> Result<Self, Error> {
        let receipt = reply.receipt;
        match reply.outcome {
            Outcome::Found { siblings, context } => {
                Ok(Self::Found(Found::new(distinct(siblings), Context::sealed(context), receipt)))
            }
            Outcome::NotFound { context } => {
                Ok(Self::Absent(Absent { context: Context::sealed(context).of_absent_key(), receipt }))
            }
            Outcome::Failed(failure) => Err(Error::from_failure(failure)),
            Outcome::Stored { .. } => Err(Error::internal("a node sent a write reply to a read")),
        }
    }
}

/// The timestamp at which the last of these versions expires. It is 0 if one never expires, or if there are none.
pub(crate) fn last_expiry<'a>(siblings: impl IntoIterator<Item = &'a Sibling>) -> u64 {
    let later = |one: u64, other: u64| if one == 0 || other == 0 { 0 } else { one.max(other) };
    siblings.into_iter().map(|sibling| sibling.expires).reduce(later).unwrap_or(0)
}

/// Deduplicates versions by value, because concurrent writes of the same bytes are not a conflict. The result has the
/// newest version last, in whatever order the replicas responded. The newest of several duplicates represents them all,
/// and gets their latest expiry time.
fn distinct(mut siblings: Vec<Sibling>) -> Vec<Sibling> {
    for sibling in siblings.iter_mut().filter(|sibling| sibling.expires >= hlc::NEVER_FROM) {
        sibling.expires = 0;
    }
    if siblings.len() < 2 {
        return siblings;
    }
    siblings.sort_by_key(|sibling| (sibling.clock, sibling.hash));
    let mut distinct: Vec<Sibling> = Vec::with_capacity(siblings.len());
    for sibling in siblings {
        let is_duplicate = |other: &Sibling| {
            (other.hash, other.value_bytes) == (sibling.hash, sibling.value_bytes) && other.value == sibling.value
        };
        let expires = match distinct.iter().position(is_duplicate) {
            Some(at) => last_expiry([&distinct.remove(at), &sibling]),
            None => sibling.expires,
        };
        distinct.push(Sibling { expires, ..sibling });
    }
    distinct
}

impl Stored {
    pub(crate) fn from_reply(reply: Reply) -> Result<Self, Error> {
        let receipt = reply.receipt;
        match reply.outcome {
            Outcome::Stored { context, siblings, clock } => {
                Ok(Self { context: context.map(Context::sealed), siblings, clock, receipt })
            }
            Outcome::Failed(failure) => Err(Error::from_failure(failure)),
            Outcome::Found { .. } | Outcome::NotFound { .. } => {
                Err(Error::internal("a node sent a read reply to a write"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dynamo::{
        hlc::clock_of,
        operation::{Outcome, Receipt, Reply, Sibling, value_hash},
    };

    use super::{Bytes, Duration, Found, Lookup, SystemTime};

    fn found(siblings: &[(&'static str, u64, u64)]) -> Found {
        let sibling = |(value, clock, expires_ms): &(&'static str, u64, u64)| Sibling {
            value: Bytes::from_static(value.as_bytes()),
            value_bytes: value.len() as u32,
            clock: *clock,
            hash: value_hash(value.as_bytes()),
            expires: clock_of(*expires_ms),
        };
        let outcome = Outcome::Found { siblings: siblings.iter().map(sibling).collect(), context: Bytes::new() };
        let read = Lookup::from_reply(Reply { outcome, receipt: Receipt::default() }).unwrap();
        read.found().unwrap()
    }

    #[test]
    fn versions_with_the_same_bytes_are_one_value_that_lives_as_long_as_any_of_them() {
        let renewed = found(&[("ann", 3, 50), ("ann", 1, 90), ("ann", 2, 70)]);
        assert_eq!((&renewed.value().unwrap()[..], renewed.is_conflict()), (&b"ann"[..], false));
        assert_eq!(renewed.siblings()[0].clock, 3, "the one that was written last");
        assert_eq!(renewed.expires_at(), Some(SystemTime::UNIX_EPOCH + Duration::from_millis(90)));
        assert_eq!(found(&[("ann", 1, 90), ("ann", 2, 0)]).expires_at(), None, "one of them lives for ever");
    }

    #[test]
    fn what_expires_after_the_last_year_of_the_calendars_never_does() {
        let last_ms = 253_402_300_799_999;
        assert!(found(&[("ann", 1, last_ms)]).expires_at().is_some());
        for later_ms in [last_ms + 1, u64::MAX] {
            let found = found(&[("ann", 1, later_ms)]);
            assert_eq!((found.expires_at(), found.siblings()[0].expires), (None, 0));
        }
    }

    #[test]
    fn different_values_stay_apart_with_what_was_written_last_at_the_end() {
        let found = found(&[("b", 1, 9), ("a", 2, 9), ("b", 3, 9)]);
        let values: Vec<_> = found.siblings().iter().map(|sibling| &sibling.value[..]).collect();
        assert_eq!(values, [b"a", b"b"]);
        assert!(found.value().is_err());
    }
}
