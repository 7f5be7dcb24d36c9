//! Encodes and decodes the list of regions, the Paxos votes on it, and the messages between regions.
//!
//! Fields are written in order, and integers big-endian. A `u32` count precedes a sequence, and a tag precedes an enum
//! variant. Lists and votes are stored on disk, so tags and field orders never change; new messages get new tags.

use std::borrow::Cow;

use bytes::Bytes;
use dynamo::{
    ident::{NodeId, OpId, StoreKey},
    layout::{BucketProperties, ConflictRule, Level, NodeIndex, View},
    operation::{
        Action, Address, Basis, Consistency, ErrorCode, Failure, Operation, Outcome, Receipt, Reply, Sibling,
        StaleStamp,
    },
    peer::{TreePath, TreeSum},
    reap::{self, Mark, Notes},
    reserved::WireAction,
    version::{Actor, Dot},
};

use super::{Phase, RegionId, Sender};

/// The maximum number of elements in a sequence. It bounds the memory that a short message can make a node allocate.
const ELEMENTS_MAX: u32 = 1 << 20;

pub trait Codec: Sized {
    fn write(&self, bytes: &mut Vec<u8>);

    /// Consumes a value from the front. `None` if it is malformed.
    fn read(bytes: &mut Bytes) -> Option<Self>;

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        bytes
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        let mut rest = bytes.clone();
        Self::read(&mut rest).filter(|_| rest.is_empty())
    }
}

macro_rules! structure {
    ($name:ty { $($field:tt),+ $(,)? }) => {
        impl $crate::regions::Codec for $name {
            fn write(&self, bytes: &mut Vec<u8>) {
                $($crate::regions::Codec::write(&self.$field, bytes);)+
            }

            fn read(bytes: &mut bytes::Bytes) -> Option<Self> {
                Some(Self { $($field: $crate::regions::Codec::read(bytes)?),+ })
            }
        }
    };
}

macro_rules! variants {
    ($name:ident $(<$($generic:ident),+>)? {
        $($tag:literal $variant:ident $(($($item:ident),+))? $({ $($field:ident),+ })?),+ $(,)?
    }) => {
        impl $(<$($generic: $crate::regions::Codec),+>)? $crate::regions::Codec for $name $(<$($generic),+>)? {
            fn write(&self, bytes: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($($item),+))? $({ $($field),+ })? => {
                        bytes.push($tag);
                        $($($crate::regions::Codec::write($item, bytes);)+)?
                        $($($crate::regions::Codec::write($field, bytes);)+)?
                    })+
                }
            }

            fn read(bytes: &mut bytes::Bytes) -> Option<Self> {
                match <u8 as $crate::regions::Codec>::read(bytes)? {
                    $($tag => {
                        $($(let $item = $crate::regions::Codec::read(bytes)?;)+)?
                        $($(let $field = $crate::regions::Codec::read(bytes)?;)+)?
                        Some(Self::$variant $(($($item),+))? $({ $($field),+ })?)
                    })+
                    _ => None,
                }
            }
        }
    };
}

/// A type that is encoded as another one.
macro_rules! converted {
    ($name:ty as $form:ty, $to:expr, $from:expr) => {
        impl Codec for $name {
            fn write(&self, bytes: &mut Vec<u8>) {
                let convert: fn(&Self) -> $form = $to;
                convert(self).write(bytes);
            }

            fn read(bytes: &mut Bytes) -> Option<Self> {
                <$form>::read(bytes).and_then($from)
            }
        }
    };
}

macro_rules! integers {
    ($($name:ty),+) => {
        $(converted!($name as [u8; size_of::<$name>()], |it| it.to_be_bytes(), |it| Some(Self::from_be_bytes(it)));)+
    };
}

pub(super) use {structure, variants};

impl<const LENGTH: usize> Codec for [u8; LENGTH] {
    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }

    fn read(bytes: &mut Bytes) -> Option<Self> {
        let array = *bytes.first_chunk()?;
        bytes::Buf::advance(bytes, LENGTH);
        Some(array)
    }
}

impl Codec for Bytes {
    fn write(&self, bytes: &mut Vec<u8>) {
        (self.len() as u32).write(bytes);
        bytes.extend_from_slice(self);
    }

    fn read(bytes: &mut Bytes) -> Option<Self> {
        let length = u32::read(bytes)? as usize;
        (length <= bytes.len()).then(|| bytes.split_to(length))
    }
}

impl<T: Codec> Codec for Vec<T> {
    fn write(&self, bytes: &mut Vec<u8>) {
        (self.len() as u32).write(bytes);
        self.iter().for_each(|item| item.write(bytes));
    }

    fn read(bytes: &mut Bytes) -> Option<Self> {
        (0..u32::read(bytes).filter(|count| *count <= ELEMENTS_MAX)?).map(|_| T::read(bytes)).collect()
    }
}

impl<A: Codec, B: Codec> Codec for (A, B) {
    fn write(&self, bytes: &mut Vec<u8>) {
        self.0.write(bytes);
        self.1.write(bytes);
    }

    fn read(bytes: &mut Bytes) -> Option<Self> {
        Some((A::read(bytes)?, B::read(bytes)?))
    }
}

integers!(u8, u16, u32, u64, u128);
converted!(bool as u8, |flag| (*flag).into(), |byte| (byte <= 1).then_some(byte == 1));
converted!(String as Bytes, |text| text.clone().into(), |bytes| Self::from_utf8(bytes.into()).ok());
converted!(Cow<'static, str> as String, |text| text.as_ref().into(), |text| Some(text.into()));
converted!(Box<StaleStamp> as StaleStamp, |stale| **stale, |stale| Some(stale.into()));
converted!(Address as (Bytes, Bytes), |it| (it.bucket.clone(), it.key.clone()), |it| Some(Self::new(it.0, it.1)));
converted!(TreePath as (u64, u8), |it| (it.prefix, it.bits), |(prefix, bits)| {
    Some(Self { prefix, bits }).filter(Self::is_sound)
});
converted!(Notes as Bytes, |notes| reap::Reply::Fenced(notes.clone()).encode().into(), |bytes| {
    if let Ok(reap::Reply::Fenced(notes)) = reap::Reply::decode(&bytes) { Some(notes) } else { None }
});

variants!(Option<T> { 0 None, 1 Some(value) });
variants!(Result<T, E> { 0 Ok(value), 1 Err(error) });
variants!(Phase { 0 Joining, 1 Draining, 2 Leaving, 3 Preparing, 4 Promoting, 5 Recovering });
variants!(Level { 0 One, 1 Available, 2 Quorum, 3 All });
variants!(ConflictRule { 0 Siblings, 1 LastWriterWins, 2 Strong });
variants!(Basis { 0 Local, 1 Beside, 2 Context(context) });
variants!(WireAction {
    0 Get { without_values },
    1 Put { value, hash, basis, op_id, seen_clock, ttl_ms },
    2 Delete { basis, op_id, seen_clock },
});
converted!(Action as WireAction, |action| action.clone().into(), |action| Some(action.into()));
variants!(Outcome {
    0 Found { siblings, context }, 1 NotFound { context }, 2 Stored { context, siblings, clock }, 3 Failed(failure),
});
variants!(ErrorCode {
    0 Internal, 1 InvalidRequest, 2 TooLarge, 3 TooManySiblings, 4 Unavailable, 5 QuorumTimeout, 6 Overloaded,
    7 Unsupported, 8 Unauthenticated, 9 Forbidden, 10 Corrupt, 11 StaleView, 12 StorageFull, 13 ShuttingDown,
    14 WrongCluster, 15 Conflict,
});

structure!(RegionId { 0 });
structure!(NodeId { 0 });
structure!(NodeIndex { 0 });
structure!(StoreKey { 0 });
structure!(Actor { 0 });
structure!(Dot { actor, seq });
structure!(OpId { client, sequence });
structure!(View { prefix, bits, lo, hi });
structure!(TreeSum { count, sum });
structure!(Mark { process, count });
structure!(Sender { id, epoch, mark });
structure!(BucketProperties { level, r, w, conflict_rule });
converted!(Consistency as (Option<Level>, [u8; 3]), |it| (it.level, [it.r.into(), it.w.into(), it.n]), |(
    level,
    [r, w, n],
)| {
    Some(Self { level, r: r.into(), w: w.into(), n, is_for_update: false })
});
structure!(Operation { address, consistency, action });
structure!(Sibling { value, value_bytes, clock, hash, expires });
structure!(Receipt { answered, epoch, need, durable, stand_ins, repaired, replicas });
structure!(Reply { outcome, receipt });
structure!(StaleStamp { now, least });
structure!(Failure { code, message, retryable, maybe_applied, retry_after_ms, need, got, owners, stale_stamp });

#[cfg(test)]
mod tests;
