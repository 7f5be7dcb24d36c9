//! Probes: the quorum reads with which a watch determines a key's state when the nodes' logs are inconclusive.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::{Contact, Held, Merger, PROBE_RETRY_MS, PROBES_MAX, Place, ProbeState};
use crate::{
    operation::Sibling,
    version::{CausalContext, Dot},
};

/// How long a failing probe keeps asking for more than a quorum. An owner may respond to the watch and still be unreadable.
const REREAD_MS: u64 = 3_000;

/// A quorum read of a key, which the watch needs in order to decide whether to deliver changes of that key.
#[derive(Debug)]
pub struct Probe {
    pub bucket: Bytes,
    pub key: Bytes,
    /// Whether the probe must be a settling read, which runs a Paxos round so that no earlier proposal can be chosen
    /// later.
    pub is_settling: bool,
    places: Vec<Place>,
    turn: u64,
    /// The writes that the probe must resolve, and the write that was delivered last.
    known: Vec<Dot>,
    /// The known writes that owners have logged, each with the number of owners that a read needs in order to include
    /// one that logged it.
    logged: Vec<(Dot, usize)>,
    /// The number of responsive owners, if it exceeds a quorum.
    live_owners: Option<u8>,
}

/// The result of a [`Probe`].
#[derive(Clone, Debug, Default)]
pub struct ProbeResult {
    pub siblings: Vec<Sibling>,
    pub context: CausalContext,
}

impl Probe {
    /// The number of owners to read again if the quorum lacks a write that the watch has seen. That write is either on
    /// a minority or reaped, and only the other owners can show which. If the second read fails, the probe fails.
    pub fn owners_to_reread(&self, found: &ProbeResult) -> Option<u8> {
        self.live_owners.filter(|_| self.known.iter().any(|dot| !found.context.covers(*dot)))
    }
}

impl Merger {
    /// Requests a probe for the first of these changes of a key, and for any others that the same probe can resolve.
    pub(super) fn start_probe(&mut self, places: &[Place]) {
        if self.probes_in_flight == PROBES_MAX {
            return;
        }
        let first = &self.held[&places[0]];
        let (bucket, key, is_settling) = (first.change.bucket.clone(), first.change.key.clone(), first.is_vote());
        let is_served = |held: &Held| {
            matches!(held.probe, ProbeState::Idle { .. })
                && held.is_vote() == is_settling
                && (is_settling || self.is_quiet(held))
        };
        let places: Vec<Place> = places.iter().copied().filter(|place| is_served(&self.held[place])).collect();
        let dots = places.iter().filter_map(|place| Some(self.held[place].change.lineage.as_ref()?.dot));
        let known = dots.chain(self.delivered.latest(first.key()).and_then(|latest| latest.dot)).collect();
        let partition = self.layout.partition(&first.store_key.id());
        let owners = self.owners(partition);
        let logged = places.iter().filter(|_| !self.has_moved(partition)).filter_map(|place| {
            let held = &self.held[place];
            let holders = owners.iter().filter(|owner| held.holders.iter().any(|it| it.node == **owner)).count();
            Some((held.change.lineage.as_ref()?.dot, self.layout.owners(partition).count() - holders + 1))
        });
        let logged = logged.collect();
        let live = owners.iter().filter(|owner| self.cursors[*owner].contact == Contact::Live).count();
        let has_given_up =
            matches!(first.probe, ProbeState::Idle { not_before_ms } if not_before_ms > first.received_ms + REREAD_MS);
        let live_owners = (!is_settling && !has_given_up && live > super::majority(&self.layout)).then_some(live as u8);
        self.turn += 1;
        for place in &places {
            self.held.entry(*place).and_modify(|held| held.probe = ProbeState::InFlight { began: self.turn });
        }
        self.probes_in_flight += 1;
        self.probes.push(Probe { bucket, key, is_settling, places, turn: self.turn, known, logged, live_owners });
    }

    /// The reads that the driver has to start. Each must be answered with [`Self::probed`].
    pub fn take_probes(&mut self) -> Vec<Probe> {
        mem::take(&mut self.probes)
    }

    /// Handles the result of a probe; `found` is `None` if it failed.
    pub fn probed(&mut self, probe: &Probe, found: Option<ProbeResult>) {
        self.probes_in_flight -= 1;
        let state = match found {
            Some(found) => {
                let read = probe.owners_to_reread(&found).map_or(super::majority(&self.layout), usize::from);
                let reached = probe.logged.iter().filter(|(_, needed)| *needed <= read).map(|(dot, _)| *dot).collect();
                ProbeState::Done { began: probe.turn, turn: self.read_again(), found, reached }
            }
            None => ProbeState::Idle { not_before_ms: self.time_ms + PROBE_RETRY_MS },
        };
        for place in &probe.places {
            if let Some(held) = self.held.get_mut(place)
                && matches!(held.probe, ProbeState::InFlight { began } if began == probe.turn)
            {
                held.probe = state.clone();
            }
        }
    }
}
