//! Handles operators' requests to the autopilot, the service that commits routine ring changes. Any node accepts them,
//! and stores them in the replicated cluster settings.

use std::collections::BTreeSet;

use dynamo::{
    autopilot::{Entry, JOIN_DELAY_MS_DEFAULT, Mark, Policy, Wait},
    departures::Departure,
    layout::{Layout, Member, MemberState},
    operation::{ErrorCode, Failure},
    staging::{Change, Subject},
};
use reports::{
    autopilot::{Activity, AutopilotAction, AutopilotReport, State, refused},
    names::is_later_name,
};

use super::{ask, current_leader, settings, write_entries};
use crate::{
    ClusterState, Host,
    members::is_present,
    survey::{MemberReports, catch_up, collect_reports},
    upgrade,
};

/// Executes an operator's action, and propagates it to the other members.
pub async fn apply(host: &impl Host, action: AutopilotAction) -> Result<AutopilotReport, Failure> {
    action.check()?;
    // The action builds on the newest layout and policy.
    let survey = collect_reports(host).await?;
    let epoch = survey.epoch();
    catch_up(host, epoch).await;
    if host.ring().epoch() < epoch {
        return Err(Failure::new(
            ErrorCode::Unavailable,
            "this node does not have the latest layout yet; nothing was changed",
        ));
    }
    upgrade::spread_settings(host).await;
    let selected = match &action {
        AutopilotAction::Leave { nodes, all_except } => {
            select(&host.layout(), nodes, *all_except).map(|member| member.id.to_string()).collect()
        }
        _ => Vec::new(),
    };
    let invited = if let AutopilotAction::Join { nodes } = &action { nodes.clone() } else { Vec::new() };
    let ring = host.ring();
    let (locked_out, mut unknown): (Vec<_>, Vec<_>) =
        invited.into_iter().partition(|name| is_rejected(ring.newest(), &survey, name));
    unknown.retain(|name| {
        !ring.layouts().any(|layout| layout.members.iter().any(|member| is_named(layout, member, name)))
    });
    host.blocking(move |host| store(&**host, &action)).await?;
    let unconfirmed = upgrade::spread_settings(host).await;
    Ok(AutopilotReport { selected, unknown, locked_out, unconfirmed, ..status(host).await? })
}

/// Reports this node's copy of the policy, and what the leader is doing.
pub async fn status(host: &impl Host) -> Result<AutopilotReport, Failure> {
    let (settings, ring) = (settings(host).await?, host.ring());
    let (policy, leader) = (Policy::of(&settings), current_leader(host, &settings));
    let activity = match &leader {
        Ok(leader) => ask(host, leader).await.and_then(|report| report.activity).unwrap_or_else(|| {
            Activity::new(State::Waiting, "starting", format!("{} has not reported a round yet", leader.name))
        }),
        Err(wait) => wait.clone().into(),
    };
    let marked = |mark: Mark| {
        let members = ring.newest().members.iter().filter(|member| mark.is_set(&settings, &ring, member.id));
        members.map(|member| member.name.clone()).collect()
    };
    Ok(AutopilotReport {
        activity,
        leader: leader.ok().map(|leader| leader.name),
        min_nodes: policy.map(|policy| policy.min_nodes),
        remove_dead_after_ms: policy.and_then(|policy| policy.remove_dead_after_ms),
        join_delay_ms: policy.map_or(JOIN_DELAY_MS_DEFAULT, |policy| policy.join_delay_ms),
        leaving: marked(Mark::Leave),
        maintenance: marked(Mark::Maintenance),
        ..AutopilotReport::default()
    })
}

fn marks<'l>(mark: Mark, layout: &Layout, members: impl Iterator<Item = &'l Member>, is_set: bool) -> Vec<Entry> {
    members.filter_map(|member| mark.entry(layout, member.id, is_set)).collect()
}

/// Selects the active and leaving members with these names or, with `all_except`, all the others.
fn select<'l>(layout: &'l Layout, names: &[String], all_except: bool) -> impl Iterator<Item = &'l Member> {
    let present = layout.members.iter().filter(|member| is_present(member.state));
    present.filter(move |member| names.iter().any(|name| is_named(layout, member, name)) != all_except)
}

fn is_active(layout: &Layout, name: &str) -> bool {
    layout.members.iter().any(|member| member.state == MemberState::Active && is_named(layout, member, name))
}

/// Whether a name stands only for nodes that are locked out entirely. A node that is locked out of some partitions can
/// still hand over the others, and then rejoin under a new identity.
fn is_rejected(layout: &Layout, survey: &MemberReports, name: &str) -> bool {
    let pending = survey.staged.pending(layout);
    let newcomers = pending.iter().filter_map(|change| if let Change::Join(new) = change { Some(new) } else { None });
    let mut named = layout.members.iter().chain(newcomers).filter(|member| is_named(layout, member, name)).peekable();
    named.peek().is_some() && named.all(|member| survey.departures.of(member.id) == Some(Departure::Rejected))
}

/// The name `n1` also matches its successor `n1.2`, unless `n1` itself is active at another address.
fn is_named(layout: &Layout, member: &Member, name: &str) -> bool {
    let is_namesake = |other: &Member| {
        other.name == name && other.state == MemberState::Active && other.addresses != member.addresses
    };
    member.name == name
        || member.addresses.iter().any(|address| address == name)
        || is_later_name(&member.name, name) && !layout.members.iter().any(is_namesake)
}

/// Stores an action on this node. Blocks until it is durable.
pub fn store(local: &impl ClusterState, action: &AutopilotAction) -> Result<(), Failure> {
    let (layout, policy) = (local.layout(), Policy::of(&local.settings()));
    let entries = match action {
        AutopilotAction::Status => Vec::new(),
        AutopilotAction::Set { min_nodes, remove_dead_after_ms, join_delay_ms } => {
            let min_nodes = min_nodes.or(policy.map(|old| old.min_nodes));
            let changed = Policy {
                min_nodes: min_nodes.ok_or_else(|| refused("min-nodes is required to turn the autopilot on"))?,
                join_delay_ms: join_delay_ms.or(policy.map(|old| old.join_delay_ms)).unwrap_or(JOIN_DELAY_MS_DEFAULT),
                remove_dead_after_ms: remove_dead_after_ms
                    .or(policy.and_then(|old| old.remove_dead_after_ms))
                    .filter(|ms| *ms > 0),
            };
            changed.entries().to_vec()
        }
        AutopilotAction::Pause | AutopilotAction::Resume if policy.is_none() => return Err(refused(Wait::Off)),
        AutopilotAction::Pause => vec![Policy::pause(true)],
        AutopilotAction::Resume => vec![Policy::pause(false)],
        AutopilotAction::Leave { nodes, all_except } => request_leave(local, policy, nodes, *all_except)?,
        AutopilotAction::Join { nodes } => {
            // A replaced node may be back at the address of its successor, which then can't run.
            let has_predecessor = |name: &str| {
                layout.members.iter().any(|it| it.state != MemberState::Active && is_named(&layout, it, name))
            };
            nodes
                .iter()
                .filter(|name| !is_active(&layout, name) || has_predecessor(name))
                .try_for_each(|name| invite(local, name))?;
            marks(Mark::Leave, &layout, select(&layout, nodes, false), false)
        }
        AutopilotAction::Maintenance { nodes, undo } => {
            if let Some(name) = nodes.iter().find(|name| !is_active(&layout, name)) {
                return Err(refused(format!("the ring has no active node {name}")));
            }
            marks(Mark::Maintenance, &layout, select(&layout, nodes, false), !undo)
        }
    };
    write_entries(local, &entries)
}

/// Cancels the joins and invitations of the selected nodes, and returns the marks for the selected members.
fn request_leave(
    local: &impl ClusterState,
    policy: Option<Policy>,
    names: &[String],
    all_except: bool,
) -> Result<Vec<Entry>, Failure> {
    let (ring, settings) = (local.ring(), local.settings());
    let layout = ring.newest();
    let newcomers: Vec<Member> = (local.staged()?.pending(layout).into_iter())
        .filter_map(|change| if let Change::Join(new) = change { Some(new) } else { None })
        .collect();
    // Earlier layouts count, so that the request can be repeated after its node is gone.
    let known = || ring.layouts().flat_map(|layout| &layout.members).chain(&newcomers);
    let entries = marks(Mark::Leave, layout, select(layout, names, all_except), true);
    // A list of the nodes that stay may name future ones. But if a member would leave, the name may be its own, mistyped.
    if let Some(name) = names.iter().find(|name| !known().any(|member| is_named(layout, member, name))) {
        if !all_except {
            return Err(refused(format!("the ring has no node {name}")));
        }
        if let Some(member) = select(layout, names, true).next() {
            let leaver = &member.name;
            return Err(refused(format!(
                "the ring has no node {name}, and {leaver} would leave; correct or omit that name"
            )));
        }
    }
    if !entries.is_empty() {
        let policy = policy.ok_or_else(|| refused(format!("{}, or use `quorate ring stage leave`", Wait::Off)))?;
        let stays =
            |member: &&Member| member.state == MemberState::Active && !Mark::Leave.is_set(&settings, &ring, member.id);
        let remaining = select(layout, names, !all_except).filter(stays).count();
        let minimum = (policy.min_nodes as usize).max(layout.replicas.into());
        if remaining < minimum {
            return Err(refused(Wait::MinNodes { remaining, minimum }));
        }
    }
    // By id, because a member that is gone has lost its address.
    let listed: BTreeSet<_> = known()
        .filter(|member| names.iter().any(|name| is_named(layout, member, name)))
        .map(|member| member.id)
        .collect();
    let dismissed = known().filter(|member| listed.contains(&member.id) != all_except);
    revoke_invitations(local, &dismissed.map(|member| member.name.as_str()).collect::<Vec<_>>())?;
    let unwanted = newcomers.iter().filter(|new| listed.contains(&new.id) != all_except);
    local.stage_changes(unwanted.map(|new| Change::Undo(Subject::Node(new.id))).collect())?;
    Ok(entries)
}

/// Invites the node with this name, whether it runs or not. Blocks until that is durable.
fn invite(local: &impl ClusterState, name: &str) -> Result<(), Failure> {
    local.set_setting(&invitation(name), &[local.ring().epoch().to_be_bytes(), local.wall_ms().to_be_bytes()].concat())
}

/// Revokes the invitations of the nodes with these names in the ring. Blocks until that is durable.
fn revoke_invitations(local: &impl ClusterState, names: &[&str]) -> Result<(), Failure> {
    let revoked = local.edit_settings(None, |settings| {
        for entry in names.iter().copied().flat_map(invitations) {
            if settings.get(&entry).is_some_and(|value| !value.is_empty()) {
                settings.set(&entry, &[], local.wall_ms(), local.id());
            }
        }
    });
    revoked.map(drop)
}

/// The entries that may invite a node: under its name in the ring, and under its configured name.
pub fn invitations(name: &str) -> impl Iterator<Item = String> {
    let configured = name.rsplit_once('.').map(|(first, _)| first).filter(|first| is_later_name(name, first));
    configured.into_iter().chain([name]).map(invitation)
}

fn invitation(name: &str) -> String {
    format!("invitation.{name}")
}
