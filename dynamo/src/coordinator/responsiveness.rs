//! How promptly each peer answers reads, and which peers are *silent*: their response is overdue, but their circuit
//! breaker has not opened yet.

use alloc::vec::Vec;

use crate::{hedging::ResponseTimes, layout::NodeIndex, tick::Tick};

/// A silent peer is tried again after this long, because by then its responses may match no operation.
const AVOID_MS: u64 = 1_000;

/// The response history of each peer, by node index. If a new node inherits an index, its responses soon correct the
/// entry.
#[derive(Debug, Default)]
pub(super) struct PeerResponsiveness {
    peers: Vec<Peer>,
    /// The latest `silent_until`.
    until: Tick,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    times: ResponseTimes,
    heard: Tick,
    sampled: Tick,
    silent_until: Tick,
}

impl PeerResponsiveness {
    pub(super) fn is_any_silent(&self, now: Tick) -> bool {
        now < self.until
    }

    pub(super) fn is_silent(&mut self, node: NodeIndex, now: Tick) -> bool {
        now < self.peer(node).silent_until
    }

    /// How long an operation with this timeout waits for a nearby peer before it regards the peer as silent.
    pub(super) fn silence_ms(&mut self, node: NodeIndex, timeout_ms: u64) -> u64 {
        self.peer(node).times.silence_ms(timeout_ms)
    }

    /// Regards a peer as silent if it has sent nothing for `silence_ms`.
    pub(super) fn check(&mut self, node: NodeIndex, now: Tick, silence_ms: u64) {
        if now.since(self.peer(node).heard) >= silence_ms {
            self.until = now.after(AVOID_MS);
            self.peer(node).silent_until = self.until;
        }
    }

    /// A peer has answered. If the call was a read, it was sent at `read_sent`.
    pub(super) fn note_response(&mut self, node: NodeIndex, now: Tick, read_sent: Option<Tick>) {
        let peer = self.peer(node);
        peer.heard = now;
        peer.silent_until = Tick(0);
        // A batch counts once.
        if let Some(sent) = read_sent.filter(|_| peer.sampled != now) {
            peer.sampled = now;
            peer.times.observe(now, now.since(sent));
        }
    }

    fn peer(&mut self, node: NodeIndex) -> &mut Peer {
        let at = usize::from(node.0);
        if at >= self.peers.len() {
            self.peers.resize(at + 1, Peer::default());
        }
        &mut self.peers[at]
    }
}
