//! Scripts in which the second region could lose its generations. It has a single acceptor.

use control::regions::{seal, sealed_epoch};
use dynamo::{
    ident::OpId,
    operation::{Action, Basis, Consistency},
    settings::Settings,
    staging::Change,
};

use super::{Globe, Place};
use crate::world::{
    operators::{Intent, Outcome},
    ring::identity,
};

/// Longer than it takes to verify a generation and start the next.
const GENERATION_MS: u64 = 4_000;

impl Globe {
    /// The acceptor stops once its replacement is committed, and the other node restarts.
    pub(super) async fn lose_replaced_acceptor(&self) {
        let (acceptor, successor) = self.link_pair().await;
        let (place, epoch) = (Place { ring: 1, node: successor }, self.ring(1).newest().epoch);
        self.cut_replicator(place);
        self.restart_and_verify(acceptor).await;
        assert_ne!(self.settings_of(acceptor), self.settings_of(successor));
        let commit = self.ring(1).operate(successor, vec![Change::Leave(identity(acceptor))], Intent::Commit);
        assert_eq!(commit.await, Some(Outcome::Committed));
        self.ring(1).stop(acceptor);
        self.ring(1).stop(successor);
        self.links.borrow_mut().episodes.clear();
        self.restart_and_verify(successor).await;
        assert_eq!(sealed_epoch(&self.settings_of(acceptor)), epoch);
        // The partitions still have to move.
        self.ring(1).start(acceptor);
    }

    pub(super) async fn hand_over_to_absent_acceptor(&self) {
        let (acceptor, successor) = self.link_pair().await;
        let epoch = self.ring(1).newest().epoch;
        self.ring(1).stop(successor);
        let commit = self.ring(1).operate(acceptor, vec![Change::Leave(identity(acceptor))], Intent::Commit);
        assert_eq!(commit.await, Some(Outcome::Interrupted));
        assert_eq!(self.ring(1).newest().epoch, epoch);
        assert_eq!(sealed_epoch(&self.settings_of(acceptor)), 0);
        self.ring(1).start(successor);
    }

    /// A proposer seals the epoch and gives up.
    pub(super) async fn abandon_seal(&self) {
        self.link_and_put(0).await;
        let epoch = self.ring(1).newest().epoch;
        self.ring(1).edit_settings(0, |settings| seal(settings, epoch));
        let sealed = self.settings_of(0);
        self.restart_and_verify(0).await;
        assert_eq!(self.settings_of(0), sealed, "no generation starts");
        self.sleep(5 * GENERATION_MS).await;
        assert_eq!(self.ring(1).newest().epoch, epoch + 1);
        assert_ne!(self.settings_of(0), sealed);
    }

    /// A verified process loses more generations than one write starts. Without the witness's number, the restart would
    /// get it rejected.
    pub(super) async fn lose_generations(&self) {
        self.link_and_put(0).await;
        let early = self.settings_of(0);
        for _ in 0..12 {
            self.restart_and_verify(0).await;
        }
        self.ring(1).edit_settings(0, |settings| *settings = early);
        let delete = Action::Delete { basis: Basis::Local, op_id: OpId { client: 1, sequence: 2 }, seen_clock: 0 };
        self.attempt(1, 0, Consistency::EACH_QUORUM, delete).await;
        self.sleep(GENERATION_MS).await;
        self.restart_and_verify(0).await;
    }

    /// Returns the acceptor and the other node.
    async fn link_pair(&self) -> (usize, usize) {
        self.link_and_put(0).await;
        let acceptor = usize::from(self.ring(1).newest().electors[0].0);
        (acceptor, 1 - acceptor)
    }

    async fn restart_and_verify(&self, node: usize) {
        self.ring(1).stop(node);
        self.ring(1).start(node);
        self.sleep(GENERATION_MS).await;
        let replicator = self.replicator(Place { ring: 1, node }).expect("the node runs");
        // A link is up only once it is verified. Its syncs may fail while another owner is down.
        let link = replicator.link_reports().remove(0);
        assert!(link.is_up, "{link:?}");
    }

    fn settings_of(&self, node: usize) -> Settings {
        self.ring(1).nodes[node].tables.settings()
    }
}
