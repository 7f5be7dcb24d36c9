//! What a watch remembers of the changes that it has delivered, to drop copies and to keep each key in order.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Token;

/// How many changes are remembered: some seconds of the fastest writers, in about 20 MB.
const DELIVERED_MAX: usize = 200_000;

#[derive(Debug, Default)]
pub(super) struct Delivered {
    ids: BTreeSet<u64>,
    /// The hash of the key, the clock and the id of each change, oldest first.
    order: VecDeque<[u64; 3]>,
    /// By the hash of the key.
    latest: BTreeMap<u64, Latest>,
    /// Changes up to this clock may have been forgotten, or be older than the watch.
    horizon: u64,
    highest: u64,
    /// See [`Token::recent`].
    recent: [u64; 6],
    /// Those of the token that the watch continues.
    inherited: [u64; 6],
}

/// The delivered change of a key with the highest clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Latest {
    pub(super) clock: u64,
    /// Whether it is known to have taken effect.
    pub(super) is_certain: bool,
    /// The clock at which its value and the siblings delivered after it have expired; 0 if there is no value.
    pub(super) live_until: u64,
}

impl Delivered {
    pub(super) fn resume(horizon: u64, recent: [u64; 6]) -> Self {
        Self { horizon, highest: horizon, recent, inherited: recent, ..Self::default() }
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.ids.contains(&id)
    }

    pub(super) fn is_inherited(&self, id: u64) -> bool {
        id != 0 && self.inherited.contains(&id)
    }

    pub(super) fn latest(&self, key: u64) -> Option<Latest> {
        self.latest.get(&key).copied()
    }

    pub(super) fn horizon(&self) -> u64 {
        self.horizon
    }

    pub(super) fn add(&mut self, key: u64, id: u64, change: Latest) {
        self.ids.insert(id);
        self.order.push_back([key, change.clock, id]);
        if self.latest(key).is_none_or(|latest| latest.clock <= change.clock || !latest.is_certain) {
            self.latest.insert(key, change);
        } else if let Some(latest) = self.latest.get_mut(&key) {
            latest.live_until = latest.live_until.max(change.live_until);
        }
        self.highest = self.highest.max(change.clock);
        self.recent.rotate_right(1);
        self.recent[0] = id;
        if self.order.len() > DELIVERED_MAX
            && let Some([key, clock, id]) = self.order.pop_front()
        {
            self.ids.remove(&id);
            self.horizon = self.horizon.max(clock);
            if self.latest(key).is_some_and(|latest| latest.clock == clock) {
                self.latest.remove(&key);
            }
        }
    }

    /// A token with the fields that describe delivered changes.
    pub(super) fn token(&self) -> Token {
        Token { horizon: self.highest, recent: self.recent, ..Token::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::{DELIVERED_MAX, Delivered, Latest};

    #[test]
    fn a_forgotten_change_raises_the_horizon() {
        let mut delivered = Delivered::default();
        for number in 1..=DELIVERED_MAX as u64 + 1 {
            assert_eq!(delivered.horizon(), 0);
            delivered.add(number, number, Latest { clock: 10 * number, is_certain: true, live_until: 0 });
        }
        assert_eq!(delivered.horizon(), 10);
        assert!(!delivered.contains(1) && delivered.latest(1).is_none());
        assert!(delivered.contains(2) && delivered.latest(2).is_some());
    }
}
