//! Decides each version of the list of regions by single-decree Paxos, among the acceptors that the previous version
//! names. They are nodes of the primary region, so a change needs no majority of the regions.
//!
//! A ring change can replace all acceptors during a proposal. They therefore also store the accepted list in the
//! cluster settings, which the ring copies to its next acceptors, and they refuse the ballots of an epoch that was
//! *sealed* (closed) for that handover. Promises need no handover, because the ballots of a later epoch are higher.

use std::rc::Rc;

use dynamo::{
    bug::{self, Bug},
    ident::NodeId,
    layout::{Layout, MemberState, NodeIndex},
    operation::{ErrorCode, Failure},
    quorum::majority,
    settings::Settings,
};

use super::{
    Codec, Host, Membership, RegionId, RegionList, Replicator, Reply, Request, codec::structure, message::Ballot,
    sealed_epoch, tasks::Pending, unavailable,
};

/// From its highest bits, a version holds the number of takeovers (forced replacements of the primary), 8 bits for the
/// region that decided the last one, and 32 bits for the number of lists since.
pub(super) const TAKEOVER_SHIFT: u32 = 40;

/// The bits of a Paxos round above this shift hold the proposer's epoch. Old stored rounds may have 0 there.
const EPOCH_SHIFT: u32 = 32;

const ROUNDS_MAX: u64 = 5;

/// The longest random pause after the first round that another proposer has preempted.
const BACKOFF_MS: u64 = 50;

/// An acceptor's state for one version.
#[derive(Debug, Default)]
struct Vote {
    version: u64,
    promised: Ballot,
    accepted: Option<(Ballot, RegionList)>,
}

structure!(Vote { version, promised, accepted });

impl<H: Host> Replicator<H> {
    pub(super) async fn vote(&self, version: u64, ballot: Ballot, value: Option<RegionList>) -> Result<Reply, Failure> {
        let decided = self.decided_version();
        // A primary is replaced only once.
        let is_second_takeover = version as u32 == 0 && version >> TAKEOVER_SHIFT == decided >> TAKEOVER_SHIFT;
        let inherited = self.inherited_vote(version);
        // A vote on a later version proves that this one is decided. The settings with that vote also hold the decided
        // list.
        if version <= decided || is_second_takeover || inherited.as_ref().is_some_and(|it| it.1.version > version) {
            return Err(conflict());
        }
        self.check_unsealed(ballot)?;
        let mut votes = self.open_votes()?;
        let mut vote = votes.extract_if(.., |vote| vote.version == version).next().unwrap_or_default();
        if ballot >= vote.promised {
            vote = Vote { version, promised: ballot, accepted: value.map(|list| (ballot, list)).or(vote.accepted) };
        }
        let (promised, own) = (vote.promised, vote.accepted.clone());
        votes.push(vote);
        self.host.save_votes(&votes.encode())?;
        if let Some(accepted) = own.as_ref().filter(|it| it.0 == ballot) {
            let mut settings = Settings::default();
            // Within a version, the highest bytes win, and they begin with the ballot.
            settings.set_versioned(&vote_setting(version), accepted.encode(), version);
            self.host.merge_settings(settings).await?;
            // Check again: a handover that ran before the write completed has missed the vote.
            self.check_unsealed(ballot)?;
        }
        Ok(Reply::Voted { promised, accepted: own.into_iter().chain(inherited).max_by_key(|it| it.0) })
    }

    fn check_unsealed(&self, (round, _): Ballot) -> Result<(), Failure> {
        let is_sealed = (1..=sealed_epoch(&self.host.settings())).contains(&(round >> EPOCH_SHIFT));
        if is_sealed { Err(unavailable("the acceptors are changing")) } else { Ok(()) }
    }

    /// The latest vote of any acceptor in the settings, if it is on this version or a later one.
    fn inherited_vote(&self, version: u64) -> Option<(Ballot, RegionList)> {
        let stored = self.host.settings().get(&vote_setting(version))?.to_vec();
        <(Ballot, RegionList)>::decode(&stored).ok().filter(|(_, list)| list.version >= version)
    }

    /// This acceptor's votes on versions that are not decided.
    fn open_votes(&self) -> Result<Vec<Vote>, Failure> {
        let stored = self.host.votes()?;
        let votes = if stored.is_empty() { Ok(Vec::new()) } else { Vec::<Vote>::decode(&stored) };
        let mut votes = votes.map_err(|_| Failure::new(ErrorCode::Corrupt, "the votes on regions are damaged"))?;
        votes.retain(|vote| vote.version > self.decided_version());
        Ok(votes)
    }

    /// Settles a proposal that an acceptor has accepted, so that a failed command can't take effect days later.
    pub(super) async fn settle(self: &Rc<Self>, known: &Membership) -> Result<(), Failure> {
        let version = known.list.version + 1;
        let has_accepted = self.open_votes()?.iter().any(|vote| vote.version == version && vote.accepted.is_some());
        if has_accepted || self.is_leader() && self.inherited_vote(version).is_some() {
            self.pause(self.config.tick_ms).await;
            self.decide(known, RegionList { version, ..known.list.clone() }).await?;
        }
        Ok(())
    }

    fn decided_version(&self) -> u64 {
        self.host.membership().map_or(0, |known| known.list.version)
    }

    /// Proposes the list that follows `known`, in the primary region.
    pub(super) async fn decide(self: &Rc<Self>, known: &Membership, next: RegionList) -> Result<(), Failure> {
        if known.me != known.list.primary || next.version <= self.decided_version() {
            return Err(conflict());
        }
        if bug::is_on(Bug::RegionListDecidedAlone) {
            return self.announce(Membership { me: known.me, list: next });
        }
        self.propose(known.me, known.acceptors(), next).await
    }

    /// Adopts and announces the list that is decided for this version. Fails if that is another one.
    pub(super) async fn propose(
        self: &Rc<Self>,
        me: RegionId,
        ids: &[NodeId],
        next: RegionList,
    ) -> Result<(), Failure> {
        let (version, mut round, mut maybe_applied) = (next.version, 0, false);
        for attempt in 1..=ROUNDS_MAX {
            let ring = self.host.ring();
            let quorums = Self::quorums(ring.newest(), ids);
            round = (ring.epoch() << EPOCH_SHIFT).max(round) + 1;
            let ballot = (round, self.host.random());
            if let Some(accepted) = self.collect(&quorums, (version, ballot, None), &mut round).await {
                let list = accepted.into_iter().max_by_key(|it| it.0).map_or_else(|| next.clone(), |it| it.1);
                maybe_applied |= list == next;
                if self.collect(&quorums, (version, ballot, Some(&list)), &mut round).await.is_some() {
                    self.announce(Membership { me, list }).map_err(Failure::after_another)?;
                }
            }
            match self.host.membership() {
                Some(known) if known.list == next => return Ok(()),
                Some(known) if known.list.version >= version => return Err(conflict()),
                Some(_) | None => self.host.sleep(self.host.random() % (attempt * BACKOFF_MS)).await,
            }
        }
        let message =
            "the primary region's acceptors are changing, or no majority responded; see `quorate status` there";
        Err(Failure { maybe_applied, ..unavailable(message) })
    }

    /// The listed acceptors that are still members and the ring's own, each with how many must agree. The ring's own
    /// decide alone once no listed one is left, so they must also take part before that.
    fn quorums(layout: &Layout, ids: &[NodeId]) -> Vec<(Vec<NodeIndex>, usize)> {
        let is_present = |node: &NodeIndex| {
            layout.member(*node).is_some_and(|it| matches!(it.state, MemberState::Active | MemberState::Leaving))
        };
        let present: Vec<NodeIndex> = ids.iter().filter_map(|id| layout.index_of(*id)).filter(is_present).collect();
        let need = majority(present.len(), ids.len() - present.len());
        let mut quorums = vec![(present, need), (layout.electors.clone(), majority(layout.electors.len(), 0))];
        quorums.dedup();
        quorums
    }

    /// Runs one phase, and raises `round` to the highest of its epoch. Returns what the quorums have accepted, if all
    /// agree.
    async fn collect(
        self: &Rc<Self>,
        quorums: &[(Vec<NodeIndex>, usize)],
        (version, ballot, value): (u64, Ballot, Option<&RegionList>),
        round: &mut u64,
    ) -> Option<Vec<(Ballot, RegionList)>> {
        let ask = |node: &NodeIndex| self.ask_node(*node, Request::Vote { version, ballot, value: value.cloned() });
        let mut values = Vec::new();
        for (acceptors, need) in quorums {
            let (mut calls, mut need) = (Pending::new(acceptors.iter().map(ask)), *need);
            while need > 0 {
                if let Ok(Reply::Voted { promised, accepted }) = calls.next().await? {
                    if promised.0 >> EPOCH_SHIFT > *round >> EPOCH_SHIFT {
                        self.host.fetch_layout(promised.0 >> EPOCH_SHIFT);
                        return None;
                    }
                    *round = promised.0.max(*round);
                    if promised != ballot {
                        return None;
                    }
                    need -= 1;
                    values.extend(accepted);
                }
            }
        }
        Some(values)
    }

    /// A node that misses the announcement gets the list with its next call.
    fn announce(self: &Rc<Self>, decided: Membership) -> Result<(), Failure> {
        self.adopt(&decided)?;
        let (this, regions): (_, Vec<_>) = (Rc::clone(self), decided.list.regions.iter().map(|it| it.id).collect());
        self.spawn(async move { drop(this.survey(&regions).await) });
        Ok(())
    }
}

/// A takeover has an entry for its deciding region's rank, because lower versions remain open if it fails.
fn vote_setting(version: u64) -> String {
    if version as u32 == 0 { format!("regions.takeover.{}", (version >> 32) as u8) } else { "regions.vote".into() }
}

pub(super) fn conflict() -> Failure {
    Failure::new(ErrorCode::Conflict, "the regions were changed concurrently; see `quorate region status`")
}
