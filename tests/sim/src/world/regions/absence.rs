//! A scripted multi-region test in which a gateway (a node that receives records from another region) is paused while a
//! key is deleted and its tombstone is purged. The gateway is then sent the deleted value, which must not come back.

use control::regions::{Call, Host, Origin, Query, Reply, Request};
use dynamo::{
    ident::OpId,
    layout::NodeIndex,
    operation::{Action, Basis, Consistency},
};

use super::{MultiRegionWorld, Place};

/// How long the gateway is paused: enough for a few audits (the checks before a purge) that wait for it.
const ABSENCE_MS: u64 = 180_000;

const SETTLE_MS: u64 = 5_000;

impl MultiRegionWorld {
    /// Runs the script, which needs two regions. Only in `ring` are a partition's custodians (the nodes that may hold
    /// its data) a strict subset of the nodes.
    pub(super) async fn pause_gateway(&self, ring: usize) {
        self.link_and_put(0).await;
        self.sleep(SETTLE_MS).await;
        let (store_key, layout) = (self.regions.address(0).store_key, self.ring(ring).newest().clone());
        let (partition, mut nodes) = (layout.partition(&store_key.id()), 0..layout.members.len());
        let outsider = nodes.rfind(|node| !self.plan.custody.includes(&layout, partition, NodeIndex(*node as u16)));
        let place = Place { ring, node: outsider.expect("some node is no custodian") };
        let gateway = self.replicator(place).expect("it runs");
        let known = gateway.host().membership().expect("the regions are linked");
        let (from, list) = (known.others().next().expect("there are two").id, &known.list);
        let (to, lineage, version) = (known.me, list.lineage, list.version);
        let ping = Call { from, to, lineage, version, list: None, token: 0, request: Request::Ping };
        let token = gateway.receive(Origin::OtherRing, ping.clone()).await.token;
        let old = self.ring(1 - ring).nodes[0].disk.records[&store_key].clone();

        self.ring(ring).nodes[place.node].paused_until_us = self.now_us() + ABSENCE_MS * 1_000;
        let delete = Action::Delete { basis: Basis::Local, op_id: OpId { client: 1, sequence: 2 }, seen_clock: 0 };
        self.attempt(1 - ring, 0, Consistency::default(), delete).await;
        self.sleep(ABSENCE_MS - 2 * SETTLE_MS).await;
        let has_key = |ring| self.ring(ring).nodes.iter().any(|node| node.disk.records.contains_key(&store_key));
        assert!(!has_key(0) && !has_key(1), "the tombstone is reaped");
        for owner in layout.owners(partition) {
            self.ring(ring).stop(owner.0.into());
            self.ring(ring).start(owner.0.into());
        }
        self.sleep(2 * SETTLE_MS).await;

        assert_eq!(gateway.receive(Origin::OtherRing, ping.clone()).await.token, token, "it has not drained");
        let request = Request::Records { queries: vec![Query::Import(store_key, old)], needs_all: false };
        let response = gateway.receive(Origin::OtherRing, Call { token, request, ..ping }).await;
        assert_eq!(response.reply, Ok(Reply::NeedsToken));
        self.sleep(SETTLE_MS).await;
        assert!(!has_key(ring));
    }
}
