//! Scripted tests in which a region with a single Paxos acceptor could lose state that the acceptor stores: its votes
//! on the list of regions, or its *generations* (counters that reveal a region that was restored from old disk
//! snapshots).

use control::regions::{Call, Command, Origin, RegionList, Reply, Request, seal, sealed_epoch};
use dynamo::{
    ident::OpId,
    operation::{Action, Basis, Consistency, ErrorCode},
    settings::Settings,
    staging::Change,
};

use super::{MultiRegionWorld, Place};
use crate::world::{
    operators::{Intent, Outcome},
    ring::identity,
};

/// An upper bound on the time to verify a generation and start the next.
const GENERATION_MS: u64 = 4_000;

impl MultiRegionWorld {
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
        // Restart the old acceptor, because its partitions still have to move.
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

    /// The primary's acceptor accepts a list, which decides it, and is replaced before any other node learns of that.
    pub(super) async fn hand_over_vote(&self) {
        self.link_and_put(0).await;
        let acceptor = usize::from(self.ring(0).newest().electors[0].0);
        let (successor, epoch) = (Place { ring: 0, node: 1 - acceptor }, self.ring(0).newest().epoch);
        let latest = || RegionList::clone(self.oracle().list().expect("the regions are linked"));
        let mut list = latest();
        let RegionList { primary, lineage, version, .. } = list;
        (list.version, list.regions[0].endpoints) = (version + 1, vec!["moved".into()]);
        let vote = async |node, ballot, value| {
            let request = Request::Vote { version: version + 1, ballot, value };
            let call = Call { from: primary, to: primary, lineage, version, list: None, token: 0, request };
            let voter = self.replicator(Place { ring: 0, node }).expect("the node runs");
            voter.receive(Origin::OwnRing, call).await.reply.map_err(|failure| failure.code)
        };
        self.cut_replicator(successor);
        let (old, new) = ((epoch << 32, 0), ((epoch + 1) << 32, 0));
        vote(acceptor, old, Some(list.clone())).await.expect("the epoch is open");
        let commit = self.ring(0).operate(successor.node, vec![Change::Leave(identity(acceptor))], Intent::Commit);
        assert_eq!(commit.await, Some(Outcome::Committed));
        let inherited = Reply::Voted { promised: new, accepted: Some((old, list.clone())) };
        assert_eq!(vote(successor.node, new, None).await, Ok(inherited));
        assert_eq!(vote(acceptor, old, Some(list.clone())).await, Err(ErrorCode::Unavailable));
        self.links.borrow_mut().episodes.clear();
        self.sleep(2 * GENERATION_MS).await;
        assert_eq!(latest().regions[0].endpoints, ["moved"]);

        // A command fails during a seal, and works again after it.
        let (before, epoch) = (latest(), self.ring(0).newest().epoch);
        self.ring(0).edit_settings(successor.node, |settings| seal(settings, epoch));
        for is_sealed in [true, false] {
            self.send(successor, Command::Promote { name: list.regions[1].name.clone() }).await;
            self.sleep(5 * GENERATION_MS).await;
            assert_eq!(latest() == before, is_sealed);
        }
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
