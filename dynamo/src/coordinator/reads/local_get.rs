//! Serves gets without operation state, timers or effects, if this node's record is the answer: because R is 1, or
//! because one other owner has the same digest. The driver reads a whole batch, and asks that owner about it in one call.
//! Every unusual case, including every error, is declined. The driver then submits the get as an
//! [`Input`](crate::coordinator::Input), whose path also repairs.
//!
//! A strong get is served if both owners have accepted the same value or have no record, as in the first phase of an
//! ordinary one. A digest does not tell a vote from a copy that repair has made, so it asks for the whole record.

use alloc::vec::Vec;
use core::iter;

use super::get;
use crate::{
    bug::{self, Bug},
    coordinator::{Coordinator, call::Ask, consistency::ResolvedConsistency, route::Route, start, state::Shared},
    hlc,
    ident::StoreKey,
    layout::{ConflictRule, NodeIndex, View},
    operation::{Action, Address, Operation, Receipt, Reply},
    quorum::ReplicaIndex,
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
    tick::Tick,
    token,
    version::Object,
};

/// After an overdue answer, gets take the ordinary path for this long. Its hedges have a budget.
const PAUSE_MS: u64 = 1_000;

/// A get between [`Coordinator::begin_local_get`] and [`Coordinator::finish_local_get`].
#[derive(Clone, Copy, Debug)]
pub struct LocalGet<'o> {
    address: &'o Address,
    without_values: bool,
    rule: ConflictRule,
    me: NodeIndex,
    owner_count: u8,
    view: View,
    /// The term in which a strong get has begun.
    strong_term: Option<u64>,
    /// The owner that must [confirm](Coordinator::is_confirmed) the reply before it is sent.
    pub peer: Option<NodeIndex>,
}

/// What the other owner must show before the reply to a [`LocalGet`] is sent.
#[derive(Clone, Copy, Debug)]
pub struct Confirmation {
    store_key: StoreKey,
    view: View,
    /// That of this node's record, if it has one.
    digest: Option<u128>,
    strong_term: Option<u64>,
}

impl LocalGet<'_> {
    /// What confirms the result of this node's read, once [`Coordinator::finish_local_get`] has accepted it.
    pub fn confirmation(&self, own: &ReplicaReply) -> Confirmation {
        let digest = if let ReplicaReply::Record(record) = own { Some(record::digest(record)) } else { None };
        Confirmation { store_key: self.address.store_key, view: self.view, digest, strong_term: self.strong_term }
    }
}

impl Confirmation {
    /// The request for the other owner.
    pub fn request(&self) -> ReplicaRequest {
        let action = if self.strong_term.is_some() { ReplicaAction::Read } else { ReplicaAction::Digest };
        ReplicaRequest { view: self.view, store_key: self.store_key, action }
    }
}

impl Coordinator {
    /// Returns the local read that can serve an operation, if there is one. The driver must finish or drop the get
    /// before the next step.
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
        if consistency.is_atomic || !is_stable || address.check().is_err() {
            return None;
        }
        let is_strong = consistency.is_strong;
        let decides = || shared.role.is_open && !shared.is_decided_elsewhere(operation);
        if is_strong && (operation.consistency.is_settling() || !decides()) {
            return None;
        }
        let route = Route::stable(&shared.config.ring, shared.config.me, partition, span.since, consistency.owners);
        let first = layout.owners(partition).next();
        let need = route.read_quorums(&consistency).ok()?.need();
        let shared = &mut self.shared;
        shared.set_time(now);
        let is_sampled = !is_strong && route.owners().len() > 1 && shared.repair_samples.is_due(now);
        if !route.is_local() || need > 2 || is_sampled {
            return None;
        }
        let peer = if need == 2 { Some(shared.confirming_owner(&route)?) } else { None };
        let (me, owner_count) = (route.node(ReplicaIndex::FIRST), route.owner_count);
        if first != Some(me) && !is_strong {
            shared.spares.note_read(now, peer.is_none());
        }
        shared.hedges.earn();
        let (without_values, rule, strong_term) =
            (*without_values, consistency.rule, is_strong.then_some(shared.role.term));
        let get = LocalGet { address, without_values, rule, me, owner_count, view: route.view, strong_term, peer };
        Some((get, route.read(address.store_key, ReplicaIndex::FIRST, Ask::Whole)))
    }

    /// Whether the peer's answer shows that it has what this node has read. The term that came with the answer must have
    /// been [noted](Self::note_region_term).
    pub fn is_confirmed(&self, expected: &Confirmation, answer: &ReplicaReply) -> bool {
        match (expected.strong_term, expected.digest, answer) {
            (Some(term), ..) if term < self.shared.latest_term() => false,
            (_, None, ReplicaReply::Absent) => true,
            (None, Some(own), ReplicaReply::Digest(digest)) => own == *digest || bug::is_on(Bug::BatchIgnoresDigest),
            // The digest covers the ballot.
            (Some(_), Some(own), ReplicaReply::Record(bytes)) => {
                record::verify(&expected.store_key, bytes) == Ok(own) && record::is_accepted(bytes)
                    || bug::is_on(Bug::BatchIgnoresVote)
            }
            _ => false,
        }
    }

    /// How long the driver waits for a peer's confirmations, in a call with this timeout.
    pub fn confirmation_wait_ms(&mut self, peer: NodeIndex, timeout_ms: u64) -> u64 {
        self.shared.silences.silence_ms(peer, timeout_ms)
    }

    /// A peer has answered the request for confirmations that was sent at `sent`.
    pub fn note_confirmation(&mut self, now: Tick, peer: NodeIndex, sent: Tick) {
        self.shared.silences.note_response(peer, now, Some(sent));
    }

    /// The driver has waited for a peer's confirmations in vain.
    pub fn note_overdue_confirmation(&mut self, now: Tick, peer: NodeIndex, waited_ms: u64) {
        self.shared.silences.check(peer, now, waited_ms);
        self.shared.confirmations_resume = now.after(PAUSE_MS);
    }

    /// The reply to a get, unless the read failed, or a strong get has found a record that is no vote or has intents. The store must
    /// have verified the record's checksum.
    pub fn finish_local_get(&self, get: LocalGet<'_>, result: &ReplicaReply, now_wall_ms: u64) -> Option<Reply> {
        let object = match result {
            ReplicaReply::Record(bytes) => record::read_versions(get.address, bytes)?,
            other => (*other == ReplicaReply::Absent).then(Object::new)?,
        };
        let config = &self.shared.config;
        let (key, store_key) = (&config.token_key, &get.address.store_key);
        let context = match get.strong_term {
            None => token::seal_object(key, store_key, &object),
            Some(_) if object.has_intents() && !bug::is_on(Bug::TxnReadIgnoresIntent) => return None,
            Some(_) if *result == ReplicaReply::Absent || object.is_vote(self.shared.role.ballot_base) => {
                token::seal(key, store_key, &object.seen_value())
            }
            Some(_) => return None,
        };
        let outcome = get::show(&object, get.rule, hlc::clock_of(now_wall_ms), get.without_values, context);
        let answered: Vec<NodeIndex> = iter::once(get.me).chain(get.peer).collect();
        let (need, epoch) = (answered.len() as u8, config.ring.epoch());
        Some(Reply {
            outcome,
            receipt: Receipt { answered, epoch, need, replicas: get.owner_count, ..Receipt::default() },
        })
    }
}

impl Shared {
    /// The owner that an ordinary get would ask too, if it is close and responds.
    fn confirming_owner(&self, route: &Route) -> Option<NodeIndex> {
        let peer = route.node(route.nearest_by_index(2).iter().find(|replica| !route.is_me(*replica))?);
        let is_calm = self.now >= self.confirmations_resume && !self.silences.is_any_silent(self.now);
        (is_calm && self.distances.farthest_ms() == 0 && !self.is_unreachable(peer)).then_some(peer)
    }
}
