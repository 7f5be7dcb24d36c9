//! Keeps this process on *cluster time*: its system clock, or the median of the nodes' clocks if the two differ too
//! much ([`dynamo::cluster_time`]). It collects samples of peers' clocks from all threads, sets the process's wall
//! clock, and delays requests while the time is uncertain.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use dynamo::{
    cluster_time::{ClusterTime, Reading, is_suspicious},
    ident::NodeId,
    layout::NodeIndex,
    operation::{ErrorCode, Failure},
    tick::Tick,
};
use parking_lot::Mutex;
use schema::convert::ReplyHeader;
use store::{Store, wall_clock};
use tokio::{sync::Notify, time::timeout};

use super::{Membership, PeerGauge, PeerHealth, RingSnapshot};

/// A sentinel for `system_origin` that matches no real clock, and so forces every request onto the slow path.
const WAITING: i64 = i64::MIN;

pub struct ClusterClock {
    time: Mutex<ClusterTime>,
    store: Arc<Store>,
    /// The last known offset of the system clock from the monotonic clock, or [`WAITING`]. It lets requests detect a
    /// clock jump without taking the lock.
    system_origin: AtomicI64,
    is_agreed: AtomicBool,
    /// 0 unless the time is disputed.
    dispute_ms: AtomicU64,
    wait_ended: Notify,
    samples_due: Notify,
}

impl ClusterClock {
    pub(super) fn new(store: Arc<Store>, known: &RingSnapshot) -> Self {
        Self {
            time: Mutex::new(ClusterTime::new(read_together(), peers(known))),
            store,
            system_origin: AtomicI64::new(WAITING),
            is_agreed: AtomicBool::new(false),
            dispute_ms: AtomicU64::new(0),
            wait_ended: Notify::new(),
            samples_due: Notify::new(),
        }
    }

    /// Restarts the initial wait for peers' clock samples, just before the node connects to them. The wait may have
    /// expired while the store was being opened.
    pub fn start(&self, known: &RingSnapshot) {
        self.update(|time, now| {
            if !time.is_confirmed() {
                *time = ClusterTime::new(now, peers(known));
            }
        });
    }

    /// See [`ClusterTime::offset_ms`].
    pub fn offset_ms(&self) -> i64 {
        self.update(|time, _| time.offset_ms())
    }

    /// Waits while peers are being asked for the time, which is rare and takes at most two seconds.
    pub async fn settled(&self) {
        while self.wait().is_some() {
            let ended = self.wait_ended.notified();
            let Some(wait) = self.wait() else { return };
            let _ = timeout(wait, ended).await;
        }
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.wait().is_none()
    }

    /// See [`ClusterTime::is_agreed`].
    pub(crate) fn is_agreed(&self) -> bool {
        self.is_agreed.load(SeqCst)
    }

    /// See [`ClusterTime::dispute_ms`].
    pub(crate) fn dispute_ms(&self) -> Option<u64> {
        Some(self.dispute_ms.load(SeqCst)).filter(|ms| *ms > 0)
    }

    /// Refuses a request whose result may depend on the time, while that is disputed.
    pub(crate) fn check_undisputed(&self) -> Result<(), Failure> {
        self.dispute_ms().map_or(Ok(()), |dispute_ms| Err(disputed(dispute_ms)))
    }

    /// Compares a time in a message with this node's.
    pub(crate) fn compare(&self, their_ms: u64) {
        if their_ms > 0 && is_suspicious(their_ms, wall_clock::wall_ms()) {
            self.update(|time, now| time.suspect(now.tick));
        }
    }

    /// Takes the system clock in a peer's reply.
    pub(crate) fn sample(&self, peer: NodeId, sent: Tick, system_ms: u64) {
        self.update(|time, now| time.sample(now, peer, sent, system_ms));
    }

    /// Takes the cluster time in the reply that gave a [`Self::sample`].
    pub fn offer_agreed(&self, peer: NodeId, sent: Tick, header: &ReplyHeader) {
        if header.is_time_agreed {
            self.update(|time, now| time.offer_agreed(now, peer, sent, header.wall_ms));
        }
    }

    pub(crate) fn note_unreachable(&self, peer: NodeId) {
        self.update(|time, _| time.note_unreachable(peer));
    }

    pub(super) fn follow(&self, known: &RingSnapshot) {
        self.update(|time, _| time.set_peers(peers(known)));
    }

    /// How much longer requests must wait at most.
    fn wait(&self) -> Option<Duration> {
        if !wall_clock::read().has_jumped(self.system_origin.load(SeqCst)) {
            return None;
        }
        self.update(|time, now| Some(Duration::from_millis(time.waits_until(now.tick)?.since(now.tick))))
    }

    fn update<T>(&self, change: impl FnOnce(&mut ClusterTime, Reading) -> T) -> T {
        let (mut time, now) = (self.time.lock(), read_together());
        let (was_corrected, next_sample) = (is_outvoted(&time), time.next_sample());
        time.observe(now);
        let result = change(&mut time, now);

        wall_clock::set_base(time.base());
        self.is_agreed.store(time.is_agreed(), SeqCst);
        let waits = time.waits_until(now.tick).is_some();
        if time.is_confirmed() || time.is_agreed() && !waits {
            wall_clock::set_trusted(true);
            self.store.recent_writes().correct_start();
        }
        // Most ties are broken during the wait.
        let dispute_ms = time.dispute_ms().filter(|_| !waits);
        match (self.dispute_ms.swap(dispute_ms.unwrap_or(0), SeqCst), dispute_ms) {
            (0, Some(dispute_ms)) => tracing::error!(
                offset_seconds = dispute_ms as f64 / 1e3,
                "this node reaches only one peer, and their system clocks differ. Requests that depend on the time are \
                 refused until you synchronize the clocks with NTP, or start another node"
            ),
            (1.., None) if !waits => tracing::info!("the time is no longer disputed"),
            _ => {}
        }
        let has_waited = self.system_origin.swap(if waits { WAITING } else { now.origin() }, SeqCst) == WAITING;
        if has_waited && !waits {
            self.wait_ended.notify_waiters();
        }
        if time.next_sample() < next_sample {
            self.samples_due.notify_one();
        }
        match (was_corrected, is_outvoted(&time)) {
            (false, true) => tracing::warn!(
                offset_seconds = time.offset_ms() as f64 / 1e3,
                "the system clock differs from those of the other nodes, so their median is used. Synchronize it with NTP"
            ),
            (true, false) => tracing::info!("the system clock agrees with those of the other nodes again"),
            (false, false) | (true, true) => {}
        }
        result
    }
}

impl Membership {
    /// Has the workers ping peers whenever samples are due. Runs forever.
    pub(crate) async fn sample_clocks(self: Arc<Self>) {
        for turn in (0..usize::MAX).cycle() {
            let (pings, pause_ms) =
                self.clock.update(|time, now| (time.take_pings(now.tick), time.next_sample().since(now.tick)));
            if pings > 0 {
                ping(&self.ring_snapshot(), pings, turn);
            }
            let _ = timeout(Duration::from_millis(pause_ms), self.clock.samples_due.notified()).await;
        }
    }
}

/// The refusal of a request whose result depends on which of two clocks is right.
pub(crate) fn disputed(dispute_ms: u64) -> Failure {
    let message = format!(
        "this node reaches only one peer, and their clocks differ by {:.1} s, so it can't set a TTL or tell what has \
         expired; nothing was done. Synchronize the clocks with NTP, or start another node",
        dispute_ms as f64 / 1e3
    );
    Failure::new(ErrorCode::Unavailable, message)
}

fn is_outvoted(time: &ClusterTime) -> bool {
    time.is_corrected() && time.is_agreed()
}

/// Pings peers in rotation. Partners come first, because their connections are open.
fn ping(known: &RingSnapshot, count: usize, turn: usize) {
    let responsive = |index| known.gauges(index).find(|gauge| gauge.health().is_reached());
    let mut gauges: Vec<_> = known.others().filter_map(|(index, _)| Some((index, responsive(index)?))).collect();
    let first = turn.checked_rem(gauges.len()).unwrap_or(0);
    gauges.rotate_left(first);
    sort_for_pings(&mut gauges, |index| known.is_partner(index));
    gauges.iter().take(count).for_each(|(_, gauge)| gauge.request_ping());
}

/// Reads each peer's health once: other threads change it, and a sort panics if its keys change.
fn sort_for_pings(gauges: &mut [(NodeIndex, &PeerGauge)], is_partner: impl Fn(NodeIndex) -> bool) {
    gauges.sort_by_cached_key(|(index, gauge)| (gauge.health() != PeerHealth::Up, !is_partner(*index)));
}

fn peers(known: &RingSnapshot) -> impl Iterator<Item = NodeId> {
    known.others().map(|(_, member)| member.id)
}

/// Reads both clocks without a pause in between, which would look like a jump.
fn read_together() -> Reading {
    loop {
        let (before, reading) = (wall_clock::tick(), wall_clock::read());
        if reading.tick.since(before) <= 1 {
            return reading;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{NodeIndex, PeerGauge, PeerHealth, sort_for_pings};

    #[test]
    fn peers_are_sorted_for_pings_while_their_health_changes() {
        let peers: Vec<PeerGauge> = (0..100).map(|_| PeerGauge::default()).collect();
        for (at, peer) in peers.iter().enumerate() {
            peer.set(if at % 3 == 0 { PeerHealth::Suspect } else { PeerHealth::Up });
        }
        let mut gauges: Vec<_> = (0..).map(NodeIndex).zip(&peers).collect();
        // Like a worker's thread, this changes a peer's health just after the sort has read it.
        let is_partner = |index: NodeIndex| {
            let peer = &peers[usize::from(index.0)];
            peer.suspect(peer.health() == PeerHealth::Up);
            index.0.is_multiple_of(2)
        };
        sort_for_pings(&mut gauges, is_partner);

        let mut expected: Vec<u16> = (0..100).collect();
        expected.sort_by_key(|at| (at % 3 == 0, at % 2));
        assert_eq!(gauges.iter().map(|(index, _)| index.0).collect::<Vec<_>>(), expected);
    }
}
