//! Rejects replayed gossip packets with a sliding window, as in IPsec (RFC 4303, section 3.4.3). For each sender, it
//! keeps the highest sequence number of the latest incarnation, and a bitmap of the numbers just below it. A packet
//! that is older than the window, or was already received, is a replay.

use std::collections::BTreeMap;

use dynamo::ident::NodeId;

use super::identity::Identity;

/// The size of the window, in packets. Only a few are sent per second, so reordering never comes near it.
const WINDOW: u64 = 64;

/// The windows of all senders.
#[derive(Clone, Debug, Default)]
pub(super) struct Replays {
    senders: BTreeMap<NodeId, Seen>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    bump: u64,
    highest: u64,
    /// Bit n is set if the packet with sequence number `highest - n` has arrived.
    window: u64,
}

impl Replays {
    /// Records a packet, and returns true if it is not a replay. Call this only for members of the ring, because each
    /// sender gets an entry.
    pub(super) fn is_first(&mut self, sender: &Identity, number: u64) -> bool {
        let fresh = Seen { bump: sender.incarnation, highest: number, window: 1 };
        let Some(seen) = self.senders.get_mut(&sender.node) else {
            self.senders.insert(sender.node, fresh);
            return true;
        };
        if sender.incarnation != seen.bump {
            let is_later = sender.incarnation > seen.bump;
            if is_later {
                *seen = fresh;
            }
            // A packet with a lower incarnation may come from a process that started with its clock set back. It must learn from the
            // members that it needs a higher one, so the packet passes; SWIM answers it and otherwise ignores it.
            return true;
        }
        if number > seen.highest {
            let ahead = number - seen.highest;
            seen.window = if ahead < WINDOW { seen.window << ahead | 1 } else { 1 };
            seen.highest = number;
            return true;
        }
        let behind = seen.highest - number;
        let is_first = behind < WINDOW && seen.window >> behind & 1 == 0;
        if is_first {
            seen.window |= 1 << behind;
        }
        is_first
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, net::SocketAddr};

    use dynamo::ident::NodeId;
    use proptest::prelude::{prop::collection::vec, prop_assert_eq, proptest};

    use super::{Identity, Replays, WINDOW};

    fn life(node: u128, bump: u64) -> Identity {
        Identity::new(NodeId(node), SocketAddr::from(([127, 0, 0, 1], 1)), bump)
    }

    #[test]
    fn a_copy_is_refused_and_each_sender_and_life_counts_for_itself() {
        let mut replays = Replays::default();
        assert!(replays.is_first(&life(1, 1), 5));
        assert!(!replays.is_first(&life(1, 1), 5));
        assert!(replays.is_first(&life(2, 1), 5));
        assert!(replays.is_first(&life(1, 2), 5), "a later life counts anew");
        assert!(!replays.is_first(&life(1, 2), 5));
    }

    proptest! {
        #[test]
        fn it_agrees_with_a_set_of_all_numbers_within_the_window(numbers in vec(0_u64..200, 1..200)) {
            let (mut replays, mut all, mut highest) = (Replays::default(), BTreeSet::new(), 0);
            for number in numbers {
                highest = highest.max(number);
                let expected = all.insert(number) && highest - number < WINDOW;
                prop_assert_eq!(replays.is_first(&life(1, 1), number), expected, "{} of {}", number, highest);
            }
        }
    }
}
