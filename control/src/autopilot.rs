//! Runs the autopilot ([`dynamo::autopilot`]), the optional service that commits routine ring changes without an
//! operator. On the leading node, each round collects the members' reports and executes the autopilot's decision.
//! Operators' requests are handled in [`requests`].

pub mod requests;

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

use crate::{
    ClusterState, Event, Host,
    ring::commit,
    survey::{ANSWER_TIMEOUT, MemberReports, catch_up, collect_reports},
    upgrade::exchange_settings,
};

/// The pause between rounds grows with the ring, because a round calls every member. The maximum is well below
/// [`dynamo::autopilot::ROUND_GAP_MS_MAX`].
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(50);
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Runs the autopilot whenever it is on and this node leads. Never returns.
pub async fn run(host: &impl Host, mut autopilot: Autopilot) {
    let mut epoch = 0;
    loop {
        // A new epoch also closes the connections to former members.
        if std::mem::replace(&mut epoch, host.ring().epoch()) != epoch {
            host.disconnect();
        }
        let activity = step(host, &mut autopilot).await;
        let activity = activity.unwrap_or_else(|failure| Some(Activity::new(State::Blocked, "error", failure.message)));
        let before = host.state().autopilot_activity().and_then(|before| before.reason);
        host.state().autopilot.lock().clone_from(&activity);
        if let Some(now) = activity.filter(|now| now.reason.is_some() && now.reason != before) {
            tracing::info!(target: "server::membership::autopilot", state = now.state.word(), "autopilot: {}", now.message);
        }
        host.sleep((INTERVAL_PER_MEMBER * host.layout().members.len() as u32).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}

async fn step(host: &impl Host, autopilot: &mut Autopilot) -> Result<Option<Activity>, Failure> {
    match current_leader(host, &settings(host).await?) {
        Ok(leader) if leader.id == host.id() => round(host, autopilot).await.map(Some),
        other => {
            autopilot.stand_by();
            host.disconnect();
            Ok(other.err().map(Activity::from))
        }
    }
}

async fn round(host: &impl Host, autopilot: &mut Autopilot) -> Result<Activity, Failure> {
    // Read the ring first, so that every member of this layout is queried.
    let ring = host.ring();
    let layout = Arc::clone(ring.newest());
    let survey = collect_reports(host).await?;
    catch_up(host, survey.epoch()).await;
    let reports = observe(host, &layout, &survey).await;
    let mut timers = std::mem::take(autopilot);
    let (decision, timers) = host
        .blocking(move |host| {
            let decision = timers.decide(&Observation {
                me: host.id(),
                now: host.now(),
                wall_ms: host.wall_ms(),
                ring: &ring,
                settings: &host.settings(),
                staged: &host.staged()?,
                departures: &survey.departures,
                progress: &survey.rebalance_progress(ring.newest()),
                reports: &reports,
            });
            Ok((decision, timers))
        })
        .await?;
    *autopilot = timers;
    match decision {
        _ if host.ring().epoch() != layout.epoch => return Ok(Wait::Behind.into()),
        Decision::Idle => return Ok(Activity::new(State::Idle, "", "nothing to do")),
        Decision::Wait(wait) => return Ok(wait.into()),
        Decision::Store(updates) => {
            host.blocking(move |host| updates.into_iter().try_for_each(|update| store_update(&**host, update))).await?;
        }
        Decision::Commit(decided) => commit(host, layout, &decided).await?,
    }
    Ok(Activity::new(State::Waiting, "committing", "a ring change is being committed"))
}

/// The reports of the members that answered, and of the nodes that ask to join.
async fn observe(host: &impl Host, layout: &Layout, survey: &MemberReports) -> BTreeMap<NodeId, Report> {
    let probed = nodes_to_probe(layout, &survey.staged);
    let members = stream::iter(&survey.answers).map(async |(id, answer)| {
        let member = layout.member_with_id(*id)?;
        let mut report = report(answer, ask(host, member).await?);
        // A pause or a mark may have reached only this member.
        host.timeout(ANSWER_TIMEOUT, exchange_settings(host, member, None)).await?.ok()?;
        if let Some(moved) = probed.iter().find(|moved| moved.id == *id)
            && !host.accepts_connections(moved).await
        {
            report.address = None;
        }
        Some((*id, report))
    });
    let (staged, departures) = (survey.staged.encode(), survey.departures.encode());
    let newcomers = stream::iter(probed.iter().filter(|new| layout.index_of(new.id).is_none())).map(async |new| {
        let answer = host.timeout(ANSWER_TIMEOUT, host.stage(new, &staged, &departures)).await?.ok()?;
        Some((new.id, report(&answer, ask(host, new).await?)))
    });
    let (members, newcomers): (Vec<_>, Vec<_>) = join(
        members.buffer_unordered(fan_out(layout.members.len())).collect(),
        newcomers.buffer_unordered(fan_out(layout.members.len())).collect(),
    )
    .await;
    members.into_iter().chain(newcomers).flatten().collect()
}

async fn ask(host: &impl Host, member: &Member) -> Option<NodeReport> {
    match member.id == host.id() {
        true => Some(node_report(host)),
        false => host.timeout(ANSWER_TIMEOUT, host.autopilot(member)).await?.ok(),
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

async fn commit(host: &impl Host, layout: Arc<Layout>, commit: &Commit) -> Result<(), Failure> {
    host.observe(Event::AutopilotCommit(commit));
    let decided = commit::decide(host, layout, &commit.plan.layout).await?;
    if !decided.is_conflict {
        let (epoch, action) = (decided.epoch, commit.action.code());
        tracing::info!(target: "audit", user = "autopilot", epoch, action, "audit: commit: {}", decided.changes.join("; "));
        let entry = host.ring().layout(epoch).map(|layout| authorship(layout));
        host.blocking(move |host| write_entries(&**host, entry.as_slice())).await?;
    }
    // The request carries the new epoch, so its receivers fetch the layout without waiting for gossip.
    collect_reports(host).await.map(drop)
}

async fn settings(host: &impl Host) -> Result<Settings, Failure> {
    host.blocking(move |host| Ok(host.settings())).await
}

pub fn node_report(host: &impl Host) -> NodeReport {
    let known = host.members();
    // Only the acceptors' lists count, and those of all nodes would grow with the square of the ring.
    let is_witness = !known.is_large() || known.is_acceptor(host.id());
    let unreachable = known.others().map(|(_, member)| member.id).filter(|id| is_witness && host.is_down(*id));
    NodeReport {
        release: release::NUMBER.to_owned(),
        address: host.address(),
        unreachable: unreachable.map(|id| id.0).collect(),
        activity: host.state().autopilot_activity().filter(|last| !matches!(last.state, State::Off | State::Paused)),
    }
}

/// The node that runs the autopilot, by this node's failure detector.
fn current_leader(host: &impl Host, settings: &Settings) -> Result<Member, Wait> {
    Policy::in_force(settings)?;
    let known = host.members();
    let layout = known.layout();
    leader(layout, |id| id == host.id() || !host.is_down(id))
        .cloned()
        .ok_or_else(|| Wait::NoMajority(layout.acceptors().map(|member| member.name.clone()).collect()))
}

/// Writes all entries or none. Blocks.
fn write_entries(local: &impl ClusterState, entries: &[Entry]) -> Result<(), Failure> {
    let write =
        |settings: &mut Settings| entries.iter().for_each(|entry| entry.write(settings, local.wall_ms(), local.id()));
    local.edit_settings(None, write).map(drop)
}

fn store_update(local: &impl ClusterState, update: Update) -> Result<(), Failure> {
    match update {
        Update::Setting(entry) => write_entries(local, &[entry]),
        Update::Stage(change) => local.stage_changes(vec![change]).map(drop),
        Update::Replaced(node) => local.note_departure(node, Departure::Replaced),
    }
}
