//! Adds, removes and promotes regions. Each change has several phases, which are recorded in the replicated list of
//! regions. The operator's command commits only the first phase. The leading node of the primary region commits each
//! further one when the regions report that the work is done, so a change survives any restart.

use std::rc::Rc;

use dynamo::{
    bug::{self, Bug},
    ident::is_bucket_name,
    operation::{ErrorCode, Failure},
    version::register::Ballot,
};

use super::{
    Change, Host, Membership, OWNERS_MAX, Phase, Region, RegionId, RegionList, Replicator, Report, Request, RingInfo,
    codec::variants,
    consensus::{TAKEOVER_SHIFT, conflict},
    invalid,
    list::TAKEOVER_UNIT,
    report::FOUNDING_TERM,
    tasks::join_all,
    unavailable,
};

/// How often the leader checks a change. During a promotion, strong operations wait for it.
const POLL_MS: u64 = 25;

/// The list is updated when a ring's epoch has risen by this much.
const EPOCH_DRIFT_MAX: u64 = 64;

/// How far a lost primary's epoch may have advanced beyond the one in the list.
const LOST_EPOCHS: u64 = 1_024;

/// How long a forced removal waits for the remaining regions to notice the loss. More than the time between pings.
const NOTICE_TICKS: u64 = 3;

/// After this many ticks without progress, a promotion lets the primary resume, and prepares again.
const HANDOVER_TICKS_MAX: u64 = 30;

const ENDPOINTS_MAX: usize = 64;

/// How many times a command is replanned because the leader changed the list first.
const CONFLICTS_MAX: usize = 3;

/// An operator's command to change the regions. All commands are safe to retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Links an empty ring. For an existing region, replaces its endpoints and cancels its removal. The first command
    /// also names the ring that receives it.
    Add { name: String, endpoints: Vec<String>, own_name: Option<String>, own_endpoints: Vec<String> },
    /// Removes a region after the others have copied its data.
    Remove { name: String },
    /// Removes regions at once. If the primary is among them, the region that receives the command takes over.
    ForceRemove { names: Vec<String> },
    /// Makes a region the primary. Naming the current primary cancels a promotion.
    Promote { name: String },
}

variants!(Command {
    0 Add { name, endpoints, own_name, own_endpoints }, 1 Remove { name }, 2 ForceRemove { names }, 3 Promote { name },
});

/// The state of the current phase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The progress of the phase's sync passes, in thousandths.
    pub permille: u32,
    /// Any other condition that the phase is waiting for.
    pub obstacle: Option<String>,
}

type Reports = [(RegionId, Result<Report, Failure>)];

impl<H: Host> Replicator<H> {
    /// Starts a change. Any node of any region accepts commands.
    pub async fn command(self: &Rc<Self>, command: Command) -> Result<(), Failure> {
        for _ in 0..CONFLICTS_MAX {
            match self.try_command(&command).await {
                Err(failure) if failure.code == ErrorCode::Conflict => {}
                result => return result,
            }
        }
        Err(conflict())
    }

    async fn try_command(self: &Rc<Self>, command: &Command) -> Result<(), Failure> {
        let known = match (self.host.membership(), command) {
            (None, Command::Add { own_name, own_endpoints, .. }) => self.founding(own_name, own_endpoints).await?,
            _ => Membership::clone(&*self.membership()?),
        };
        let list = &known.list;
        // Taken before the other ring is surveyed, so that of two rings that add each other, at least one notices.
        let _founder = (list.term == FOUNDING_TERM).then(|| Rc::clone(&self.founders));
        if list.region(known.me).is_none() {
            return Err(invalid("this region was removed; send the command to another one"));
        }
        let lost = match command {
            Command::ForceRemove { names } => names.iter().map(|name| Ok(list.named(name)?.id)).collect(),
            _ => Ok::<Vec<_>, Failure>(Vec::new()),
        }?;
        if lost.contains(&list.primary) {
            return self.replace_primary(&known, &lost).await;
        }
        if known.me != list.primary {
            return self.ask_region(list.primary, Request::Command(command.clone())).await.map(drop);
        }
        let next = match command {
            Command::Add { name, endpoints, own_name, own_endpoints } => {
                let mut next = self.adding(list, name, endpoints).await?;
                if let Some(own) = own_name.as_ref().filter(|_| !own_endpoints.is_empty()) {
                    let (id, endpoints) = (list.named(own)?.id, described(own, own_endpoints)?.endpoints);
                    next.regions.iter_mut().filter(|it| it.id == id).for_each(|it| it.endpoints.clone_from(&endpoints));
                }
                Some(next)
            }
            Command::ForceRemove { .. } => Some(without(list, &lost)),
            Command::Remove { name } => removing(list, list.named(name)?.id)?,
            Command::Promote { name } => promoting(list, list.named(name)?.id)?,
        };
        let Some(next) = next else { return Ok(()) };
        // A change that could not finish must not begin: it would close a region or block other changes.
        if let Some(Change { region, phase: Phase::Draining | Phase::Preparing }) = next.change
            && next.change != list.change
        {
            let report = Report::of(self.ask_region(region, Request::Survey).await?)?;
            if next.phase(region) == Some(Phase::Draining) {
                check_complete(list.name(region), &report)?;
                let pings = join_all(known.others().map(|other| self.ask_ring(other, Request::Ping))).await;
                if let Some(failure) = pings.into_iter().find_map(Result::err) {
                    let why = failure.message;
                    return Err(unavailable(format!("a removal needs every region ({why}); nothing was changed")));
                }
            }
        }
        self.decide(&known, next).await
    }

    /// The list before the first one, which is never stored: this ring alone.
    async fn founding(self: &Rc<Self>, name: &Option<String>, endpoints: &[String]) -> Result<Membership, Failure> {
        let Report { ring, term: 0 | FOUNDING_TERM, .. } = self.survey_ring().await else { return Err(conflict()) };
        let name = name.as_ref().ok_or_else(|| invalid("this cluster needs a region name too: pass --this-region"))?;
        let me = RegionId(1);
        let regions = vec![Region { id: me, ring, ..described(name, endpoints)? }];
        let (lineage, change) = (self.host.random(), None);
        let list = RegionList {
            lineage,
            version: 1,
            term: FOUNDING_TERM,
            regions,
            primary: me,
            change,
            ballot_base: 0,
            floor_clock: 0,
            peak_owners: 0,
        };
        Ok(Membership { me, list })
    }

    async fn adding(
        self: &Rc<Self>,
        list: &RegionList,
        name: &str,
        endpoints: &[String],
    ) -> Result<RegionList, Failure> {
        let mut region = described(name, endpoints)?;
        let report = Report::of(self.ask_ring(&region, Request::Survey).await?)?;
        let same = list.regions.iter().position(|known| known.ring.id == report.ring.id);
        if let Some(at) = same.filter(|at| list.regions[*at].name.eq_ignore_ascii_case(name) && list.version > 1) {
            if report.term <= FOUNDING_TERM && list.phase(list.regions[at].id) != Some(Phase::Joining) {
                return Err(invalid(format!(
                    "{name} has lost its data; remove it with --allow-data-loss, then add it"
                )));
            }
            let mut next = match list.phase(list.regions[at].id) {
                Some(Phase::Draining | Phase::Leaving) => list.with_change(None),
                _ => RegionList { version: list.version + 1, ..list.clone() },
            };
            next.regions[at].endpoints = region.endpoints;
            return Ok(next);
        }
        check_idle(list)?;
        let owners = usize::from(list.owners());
        let problem = match same {
            Some(at) => format!(
                "the cluster at these endpoints is region {}, or has the same cluster.members",
                list.regions[at].name
            ),
            None if list.named(name).is_ok() => format!("another cluster is named {name} already"),
            None if report.term == FOUNDING_TERM => {
                "that cluster is adding a region itself; send the command to only one of the two".into()
            }
            None if report.term > 0 => "that cluster is or was a region; start its nodes on empty directories".into(),
            None if report.records > 0 => "a new region must be empty, but that cluster has data".into(),
            None if report.has_users => "a new region gets its users, limits and settings from the others, but that \
                cluster has or had its own; start its nodes on empty directories"
                .into(),
            None if owners + usize::from(report.ring.replicas) > OWNERS_MAX => {
                format!("all regions together may have at most {OWNERS_MAX} replicas of a key")
            }
            None => {
                check_complete(name, &report)?;
                (region.id, region.ring) = (RegionId(list.version + 1), report.ring);
                for (bucket, properties) in &self.host.ring().newest().buckets {
                    region.check_bucket(bucket, properties)?;
                }
                let mut next = list.with_change(Some(Change { region: region.id, phase: Phase::Joining }));
                next.regions.push(region);
                return Ok(next);
            }
        };
        Err(invalid(problem))
    }

    /// The first remaining region decides, so that two regions can't both take over.
    async fn replace_primary(self: &Rc<Self>, known: &Membership, lost: &[RegionId]) -> Result<(), Failure> {
        let Membership { me, list } = known;
        if lost.contains(me) || list.phase(*me) == Some(Phase::Joining) {
            return Err(invalid("send the command to the active region that is to become the primary"));
        }
        let mut next = without(list, lost);
        next.regions.retain(|region| list.phase(region.id) != Some(Phase::Joining));
        let responds = |id: RegionId| {
            let name = list.name(id);
            invalid(format!(
                "region {name} still responds; use `quorate region promote`, or stop all nodes of {name} first"
            ))
        };
        let pings = join_all(lost.iter().map(|id| self.ask_region(*id, Request::Ping))).await;
        if let Some((id, _)) = lost.iter().zip(pings).find(|(_, ping)| ping.is_ok()) {
            return Err(responds(*id));
        }
        // Time for the remaining regions to notice the loss too.
        self.host.sleep(NOTICE_TICKS * self.config.tick_ms).await;
        let asked: Vec<RegionId> = next.regions.iter().map(|region| region.id).collect();
        for (region, (_, report)) in next.regions.iter_mut().zip(self.survey(&asked).await) {
            let Report { ring, links, .. } = report?;
            if let Some(link) = links.iter().find(|link| link.is_reached && lost.contains(&link.region)) {
                return Err(responds(link.region));
            }
            region.ring = ring;
        }
        if self.membership()?.list != *list {
            return Err(conflict());
        }
        // Above every version that the lost primary may have decided, and distinct for each deciding region.
        let arbiter = next.regions[0].id;
        let rank = list.regions.iter().position(|region| region.id == arbiter).unwrap_or(0) as u64;
        next.version = ((list.version >> TAKEOVER_SHIFT) + 1) << TAKEOVER_SHIFT | rank << 32;
        (next.term, next.primary) = (next.version, *me);
        next.change = Some(Change { region: *me, phase: Phase::Recovering });
        let lost_epochs = lost.iter().filter_map(|id| list.region(*id)).map(|region| region.ring.epoch + LOST_EPOCHS);
        next.ballot_base += lost_epochs.sum::<u64>() + TAKEOVER_UNIT;
        self.ask_region(arbiter, Request::TakeOver(next)).await.map(drop)
    }

    pub(super) async fn take_over(self: &Rc<Self>, next: RegionList) -> Result<(), Failure> {
        self.propose(self.membership()?.me, &RingInfo::of(self.host.ring().newest()).acceptors, next).await
    }

    /// On the primary's leader, advances changes and keeps this ring's entry current, forever.
    pub(super) async fn lead(self: Rc<Self>) {
        let (mut term, mut since, mut permille) = (0, self.host.now(), 0);
        loop {
            self.changed.until(|| self.host.membership().is_some_and(|known| known.me == known.list.primary)).await;
            let Some(known) = self.host.membership() else { continue };
            if std::mem::replace(&mut term, known.list.term) != known.list.term {
                (since, permille) = (self.host.now(), 0);
            }
            let age_ms = self.host.now().since(since);
            // All of these are tried again, and `region status` shows what a change waits for.
            let _ = self.settle(&known).await;
            if self.is_leader() {
                if let Ok(Some(now)) = self.advance(&known, age_ms).await
                    && now > permille
                {
                    (since, permille) = (self.host.now(), now);
                }
                let _ = self.refresh_ring(known.me, RingInfo::of(self.host.ring().newest())).await;
            }
            if self.term() == term {
                self.pause((POLL_MS + age_ms / 8).min(self.config.tick_ms)).await;
            }
        }
    }

    /// In the primary, updates a region's entry after its ring has changed.
    pub(super) async fn refresh_ring(self: &Rc<Self>, id: RegionId, ring: RingInfo) -> Result<(), Failure> {
        let known = self.membership()?;
        let mut next = RegionList { version: known.list.version + 1, ..known.list.clone() };
        let Some(region) = next.regions.iter_mut().find(|region| region.id == id) else { return Ok(()) };
        let is_current = ring.epoch < region.ring.epoch + EPOCH_DRIFT_MAX
            && RingInfo { epoch: region.ring.epoch, ..ring.clone() } == region.ring;
        if known.me != known.list.primary || ring.epoch <= region.ring.epoch || is_current {
            return Ok(());
        }
        // A leaving region's entry keeps the epoch at which it had drained.
        if known.list.phase(id) == Some(Phase::Leaving) {
            return Ok(());
        }
        if ring.acceptors != region.ring.acceptors {
            next.term = next.version;
        }
        region.ring = ring;
        self.decide(&known, next).await
    }

    /// Starts the next phase, or returns the progress of this one, which last rose `age_ms` ago.
    async fn advance(self: &Rc<Self>, known: &Membership, age_ms: u64) -> Result<Option<u32>, Failure> {
        let list = &known.list;
        let Some(Change { region, phase }) = list.change else { return Ok(None) };
        let with_phase = |phase| list.with_change(Some(Change { region, phase }));
        if phase == Phase::Promoting && age_ms > HANDOVER_TICKS_MAX * self.config.tick_ms {
            return self.decide(known, with_phase(Phase::Preparing)).await.map(|()| None);
        }
        let is_asked = |id: &RegionId| (*id == region) != (phase == Phase::Leaving);
        let asked: Vec<RegionId> = list.regions.iter().map(|region| region.id).filter(is_asked).collect();
        let mut reports = Vec::new();
        // The last operations of a draining region may leave hints on nodes that have already reported.
        for _ in 0..if phase == Phase::Draining { 2 } else { 1 } {
            reports = self.survey(&asked).await;
            let progress = self.progress(list, &reports);
            if progress != (Progress { permille: 1_000, obstacle: None }) {
                return Ok(Some(progress.permille));
            }
        }
        // A partition that moved during the passes may have had writes on a former owner.
        let mut epochs = reports.iter().filter_map(|(_, report)| Some(report.as_ref().ok()?.link(region)?.epoch));
        let has_moved = epochs.any(|epoch| list.region(region).is_some_and(|drained| epoch > drained.ring.epoch));
        let next = match phase {
            Phase::Joining if bug::is_on(Bug::RegionJoinNeverEnds) => return Ok(None),
            Phase::Joining => list.with_change(None),
            Phase::Draining => with_ring(with_phase(Phase::Leaving), region, reports.remove(0).1?.ring),
            Phase::Leaving if has_moved => with_phase(Phase::Draining),
            Phase::Leaving => without(list, &[region]),
            Phase::Preparing => with_phase(Phase::Promoting),
            Phase::Promoting | Phase::Recovering => promoted(list, region, reports.remove(0).1?),
        };
        self.decide(known, next).await.map(|()| None)
    }

    /// Judges the current phase by the reports of the regions that work on it.
    pub fn progress(&self, list: &RegionList, reports: &Reports) -> Progress {
        let Some(Change { region, phase }) = list.change else { return Progress::default() };
        let (mut shares, mut obstacles) = (Vec::new(), Vec::new());
        let primary = reports.iter().find(|(id, _)| *id == list.primary).and_then(|(_, it)| it.as_ref().ok()?.shared);
        for (sink, report) in reports.iter().filter(|(id, _)| (*id == region) != (phase == Phase::Leaving)) {
            let name = list.name(*sink);
            let Some(report) = report.as_ref().ok().filter(|report| report.term == list.term) else {
                shares.push(0);
                obstacles.extend(report.as_ref().err().map(|failure| match (phase, failure.code) {
                    (Phase::Joining, ErrorCode::WrongCluster) => format!(
                        "{}. If this lasts, run `quorate region remove {name}`, start its nodes on empty \
                         directories, and add it again",
                        failure.message
                    ),
                    _ => failure.message.to_string(),
                }));
                continue;
            };
            for source in list.regions.iter().filter(|source| list.awaits(source.id, *sink)) {
                let link = report.link(source.id).cloned().unwrap_or_default();
                let share = link.passed_permille();
                shares.push(share);
                obstacles.extend(link.error.filter(|_| share < 1_000));
            }
            match phase {
                Phase::Joining | Phase::Draining | Phase::Preparing | Phase::Promoting
                    if report.shared != Some(primary.unwrap_or_else(|| self.shared_hashes())) =>
                {
                    obstacles.extend(report.link(list.primary).and_then(|link| link.error.clone()));
                    obstacles.push(format!("{name} is copying users and bucket properties"));
                }
                Phase::Draining if !report.is_drained => {
                    shares.push(0);
                    obstacles
                        .extend(report.absent.first().map(|node| format!("node {node} in {name} does not respond")));
                    obstacles.push(format!("{name} is delivering hints or moving partitions"));
                }
                _ => {}
            }
        }
        let permille = shares.iter().sum::<u32>().checked_div(shares.len() as u32).unwrap_or(1_000);
        Progress { permille, obstacle: obstacles.into_iter().next() }
    }
}

fn removing(list: &RegionList, region: RegionId) -> Result<Option<RegionList>, Failure> {
    match list.phase(region) {
        _ if region == list.primary => Err(invalid("that is the primary region; promote another one first")),
        Some(Phase::Joining) => Ok(Some(without(list, &[region]))),
        Some(Phase::Draining | Phase::Leaving) => Ok(None),
        _ => check_idle(list).map(|()| Some(list.with_change(Some(Change { region, phase: Phase::Draining })))),
    }
}

fn promoting(list: &RegionList, region: RegionId) -> Result<Option<RegionList>, Failure> {
    let promotion = list.change.filter(|change| matches!(change.phase, Phase::Preparing | Phase::Promoting));
    let epoch = list.region(list.primary).map_or(0, |primary| primary.ring.epoch);
    match promotion {
        Some(change) if change.region == region => Ok(None),
        _ if region == list.primary => Ok(promotion.map(|_| list.with_change(None))),
        // The other half of the range is kept for replacing lost primaries.
        _ if list.ballot_epochs() + epoch > Ballot::BASE_MAX / 2 => {
            Err(invalid("the ballots of strong keys have no room for another promotion"))
        }
        _ => check_idle(list).map(|()| Some(list.with_change(Some(Change { region, phase: Phase::Preparing })))),
    }
}

/// The list in which a region decides, given the report of its passes.
fn promoted(list: &RegionList, primary: RegionId, report: Report) -> RegionList {
    let mut next = RegionList { primary, ..list.with_change(None) };
    let passes = report.links.iter().filter(|link| list.awaits(link.region, primary));
    next.ballot_base += passes.clone().map(|link| link.epoch).max().unwrap_or(0) + 1;
    next.floor_clock = passes.map(|link| link.floor_clock).fold(list.floor_clock, u64::max);
    with_ring(next, primary, report.ring)
}

fn with_ring(mut list: RegionList, id: RegionId, ring: RingInfo) -> RegionList {
    list.regions.iter_mut().filter(|region| region.id == id).for_each(|region| region.ring = ring.clone());
    list
}

fn without(list: &RegionList, regions: &[RegionId]) -> RegionList {
    let mut next = list.with_change(list.change.filter(|change| !regions.contains(&change.region)));
    next.regions.retain(|region| !regions.contains(&region.id));
    next
}

fn described(name: &str, endpoints: &[String]) -> Result<Region, Failure> {
    if !is_bucket_name(name.as_bytes()) {
        return Err(invalid("a region's name must be 1 to 64 bytes from [A-Za-z0-9._-]"));
    }
    if endpoints.len() > ENDPOINTS_MAX || endpoints.iter().any(|endpoint| endpoint.len() > usize::from(u8::MAX)) {
        return Err(invalid(format!("a region may have {ENDPOINTS_MAX} endpoints of up to 255 bytes")));
    }
    Ok(Region { name: name.into(), endpoints: endpoints.to_vec(), ..Region::default() })
}

fn check_idle(list: &RegionList) -> Result<(), Failure> {
    let Some(change) = list.change else { return Ok(()) };
    Err(invalid(format!("a change of region {} is still in progress", list.name(change.region))))
}

/// Fails unless every node responds that may have records.
fn check_complete(name: &str, report: &Report) -> Result<(), Failure> {
    check_present(name, report)?;
    let Some(node) = report.replaced().next() else { return Ok(()) };
    Err(unavailable(format!(
        "{node} in {name} was replaced, but may have writes that no other node has; nothing was changed. If its data \
         is lost, run `quorate reap --yes --only-lock-out` in {name}"
    )))
}

pub(super) fn check_present(name: &str, report: &Report) -> Result<(), Failure> {
    let Some(node) = report.down().next() else { return Ok(()) };
    Err(unavailable(format!("this needs every node of {name}, but {node} does not respond; nothing was changed")))
}
