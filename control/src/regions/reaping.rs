//! Extends tombstone purging across regions. The primary region leads each *audit*, the check that no older copy of a
//! record is left ([`dynamo::reap`]), and this module runs the other regions' part.
//!
//! Even when every owner in every region has a tombstone, an older copy can still be in a send queue, in a sync, on the
//! network, or at the node that received it from another region (the *gateway*). [`Replicator::drain`] finishes what a
//! node is sending, and then refuses what was sent to it earlier. So no such copy is left once every node has drained
//! after all nodes of the *other* regions did. The secondary regions therefore run a *barrier*, an audit that removes
//! nothing, both before and after the primary's own drain. An unreachable gateway does not drain, so
//! [`super::import_fence`] refuses what it holds.

use std::rc::Rc;

use dynamo::{
    bug::{self, Bug},
    ident::{NodeId, StoreKey},
    layout::NodeIndex,
    operation::Failure,
    quorum::majority,
    reap::{self, Notes, RegionAsk},
};

use super::{
    Answer, Host, Link, Query, RegionId, Replicator, Reply, Request, RingInfo,
    stream::BATCH_INTERVAL_MS,
    sync::Direction,
    tasks::{Pending, join_all},
    unavailable, unexpected,
};

const BARRIER_POLL_MS: u64 = 50;

/// How long a drain waits for the queues to empty before it leaves their records to anti-entropy.
const QUEUE_WAIT_MS: u64 = 1_000;

/// The number of barriers whose results are kept. Abandoned audits may still poll theirs, and must not evict the
/// current audit's result.
const BARRIERS_MAX: usize = 8;

/// The message prefix of another region's failure, which reaches the audit leader through the node that made the call.
const REGION: &str = "region ";

/// Returns "region NAME" if that region caused a node's audit step to fail.
pub(crate) fn failed_region(failure: &Failure) -> Option<&str> {
    failure.message.split_once(':').map(|(name, _)| name).filter(|name| name.starts_with(REGION))
}

/// A barrier that this node was asked to lead.
pub(super) struct Barrier {
    id: u64,
    /// `Ok(None)` while the barrier runs.
    result: Result<Option<Notes>, Failure>,
}

impl<H: Host> Replicator<H> {
    /// The last step of [`reap::Job::Drain`]. The records of the drained operations must already have been passed in.
    pub async fn drain(self: &Rc<Self>) -> Result<(), Failure> {
        let links = self.links().into_iter().filter(|_| !bug::is_on(Bug::ReapIgnoresQueue));
        let links: Vec<(u64, Rc<Link>)> = links.map(|link| (link.queue.borrow().next_serial(), link.clone())).collect();
        let until = self.host.now().after(QUEUE_WAIT_MS);
        for (serial, link) in links {
            while link.queue.borrow().has_waiting_below(serial) && self.host.now() < until {
                self.host.sleep(BATCH_INTERVAL_MS).await;
            }
            link.queue.borrow_mut().discard_below(serial).iter().for_each(|key| self.mark_dirty(&link, key));
        }
        self.fetch_import_fence().await?;
        self.token.set(self.host.random());
        // Drain twice, because a finished sync may leave an import that is still waiting for its slowest owner.
        self.in_flight.drain().await;
        self.in_flight.drain().await;
        Ok(())
    }

    /// Must succeed between receiving a token and using it. A node that was removed from its ring was not drained, and
    /// may be unaware of its removal. The acceptors in the latest list do know, because no audit runs while one of them
    /// is itself removed.
    pub(super) async fn confirm_membership(self: &Rc<Self>) -> Result<(), Failure> {
        let (known, ring, me) = (self.membership()?, self.host.ring(), self.host.sender().id);
        if known.acceptors().contains(&me) {
            return Ok(());
        }
        let acceptors = known.acceptors().iter().filter_map(|id| ring.newest().index_of(*id));
        let mut calls = Pending::new(acceptors.map(|node| self.ask_node(node, Request::Vouch(me))));
        let mut vouched = 0;
        while let Some(reply) = calls.next().await {
            vouched += usize::from(reply.is_ok());
            if reply == Ok(Reply::Done) || vouched >= majority(known.acceptors().len(), 0) {
                return Ok(());
            }
        }
        Err(unavailable("the acceptors of this node's ring do not confirm that the node is a member"))
    }

    /// Serves [`Request::Vouch`].
    pub(super) fn vouch(&self, node: NodeId) -> Result<Reply, Failure> {
        self.check_audited(&[node]).map(|()| if self.has_import_fence() { Reply::NeedsMajority } else { Reply::Done })
    }

    /// Fails unless the listed acceptors learn from an audit which nodes it omits. With absent nodes, it only reaches a
    /// majority of the layout's.
    fn check_acceptors(&self, listed: &[NodeId]) -> Result<(), Failure> {
        if self.has_import_fence() && listed != RingInfo::of(self.host.ring().newest()).acceptors {
            return Err(unavailable("the ring is changing"));
        }
        self.check_audited(listed)
    }

    /// Fails unless audits of this ring wait for all of these nodes.
    pub(super) fn check_audited(&self, nodes: &[NodeId]) -> Result<(), Failure> {
        let (ring, departures) = (self.host.ring(), self.host.departures());
        let audited = reap::participants(ring.newest(), &departures).filter(|(index, id)| {
            nodes.contains(id) && (ring.newest().is_active(*index) || !departures.is_locked_out(*id))
        });
        if audited.count() == nodes.len() { Ok(()) } else { Err(unavailable("the ring is changing")) }
    }

    /// Executes a [`reap::Ask::Regions`] in all other regions.
    pub async fn answer_audit(self: &Rc<Self>, ask: RegionAsk) -> Result<reap::Reply, Failure> {
        let (known, links) = (self.membership()?, self.links());
        if known.list.change.is_some() || !known.list.is_open(known.me) {
            return Err(unavailable("the regions are changing"));
        }
        self.check_acceptors(known.acceptors())?;
        let queries: Vec<Query> = match ask {
            RegionAsk::Confirm { records } => records.into_iter().map(|it| Query::Confirm(it.0, it.1)).collect(),
            RegionAsk::Remove { clock, records } => records.iter().map(|it| Query::Remove(it.0, it.1, clock)).collect(),
            RegionAsk::Hurry { full } => {
                let primary = known.list.decider().ok_or_else(unexpected)?;
                return self.ask_region(primary, Request::Hurry { full }).await.map(|_| reap::Reply::Working);
            }
            RegionAsk::Barrier { salt } => {
                let mut notes = Notes::new(salt);
                for result in join_all(links.iter().map(|link| self.run_barrier(link.region, salt))).await {
                    notes.join(&result?);
                }
                self.outdate_copies().await?;
                self.raise_import_fence().await?;
                return Ok(reap::Reply::Fenced(notes));
            }
        };
        let mut verdicts = vec![true; queries.len()];
        let answers = join_all(links.iter().map(|link| self.flags(link, known.me, &queries))).await;
        for (link, flags) in links.iter().zip(answers) {
            let flags = flags.map_err(|failure| match failed_region(&failure) {
                Some(_) => failure,
                None => unavailable(format!("{REGION}{}: {}", known.list.name(link.region), failure.message)),
            })?;
            verdicts.iter_mut().zip(flags).for_each(|(by_all, by_one)| *by_all &= by_one);
        }
        Ok(reap::Reply::Records(verdicts))
    }

    async fn flags(self: &Rc<Self>, link: &Link, me: RegionId, queries: &[Query]) -> Result<Vec<bool>, Failure> {
        let (mut flags, mut differing) = (Vec::new(), Vec::<StoreKey>::new());
        for (query, answer) in queries.iter().zip(self.query(link.region, queries, true).await?.answers) {
            flags.push(answer == Answer::Flag(true));
            match (query, answer) {
                (Query::Confirm(key, _), Answer::Flag(false)) => differing.push(*key),
                (_, Answer::Flag(_) | Answer::OwnerAbsent) => {}
                (Query::Remove(key, ..), _) => differing.push(*key),
                (_, other) => return Err(other.into_failure()),
            }
        }
        // So that the next audit can remove them.
        for (source, sink) in [(link.region, me), (me, link.region)] {
            self.transfer(link, Direction { source, sink, needs_all: true }, &differing).await?;
        }
        Ok(flags)
    }

    async fn run_barrier(self: &Rc<Self>, region: RegionId, salt: u64) -> Result<Notes, Failure> {
        let request = Request::Barrier { id: self.host.random(), salt, bits: self.host.ring().newest().partition_bits };
        // A leader runs no barrier during its own audit, so two former primaries could wait for each other forever.
        while self.membership()?.role().is_primary {
            match self.ask_region(region, request.clone()).await? {
                Reply::Barrier(Some(notes)) => return Ok(notes),
                Reply::Barrier(None) => self.host.sleep(BARRIER_POLL_MS).await,
                _ => return Err(unexpected()),
            }
        }
        Err(unavailable("this region is no longer the primary"))
    }

    pub(super) async fn poll_barrier(self: &Rc<Self>, id: u64, salt: u64, bits: u8) -> Result<Reply, Failure> {
        let (ring, needs_all) = (self.host.ring(), !self.tolerates_absence());
        let mut members = (0..ring.newest().members.len() as u16).map(NodeIndex);
        let leader = members.find(|node| ring.newest().is_active(*node) && (needs_all || self.is_up(*node)));
        let leader = leader.ok_or_else(|| unavailable("no member of the ring responds"))?;
        if Some(leader) != self.host.me() {
            // The pause keeps two nodes that disagree on the leader from spinning until their layouts agree.
            self.host.sleep(BATCH_INTERVAL_MS).await;
            return self.ask_node(leader, Request::Barrier { id, salt, bits }).await;
        }
        let mut barriers = self.barriers.borrow_mut();
        // While another barrier runs, the caller keeps polling.
        if let Some(barrier) = barriers.iter().find(|barrier| barrier.id == id || barrier.result == Ok(None)) {
            return barrier.result.clone().map(Reply::Barrier);
        }
        let known = self.membership()?;
        if barriers.len() == BARRIERS_MAX {
            barriers.remove(0);
        }
        barriers.push(Barrier { id, result: Ok(None) });
        let this = Rc::clone(self);
        self.spawn(async move {
            let result = this.lead_barrier(salt, bits).await.map(Some);
            let result = this.check_acceptors(known.acceptors()).and(result);
            if let Some(running) = this.barriers.borrow_mut().last_mut() {
                running.result = result;
            }
        });
        Ok(Reply::Barrier(None))
    }

    async fn lead_barrier(self: &Rc<Self>, salt: u64, bits: u8) -> Result<Notes, Failure> {
        self.outdate_copies().await?;
        let is_raised = self.raise_import_fence().await?;
        let notes = self.host.barrier(salt, bits).await?;
        // The ring may have got custodians in between.
        if is_raised || !self.has_import_fence() { Ok(notes) } else { Err(unavailable("the ring is changing")) }
    }
}
