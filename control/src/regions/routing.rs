//! Sends and receives the calls of cross-region replication, which also propagate the list of regions.
//!
//! Both sides of every call end up with the newer list, and a callee stores the caller's list before it reads anything.
//! So once a sync has read from an owner, that owner no longer acts on an older list.

use std::{pin::Pin, rc::Rc};

use dynamo::{
    layout::NodeIndex,
    operation::{ErrorCode, Failure},
};

use super::{
    Call, Host, ImportTag, Link, LocalState, Membership, Phase, Query, Region, RegionId, RegionList, Replicator, Reply,
    Report, Request, Response, Target, unavailable,
};

/// A call may need a retry to send the list, one to obtain the token, and one more if either has changed meanwhile.
const ATTEMPTS_MAX: usize = 4;

/// Ticks between pings of a region that responds.
const PING_TICKS: u64 = 2;

/// The origin of a call, as authenticated by its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    OwnRing,
    OtherRing,
}

impl<H: Host> Replicator<H> {
    pub async fn receive(self: &Rc<Self>, origin: Origin, call: Call) -> Response {
        let (from, lineage, version) = (call.from, call.lineage, call.version);
        let reply = match self.admit(origin, &call).await {
            Ok(None) => match call.request {
                Request::Records { queries, needs_all } => {
                    Box::pin(self.ask_owners(queries, needs_all, Some(call.token))).await
                }
                request => self.serve(request).await,
            },
            Ok(Some(reply)) => Ok(reply),
            Err(failure) => Err(failure),
        };
        // An old copy of the primary may have decided lists of its own. A token is only valid with the latest list.
        if origin == Origin::OtherRing && self.link(from).is_ok_and(|link| !self.is_verified(&link)) {
            return Response { newer: None, token: 0, reply };
        }
        let is_newer = |known: &&Membership| {
            known.list.version > version && (origin == Origin::OwnRing || known.list.lineage == lineage)
        };
        Response { newer: self.host.membership().as_deref().filter(is_newer).cloned(), token: self.token(), reply }
    }

    /// Fetches the list from a member that has reported a newer term.
    pub async fn learn_from(self: &Rc<Self>, node: NodeIndex) {
        // If this fails, the member's next reply reports the term again.
        let _ = self.ask_node(node, Request::Ping).await;
    }

    /// Admits a call. Returns `None` if the request should be served.
    async fn admit(self: &Rc<Self>, origin: Origin, call: &Call) -> Result<Option<Reply>, Failure> {
        let refuse = |message| Err(Failure::new(ErrorCode::WrongCluster, message));
        let known = self.host.membership();
        if origin == Origin::OtherRing {
            match known.as_deref().filter(|known| !self.may_rejoin(known, call)) {
                _ if !self.is_member() => {
                    return refuse("the node at this address is not a member of its ring");
                }
                _ if call.to == RegionId::default() && call.request == Request::Survey => return Ok(None),
                _ if matches!(
                    call.request,
                    Request::Replica { .. } | Request::Tagged { .. } | Request::Vote { .. } | Request::Generation(..)
                ) || call.version == 0 =>
                {
                    return refuse("only members of the ring may send this request");
                }
                Some(known) if (known.list.lineage, known.me) != (call.lineage, call.to) => {
                    return refuse("the node at this address belongs to a different region");
                }
                Some(known) if is_removed(known, call.from) => return refuse("the calling region was removed"),
                None if call.list.as_ref().is_some_and(|list| {
                    let ring = list.region(call.to).map(|region| region.ring.id);
                    list.phase(call.to) != Some(Phase::Joining) || ring != Some(self.host.ring().newest().cluster)
                }) =>
                {
                    return refuse("the node at this address is not part of the region, or has lost its data");
                }
                // The caller may not send its list yet.
                _ if matches!(call.request, Request::Witness(..)) => return Ok(None),
                Some(_) | None => {}
            }
        }
        if call.version > known.as_ref().map_or(0, |known| known.list.version) {
            let Some(list) = call.list.clone() else { return Ok(Some(Reply::NeedsList)) };
            if known.is_none() && origin == Origin::OtherRing {
                self.check_still_empty().await?;
                if self.host.membership().is_some() {
                    return Box::pin(self.admit(origin, call)).await;
                }
            }
            self.adopt(&Membership { me: call.to, list })?;
        }
        if origin == Origin::OtherRing
            && let Ok(link) = self.link(call.from)
        {
            if call.request.needs_verification() && !self.is_verified(&link) {
                self.verify(&link).await?;
                return Box::pin(self.admit(origin, call)).await;
            }
            link.has_traffic.update(|had| had || call.request.moves_records());
        }
        let imports = matches!(&call.request, Request::Records { queries, .. } if queries.iter().any(Query::is_import));
        let is_stale = imports && call.token != self.token();
        Ok(is_stale.then_some(Reply::NeedsToken))
    }

    /// Fails unless this ring is empty or has joined meanwhile. Clients may have written to it since the primary
    /// checked, and their strong writes or users would override the cluster's. Concurrent calls share one survey.
    async fn check_still_empty(self: &Rc<Self>) -> Result<(), Failure> {
        let mut is_empty = false;
        if self.is_checking_empty.replace(true) {
            self.changed.until(|| !self.is_checking_empty.get()).await;
        } else {
            is_empty = matches!(self.survey_ring().await, Report { records: 0, has_users: false, .. });
            self.is_checking_empty.set(false);
            self.changed.notify();
        }
        if is_empty || self.host.membership().is_some() {
            return Ok(());
        }
        Err(unavailable("it has data or users of its own; remove it, and start its nodes on empty directories"))
    }

    /// Whether this node may take the later id that a call gives it. A cancelled join can reach a ring after the
    /// primary has found it unlinked and added it again. A node with records must not rejoin: they may have been reaped
    /// since.
    fn may_rejoin(&self, Membership { me, list }: &Membership, call: &Call) -> bool {
        let is_later = call.lineage == list.lineage && call.to.0 > list.version;
        is_later && !list.is_open(*me) && matches!(self.host.state(), LocalState { records: 0, hints: 0, .. })
    }

    /// Owners refuse the writes of a node that audits omit, even while the layout still lists it.
    pub(super) fn is_member(&self) -> bool {
        self.check_audited(&[self.host.sender().id]).is_ok()
    }

    pub(super) fn adopt(self: &Rc<Self>, membership: &Membership) -> Result<(), Failure> {
        self.host.save_membership(membership)?;
        self.on_list_changed();
        Ok(())
    }

    fn serve(self: &Rc<Self>, request: Request) -> Pin<Box<dyn Future<Output = Result<Reply, Failure>> + '_>> {
        match request {
            Request::Ping => Box::pin(async { Ok(Reply::Done) }),
            Request::Records { queries, needs_all } => Box::pin(self.ask_owners(queries, needs_all, None)),
            Request::Pinned { token, queries } => Box::pin(self.import_pinned(token, queries)),
            Request::Replica { sender, queries } => {
                Box::pin(self.answer_queries(ImportTag::default(), sender, queries))
            }
            Request::Tagged { tag, sender, queries } => Box::pin(self.answer_queries(tag, sender, queries)),
            Request::Execute { operations, budget_ms } => {
                Box::pin(async move { self.execute(operations, budget_ms).await.map(Reply::Executed) })
            }
            Request::ExecuteBy { operations, budget_ms, deadline_ms } => {
                Box::pin(self.execute_by(operations, budget_ms, deadline_ms))
            }
            Request::Report => Box::pin(async { Ok(Reply::Report(self.drained_report().await)) }),
            Request::Survey => Box::pin(async { Ok(Reply::Report(self.survey_ring().await)) }),
            Request::Shared { tables, buckets } => Box::pin(async move { Ok(self.shared(tables, buckets)) }),
            Request::SetBucket { name, before, after } => Box::pin(self.set_bucket_as_primary(name, before, after)),
            Request::MakeStrong { name, properties } => Box::pin(self.overwrite_bucket(name, properties)),
            Request::Barrier { id, salt, bits } => Box::pin(self.poll_barrier(id, salt, bits)),
            Request::Witness(series, generation) => Box::pin(self.witness(series, generation)),
            Request::Generation(series, generation, epoch) => {
                Box::pin(self.merge_generation(series, generation, epoch))
            }
            Request::Hurry { full } => {
                self.host.hurry(full);
                Box::pin(async { Ok(Reply::Done) })
            }
            Request::Vouch(node) => Box::pin(async move { self.vouch(node) }),
            Request::Command(command) => Box::pin(async { self.command(command).await.map(|()| Reply::Done) }),
            Request::TakeOver(list) => Box::pin(async { self.take_over(list).await.map(|()| Reply::Done) }),
            Request::Vote { version, ballot, value } => Box::pin(self.vote(version, ballot, value)),
        }
    }

    /// Asks a member of this ring, which may be this node.
    pub(super) async fn ask_node(self: &Rc<Self>, node: NodeIndex, request: Request) -> Result<Reply, Failure> {
        if Some(node) == self.host.me() {
            self.serve(request).await
        } else {
            self.send(Target::Node(node), request).await
        }
    }

    /// Asks the gateway of a region. For its own region, this node is the gateway.
    pub(super) async fn ask_region(self: &Rc<Self>, id: RegionId, request: Request) -> Result<Reply, Failure> {
        let known = self.membership()?;
        if id == known.me {
            return self.serve(request).await;
        }
        self.ask_ring(known.list.region(id).ok_or_else(|| unavailable("the region was removed"))?, request).await
    }

    pub(super) async fn ask_ring(self: &Rc<Self>, region: &Region, request: Request) -> Result<Reply, Failure> {
        self.send(Target::Region(region), request).await.map_err(|failure| {
            if matches!(failure.code, ErrorCode::WrongCluster | ErrorCode::ShuttingDown) {
                self.host.change_gateway(region.id);
            }
            let note = self.old_copy_note(region.id, &region.name).unwrap_or_default();
            Failure { message: format!("region {}: {}{note}", region.name, failure.message).into(), ..failure }
        })
    }

    pub(super) async fn send(self: &Rc<Self>, target: Target<'_>, request: Request) -> Result<Reply, Failure> {
        let known = self.host.membership();
        let (from, lineage, version) =
            known.as_ref().map(|known| (known.me, known.list.lineage, known.list.version)).unwrap_or_default();
        let to = if let Target::Region(region) = target { region.id } else { from };
        let link = self.links.borrow().get(&to).cloned();
        let token = link.as_ref().map_or(0, |link| link.token.get());
        let mut call = Call { from, to, lineage, version, list: None, token, request };
        for _ in 0..ATTEMPTS_MAX {
            if let Some(link) = link.as_ref().filter(|_| call.request.needs_verification() || call.list.is_some()) {
                Box::pin(self.verify(link)).await?;
                link.has_traffic.update(|had| had || call.request.moves_records());
            }
            let Response { newer, token, reply } = self.host.call(target, &call, call.request.timeout_ms()).await?;
            if let Some(newer) = newer {
                self.learn(target, newer).map_err(Failure::after_another)?;
            }
            let reply = reply?;
            if let Some(link) = link.as_ref().filter(|_| reply == Reply::NeedsToken || call.request == Request::Ping) {
                if link.token.get() != token {
                    match Box::pin(self.confirm_membership()).await {
                        Ok(()) => link.token.set(token),
                        Err(_) if call.request == Request::Ping => {}
                        Err(failure) => return Err(failure),
                    }
                }
                call.token = token;
            }
            match reply {
                Reply::NeedsList => call.list = known.as_ref().map(|known| known.list.clone()),
                Reply::NeedsToken => {}
                reply => return Ok(reply),
            }
        }
        Err(unavailable("the gateway kept changing; nothing was done"))
    }

    fn learn(self: &Rc<Self>, source: Target<'_>, newer: Membership) -> Result<(), Failure> {
        match (source, self.host.membership()) {
            (Target::Node(_), _) => self.adopt(&newer),
            // Stored under the old id, this version would keep the ring from taking its new one.
            (Target::Region(_), Some(known)) if self.was_added_again(&known, &newer.list) => Ok(()),
            (Target::Region(_), Some(known)) if !is_removed(&known, newer.me) => {
                self.adopt(&Membership { me: known.me, ..newer })
            }
            (Target::Region(_), _) => Ok(()),
        }
    }

    fn was_added_again(&self, Membership { me, list }: &Membership, newer: &RegionList) -> bool {
        let ring = self.host.ring().newest().cluster;
        !list.is_open(*me) && newer.regions.iter().any(|region| region.ring.id == ring && region.id != *me)
    }

    /// Pings a region, forever. While it does not respond, nothing else is sent to it in the background.
    pub(super) async fn monitor(self: &Rc<Self>, link: &Link) {
        loop {
            let began = self.host.now();
            let pinged = self.ask_region(link.region, Request::Ping).await;
            let round_trip_ms = self.host.now().since(began);
            let error = if pinged.is_ok() { self.verify(link).await.err() } else { pinged.err() };
            let is_up = error.is_none();
            let was_down = link.error.replace(error.map(|failure| failure.message.to_string())).is_some();
            if is_up {
                link.round_trip_ms.set(round_trip_ms);
            }
            if is_up && was_down {
                link.ready.notify();
            }
            self.pause(self.config.tick_ms * if is_up { PING_TICKS } else { 1 }).await;
        }
    }
}

/// An unknown region with a higher id was added by a list that this node does not have yet.
fn is_removed(known: &Membership, region: RegionId) -> bool {
    known.list.region(region).is_none() && region.0 <= known.list.version
}
