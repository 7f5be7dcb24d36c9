//! IDs for the coordinator's calls to replicas and other nodes. A call ID encodes its operation, the replica's position
//! in the operation's preference list, and the kind of request, so a response finds its operation without a lookup
//! table. It also contains a serial number that is not reused during the lifetime of an operation, so a late,
//! duplicated or forged response matches no operation and has no effect.

use crate::quorum::ReplicaIndex;

/// The maximum number of operations that one coordinator can have in flight, limited by the bits of a call ID. A worker
/// is overloaded long before that.
pub(super) const SLOTS_MAX: usize = 1 << SLOT_BITS;

const ASK_BITS: u32 = 1;
const REPLICA_BITS: u32 = 5;
const SLOT_BITS: u32 = 19;
const PREFIX_SHIFT: u32 = ASK_BITS + REPLICA_BITS;
// 39 bits are left for the serial number: at a million operations a second it repeats after six days, while call ids
// are valid for `timeout_max_ms` at most.

/// Identifies one call to a replica or to another node, and is returned with the response. Opaque to the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// The kind of response that a call requests. A replica may be asked for both kinds, one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ask {
    /// A record, a write, or a forwarded operation.
    Whole,
    /// Only the digest of the record.
    Digest,
}

/// The prefix shared by the IDs of all calls in one stage of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Calls(u64);

impl Calls {
    pub(super) fn new(serial: u64, slot: usize) -> Self {
        debug_assert!(slot < SLOTS_MAX);
        Self(serial << SLOT_BITS | slot as u64)
    }

    pub(super) fn to(self, replica: ReplicaIndex, ask: Ask) -> CallId {
        let ask = match ask {
            Ask::Whole => 0,
            Ask::Digest => 1,
        };
        CallId(self.0 << PREFIX_SHIFT | (replica.index() as u64) << ASK_BITS | ask)
    }

    /// The operation's slot in the coordinator's slab.
    pub(super) fn slot(self) -> usize {
        self.0 as usize & (SLOTS_MAX - 1)
    }
}

impl CallId {
    pub(super) fn calls(self) -> Calls {
        // Undoes the shift in `to`, which dropped the serial number's highest bits.
        Calls(self.0 >> PREFIX_SHIFT)
    }

    pub(super) fn replica(self) -> ReplicaIndex {
        let position = (self.0 >> ASK_BITS) as usize & ((1 << REPLICA_BITS) - 1);
        ReplicaIndex::new(position).unwrap_or(ReplicaIndex::FIRST)
    }

    pub(super) fn ask(self) -> Ask {
        if self.0 & 1 == 0 { Ask::Whole } else { Ask::Digest }
    }
}

/// The next serial number. It wraps at the number of bits that a call id has for it.
pub(super) fn next_serial(serial: u64) -> u64 {
    (serial + 1) & (u64::MAX >> (SLOT_BITS + PREFIX_SHIFT))
}

#[cfg(test)]
mod tests {
    use super::{Ask, CallId, Calls, SLOTS_MAX, next_serial};
    use crate::quorum::{OPERATION_REPLICAS_MAX, ReplicaIndex};

    #[test]
    fn a_name_says_whose_call_it_is_and_what_it_asked() {
        let serials = [0, 1, 77, (1 << 39) - 1];
        for (serial, slot) in serials.into_iter().flat_map(|serial| [0, 5, SLOTS_MAX - 1].map(|slot| (serial, slot))) {
            let calls = Calls::new(serial, slot);
            assert_eq!(calls.slot(), slot);
            for replica in (0..OPERATION_REPLICAS_MAX).filter_map(ReplicaIndex::new) {
                for ask in [Ask::Whole, Ask::Digest] {
                    let call: CallId = calls.to(replica, ask);
                    assert_eq!((call.calls(), call.replica(), call.ask()), (calls, replica, ask));
                }
            }
        }
    }

    #[test]
    fn serial_numbers_wrap_within_their_bits() {
        assert_eq!(next_serial(41), 42);
        assert_eq!(next_serial((1 << 39) - 1), 0);
    }
}
