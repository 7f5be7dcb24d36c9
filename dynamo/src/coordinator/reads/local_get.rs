//! A fast path for gets that need only this node's replica: no operation state, timers or effects. It declines every
//! unusual case, including every error, and the caller then submits the get as an ordinary
//! [`Input`](crate::coordinator::Input).

use alloc::{boxed::Box, vec};

use bytes::Bytes;

use super::get;
use crate::{
    coordinator::{Coordinator, call::Ask, consistency::ResolvedConsistency, route::Route, start},
    group::{Detail, Item},
    hlc,
    layout::{ConflictRule, NodeIndex, View},
    operation::{Action, Address, Operation, Receipt, Reply},
    quorum::ReplicaIndex,
    record,
    replica::{ReplicaReply, ReplicaRequest},
    tick::Tick,
    token,
    version::Object,
};

/// A get between [`Coordinator::begin_local_get`] and [`Coordinator::finish_local_get`].
#[derive(Clone, Copy, Debug)]
pub struct LocalGet<'o> {
    address: &'o Address,
    without_values: bool,
    rule: ConflictRule,
    me: NodeIndex,
    owner_count: u8,
}

impl Coordinator {
    /// Returns the single local read that can serve an operation, if there is one. The driver must finish or drop the
    /// get before the next step.
    pub fn begin_local_get<'o>(
        &mut self,
        now: Tick,
        operation: &'o Operation,
    ) -> Option<(LocalGet<'o>, ReplicaRequest)> {
        let Operation { address, consistency, action: Action::Get { without_values } } = operation else { return None };
        let (shared, layout) = (&self.shared, self.shared.layout());
        let bucket = start::bucket_properties(address, shared);
        let consistency = ResolvedConsistency::resolve(consistency, &bucket, layout.replicas).ok()?;
        let partition = layout.partition(&address.store_key.id());
        let span = layout.spans.of(partition);
        let is_stable = span.is_stable() && shared.newer_views.is_empty();
        if consistency.is_strong || consistency.is_atomic || !is_stable || address.check().is_err() {
            return None;
        }
        let route = Route::stable(&shared.config.ring, shared.config.me, partition, span.since, consistency.owners);
        let is_enough = route.is_local() && route.read_quorums(&consistency).ok()?.need() == 1;
        if !is_enough || (route.owners().len() > 1 && self.shared.repair_samples.is_due(now)) {
            return None;
        }
        let (me, owner_count) = (route.node(ReplicaIndex::FIRST), route.owner_count);
        let get = LocalGet { address, without_values: *without_values, rule: consistency.rule, me, owner_count };
        Some((get, route.read(address.store_key, ReplicaIndex::FIRST, Ask::Whole)))
    }

    /// Fills in an item of this node's list from its record. The result has no receipt; the client builds that. `view`
    /// is the replica's view. While the partition is moving, the item has no digest, and clients read it with a get.
    pub fn describe_item(
        &self,
        item: &mut Item,
        address: &Address,
        record: &Bytes,
        view: Option<View>,
        detail: Detail,
        now: u64,
    ) {
        let Ok(summary) = record::summary(&address.store_key, record) else { return };
        item.siblings = u16::try_from(summary.live_at(now)).unwrap_or(u16::MAX);
        item.value_bytes = summary.value_bytes;
        let (shared, layout) = (&self.shared, self.shared.layout());
        let settled = layout.settled_view(layout.partition(&address.store_key.id()));
        let rule = start::bucket_properties(address, shared).conflict_rule;
        // A delete that a majority has accepted was chosen.
        let is_strong = layout.is_strong(address.name().bucket);
        if view != Some(settled) || is_strong && (item.siblings > 0 || !record::is_accepted(record)) {
            return;
        }
        item.digest = summary.digest;
        if detail != Detail::Digest
            && !is_strong
            && let Some(object) = record::read_versions(address, record)
        {
            let context = token::seal_object(&shared.config.token_key, &address.store_key, &object);
            let outcome = get::show(&object, rule, now, detail == Detail::Versions, context);
            item.result = Some(Box::new(Reply { outcome, receipt: Receipt::default() }));
        }
    }

    /// The reply to a get, unless the read failed. The store must have verified the record's checksum.
    pub fn finish_local_get(&self, get: LocalGet<'_>, result: &ReplicaReply, now_wall_ms: u64) -> Option<Reply> {
        let object = match result {
            ReplicaReply::Record(bytes) => record::read_versions(get.address, bytes)?,
            other => (*other == ReplicaReply::Absent).then(Object::new)?,
        };
        let config = &self.shared.config;
        let context = token::seal_object(&config.token_key, &get.address.store_key, &object);
        let outcome = get::show(&object, get.rule, hlc::clock_of(now_wall_ms), get.without_values, context);
        let (answered, epoch) = (vec![get.me], config.ring.epoch());
        Some(Reply {
            outcome,
            receipt: Receipt { answered, epoch, need: 1, replicas: get.owner_count, ..Receipt::default() },
        })
    }
}
