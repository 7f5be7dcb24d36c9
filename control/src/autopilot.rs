//! The driver of [`dynamo::autopilot`]: on the leading node it collects reports, and carries out each decision.
//! Operators' requests are in [`requests`].

pub(crate) mod requests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dynamo::{
    autopilot::{
        Autopilot, Commit, Decision, Entry, Observation, Policy, Report, Update, Wait, authorship, leader,
        nodes_to_probe,
    },
    departures::Departure,
    ident::NodeId,
    layout::{Layout, Member},
    operation::Failure,
    ring::topology::fan_out,
    settings::Settings,
};
use futures_util::{StreamExt, future::join, stream};
use reports::{
    autopilot::{Activity, NodeReport, State},
    release,
};
use schema::convert::StageReply;
use tokio::time::{sleep, timeout};

use super::{
    Membership, PeerHealth, RingCalls, RingSnapshot, committing,
    member_reports::{ANSWER_TIMEOUT, MemberReports, collect_reports},
    unblocked,
    upgrading::exchange_settings,
};
use crate::clock::wall_ms;

/// The pause between rounds grows with the ring, because a round calls every member. The maximum is well below
/// [`dynamo::autopilot::ROUND_GAP_MS_MAX`].
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(50);
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Runs the autopilot whenever it is on and this node leads. Never returns.
pub(crate) async fn run(node: Arc<Membership>, peers: impl RingCalls) {
    let (mut autopilot, mut epoch) = (Autopilot::default(), 0);
    loop {
        // Closes the connections to former members, too.
        if std::mem::replace(&mut epoch, node.epoch()) != epoch {
            peers.disconnect();
        }
        let activity = step(&node, &peers, &mut autopilot).await;
        let activity = activity.unwrap_or_else(|failure| Some(Activity::new(State::Blocked, "error", failure.message)));
        let before = node.autopilot.send_replace(activity.clone()).and_then(|before| before.reason);
        if let Some(now) = activity.filter(|now| now.reason.is_some() && now.reason != before) {
            tracing::info!(state = now.state.word(), "autopilot: {}", now.message);
        }
        sleep((INTERVAL_PER_MEMBER * node.layout().members.len() as u32).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}

impl Membership {
    /// The result of the last round; `None` if another node leads.
    pub(crate) fn autopilot_activity(&self) -> Option<Activity> {
        self.autopilot.borrow().clone()
    }

    pub(crate) fn autopilot_report(&self) -> NodeReport {
        let known = self.ring_snapshot();
        // Only the acceptors' lists count, and those of all nodes would grow with the square of the ring.
        let is_witness = !known.is_large() || known.is_acceptor(self.id);
        let unreachable = known.others().map(|(_, member)| member.id).filter(|id| is_witness && is_down(&known, *id));
        NodeReport {
            release: release::NUMBER.to_owned(),
            address: self.config.own_address(),
            unreachable: unreachable.map(|id| id.0).collect(),
            activity: self.autopilot_activity().filter(|last| !matches!(last.state, State::Off | State::Paused)),
        }
    }

    /// The node that runs the autopilot, by this node's failure detector.
    fn autopilot_leader(&self, settings: &Settings) -> Result<Member, Wait> {
        Policy::in_force(settings)?;
        let known = self.ring_snapshot();
        let layout = known.layout();
        leader(layout, |id| id == self.id || !is_down(&known, id)).cloned().ok_or_else(|| {
            let acceptors = layout.electors.iter().filter_map(|index| layout.member(*index));
            Wait::NoMajority(acceptors.map(|member| member.name.clone()).collect())
        })
    }

    /// Writes all entries or none. Blocks.
    fn write_entries(&self, entries: &[Entry]) -> Result<(), Failure> {
        let write =
            |settings: &mut Settings| entries.iter().for_each(|entry| entry.write(settings, wall_ms(), self.id));
        self.edit_settings(None, write).map(drop)
    }

    fn store_update(&self, update: Update) -> Result<(), Failure> {
        match update {
            Update::Setting(entry) => self.write_entries(&[entry]),
            Update::Stage(change) => self.stage_changes(vec![change]).map(drop),
            Update::Replaced(node) => self.note_departure(node, Departure::Replaced),
        }
    }
}

async fn step(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    autopilot: &mut Autopilot,
) -> Result<Option<Activity>, Failure> {
    match node.autopilot_leader(&settings(node).await?) {
        Ok(leader) if leader.id == node.id => round(node, peers, autopilot).await.map(Some),
        other => {
            autopilot.stand_by();
            peers.disconnect();
            Ok(other.err().map(Activity::from))
        }
    }
}

async fn round(node: &Arc<Membership>, peers: &impl RingCalls, autopilot: &mut Autopilot) -> Result<Activity, Failure> {
    // Taken first, so that every member of this layout is asked.
    let ring = node.ring();
    let layout = Arc::clone(ring.newest());
    let gathered = collect_reports(node, peers).await?;
    committing::catch_up(node, gathered.epoch()).await;
    let reports = observe(node, peers, &layout, &gathered).await;
    let (deciding, mut timers) = (Arc::clone(node), std::mem::take(autopilot));
    let (decision, timers) = unblocked(move || {
        let decision = timers.decide(&Observation {
            me: deciding.id,
            now: deciding.now(),
            wall_ms: wall_ms(),
            ring: &ring,
            settings: &deciding.settings(),
            staged: &deciding.staged()?,
            departures: &gathered.departures,
            progress: &gathered.rebalance_progress(ring.newest()),
            reports: &reports,
        });
        Ok((decision, timers))
    })
    .await?;
    *autopilot = timers;
    match decision {
        _ if node.epoch() != layout.epoch => return Ok(Wait::Behind.into()),
        Decision::Idle => return Ok(Activity::new(State::Idle, "", "nothing to do")),
        Decision::Wait(wait) => return Ok(wait.into()),
        Decision::Store(updates) => {
            let storing = Arc::clone(node);
            unblocked(move || updates.into_iter().try_for_each(|update| storing.store_update(update))).await?;
        }
        Decision::Commit(decided) => commit(node, peers, layout, &decided).await?,
    }
    Ok(Activity::new(State::Waiting, "committing", "a ring change is being committed"))
}

/// The reports of the members that answered, and of the nodes that ask to join.
async fn observe(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    layout: &Layout,
    gathered: &MemberReports,
) -> BTreeMap<NodeId, Report> {
    let probed = nodes_to_probe(layout, &gathered.staged);
    let members = stream::iter(&gathered.answers).map(async |(id, answer)| {
        let member = layout.member(layout.index_of(*id)?)?;
        let mut report = report(answer, ask(node, peers, member).await?);
        // A pause or a mark may have reached only this member.
        timeout(ANSWER_TIMEOUT, exchange_settings(node, peers, member, None)).await.ok()?.ok()?;
        if let Some(moved) = probed.iter().find(|moved| moved.id == *id)
            && !peers.accepts_connections(moved).await
        {
            report.address = None;
        }
        Some((*id, report))
    });
    let (staged, departures) = (gathered.staged.encode(), gathered.departures.encode());
    let newcomers = stream::iter(probed.iter().filter(|new| layout.index_of(new.id).is_none())).map(async |new| {
        let answer = timeout(ANSWER_TIMEOUT, peers.stage(new, &staged, &departures)).await.ok()?.ok()?;
        Some((new.id, report(&answer, ask(node, peers, new).await?)))
    });
    let (members, newcomers): (Vec<_>, Vec<_>) = join(
        members.buffer_unordered(fan_out(layout.members.len())).collect(),
        newcomers.buffer_unordered(fan_out(layout.members.len())).collect(),
    )
    .await;
    members.into_iter().chain(newcomers).flatten().collect()
}

async fn ask(node: &Membership, peers: &impl RingCalls, member: &Member) -> Option<NodeReport> {
    match member.id == node.id {
        true => Some(node.autopilot_report()),
        false => timeout(ANSWER_TIMEOUT, peers.autopilot(member)).await.ok()?.ok(),
    }
}

fn report(answer: &StageReply, own: NodeReport) -> Report {
    Report {
        epoch: answer.rebalance_report.epoch,
        release: own.release,
        address: Some(own.address),
        unreachable: own.unreachable.into_iter().map(NodeId).collect(),
        used_bytes: answer.used_bytes,
        capacity_bytes: answer.capacity_bytes,
    }
}

async fn commit(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    layout: Arc<Layout>,
    commit: &Commit,
) -> Result<(), Failure> {
    let decided = committing::decide(node, peers, layout, &commit.plan).await?;
    if !decided.is_conflict {
        let (epoch, action) = (decided.epoch, commit.action.code());
        tracing::info!(target: "audit", user = "autopilot", epoch, action, "audit: commit: {}", decided.changes.join("; "));
        let (writing, entry) = (Arc::clone(node), node.ring().layout(epoch).map(|layout| authorship(layout)));
        unblocked(move || writing.write_entries(entry.as_slice())).await?;
    }
    // The request carries the new epoch, so its receivers fetch the layout without waiting for gossip.
    collect_reports(node, peers).await.map(drop)
}

async fn settings(node: &Arc<Membership>) -> Result<Settings, Failure> {
    let reading = Arc::clone(node);
    unblocked(move || Ok(reading.settings())).await
}

fn is_down(known: &RingSnapshot, node: NodeId) -> bool {
    known.index_of(node).is_none_or(|index| known.gauges(index).all(|gauge| gauge.health() == PeerHealth::Down))
}
