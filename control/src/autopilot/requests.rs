//! Operators' requests to the autopilot. Any node takes them, and stores them in the cluster settings.

use std::{collections::BTreeSet, sync::Arc};

use dynamo::{
    autopilot::{Entry, JOIN_DELAY_MS_DEFAULT, Mark, Policy, Wait},
    layout::{Layout, Member, MemberState},
    operation::{ErrorCode, Failure},
    staging::{Change, Subject},
    upgrade::Feature,
};
use reports::{
    autopilot::{Activity, AutopilotAction, AutopilotReport, State, refused},
    names::is_later_name,
};

use super::{ask, settings};
use crate::membership::{
    Membership, RingCalls, committing::catch_up, is_asked, member_reports::collect_reports, unblocked, upgrading,
};

/// Carries out an action, and passes it to the other members.
pub(crate) async fn apply(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    action: AutopilotAction,
) -> Result<AutopilotReport, Failure> {
    action.check()?;
    upgrading::require(node, peers, Feature::Autopilot, false).await?;
    // The action builds on the newest layout and policy.
    let epoch = collect_reports(node, peers).await?.epoch();
    catch_up(node, epoch).await;
    if node.epoch() < epoch {
        return Err(Failure::new(
            ErrorCode::Unavailable,
            "this node does not have the latest layout yet; nothing was changed",
        ));
    }
    upgrading::spread_settings(node, peers).await;
    let selected = match &action {
        AutopilotAction::Leave { nodes, all_except } => {
            select(&node.layout(), nodes, *all_except).map(|member| member.id.to_string()).collect()
        }
        _ => Vec::new(),
    };
    let mut unknown = if let AutopilotAction::Join { nodes } = &action { nodes.clone() } else { Vec::new() };
    let ring = node.ring();
    unknown.retain(|name| {
        !ring.layouts().any(|layout| layout.members.iter().any(|member| is_named(layout, member, name)))
    });
    let changing = Arc::clone(node);
    unblocked(move || changing.change_autopilot(&action)).await?;
    let unconfirmed = upgrading::spread_settings(node, peers).await;
    Ok(AutopilotReport { selected, unknown, unconfirmed, ..status(node, peers).await? })
}

/// The policy as this node knows it, and what the leader is doing.
pub(crate) async fn status(node: &Arc<Membership>, peers: &impl RingCalls) -> Result<AutopilotReport, Failure> {
    let (settings, ring) = (settings(node).await?, node.ring());
    let (policy, leader) = (Policy::of(&settings), node.autopilot_leader(&settings));
    let activity = match &leader {
        Ok(leader) => ask(node, peers, leader).await.and_then(|report| report.activity).unwrap_or_else(|| {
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

impl Membership {
    /// Stores an action on this node. Blocks until it is durable.
    pub(crate) fn change_autopilot(&self, action: &AutopilotAction) -> Result<(), Failure> {
        let (layout, policy) = (self.layout(), Policy::of(&self.settings()));
        let entries = match action {
            AutopilotAction::Status => Vec::new(),
            AutopilotAction::Set { min_nodes, remove_dead_after_ms, join_delay_ms } => {
                let min_nodes = min_nodes.or(policy.map(|old| old.min_nodes));
                let changed = Policy {
                    min_nodes: min_nodes.ok_or_else(|| refused("min-nodes is required to turn the autopilot on"))?,
                    join_delay_ms: join_delay_ms
                        .or(policy.map(|old| old.join_delay_ms))
                        .unwrap_or(JOIN_DELAY_MS_DEFAULT),
                    remove_dead_after_ms: remove_dead_after_ms
                        .or(policy.and_then(|old| old.remove_dead_after_ms))
                        .filter(|ms| *ms > 0),
                };
                changed.entries().to_vec()
            }
            AutopilotAction::Pause | AutopilotAction::Resume if policy.is_none() => return Err(refused(Wait::Off)),
            AutopilotAction::Pause => vec![Policy::pause(true)],
            AutopilotAction::Resume => vec![Policy::pause(false)],
            AutopilotAction::Leave { nodes, all_except } => self.request_leave(policy, nodes, *all_except)?,
            AutopilotAction::Join { nodes } => {
                nodes.iter().filter(|name| !is_active(&layout, name)).try_for_each(|name| self.invite(name))?;
                marks(Mark::Leave, &layout, select(&layout, nodes, false), false)
            }
            AutopilotAction::Maintenance { nodes, undo } => {
                if let Some(name) = nodes.iter().find(|name| !is_active(&layout, name)) {
                    return Err(refused(format!("the ring has no active node {name}")));
                }
                marks(Mark::Maintenance, &layout, select(&layout, nodes, false), !undo)
            }
        };
        self.write_entries(&entries)
    }

    /// Cancels the joins and invitations of the selected nodes, and returns the marks for the selected members.
    fn request_leave(&self, policy: Option<Policy>, names: &[String], all_except: bool) -> Result<Vec<Entry>, Failure> {
        let (ring, settings) = (self.ring(), self.settings());
        let layout = ring.newest();
        let newcomers: Vec<Member> = (self.staged()?.pending(layout).into_iter())
            .filter_map(|change| if let Change::Join(new) = change { Some(new) } else { None })
            .collect();
        // Earlier layouts count, so that the request can be repeated after its node is gone.
        let known = || ring.layouts().flat_map(|layout| &layout.members).chain(&newcomers);
        if let Some(name) =
            names.iter().find(|name| !all_except && !known().any(|member| is_named(layout, member, name)))
        {
            return Err(refused(format!("the ring has no node {name}")));
        }
        let entries = marks(Mark::Leave, layout, select(layout, names, all_except), true);
        if !entries.is_empty() {
            let policy = policy.ok_or_else(|| refused(format!("{}, or use `quorate ring stage leave`", Wait::Off)))?;
            let stays = |member: &&Member| {
                member.state == MemberState::Active && !Mark::Leave.is_set(&settings, &ring, member.id)
            };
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
        self.revoke_invitations(&dismissed.map(|member| member.name.as_str()).collect::<Vec<_>>())?;
        let unwanted = newcomers.iter().filter(|new| listed.contains(&new.id) != all_except);
        self.stage_changes(unwanted.map(|new| Change::Undo(Subject::Node(new.id))).collect())?;
        Ok(entries)
    }
}

fn marks<'l>(mark: Mark, layout: &Layout, members: impl Iterator<Item = &'l Member>, is_set: bool) -> Vec<Entry> {
    members.filter_map(|member| mark.entry(layout, member.id, is_set)).collect()
}

/// The active and leaving members with these names, or all the others.
fn select<'l>(layout: &'l Layout, names: &[String], all_except: bool) -> impl Iterator<Item = &'l Member> {
    let present = layout.members.iter().filter(|member| is_asked(member.state));
    present.filter(move |member| names.iter().any(|name| is_named(layout, member, name)) != all_except)
}

fn is_active(layout: &Layout, name: &str) -> bool {
    layout.members.iter().any(|member| member.state == MemberState::Active && is_named(layout, member, name))
}

/// `n1` also stands for its successor `n1.2`, unless `n1` itself is active at another address.
fn is_named(layout: &Layout, member: &Member, name: &str) -> bool {
    let is_namesake = |other: &Member| {
        other.name == name && other.state == MemberState::Active && other.addresses != member.addresses
    };
    member.name == name
        || member.addresses.iter().any(|address| address == name)
        || is_later_name(&member.name, name) && !layout.members.iter().any(is_namesake)
}
