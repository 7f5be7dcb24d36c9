//! Tests each rule of the autopilot at and just past its threshold. The simulator covers faults and concurrency.

use alloc::{collections::BTreeMap, format, string::ToString, sync::Arc, vec, vec::Vec};

use super::{
    Autopilot, Decision, Entry, Mark, Observation, Policy, ROUND_GAP_MS_MAX, Report, Update, Wait, active, authorship,
    guards::check_plan,
    is_author,
    stored::{COMMITS_KEPT, REMOVAL_PERIOD_MS, RESERVATION_MS},
};
use crate::{
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{Layout, Member, MemberState, NodeIndex},
    planner::{AUTO_SPLIT_BYTES_MAX, Desired, plan, plan_change},
    rebalance_progress::{RebalanceProgress, RebalanceReport, ReportedProgress},
    ring::Ring,
    settings::Settings,
    staging::{Change, StagedChanges},
    tick::Tick,
    upgrade::ClusterVersion,
};

const JOIN_MS: u64 = 5_000;
const DEAD_MS: u64 = 20_000;
const POLICY: Policy = Policy { min_nodes: 3, join_delay_ms: JOIN_MS, remove_dead_after_ms: Some(DEAD_MS) };

/// A cluster as one node sees it. Rebalances finish at once unless a test says otherwise.
struct Cluster {
    pilot: Autopilot,
    me: NodeId,
    now: Tick,
    ring: Ring,
    settings: Settings,
    staged: StagedChanges,
    departures: Departures,
    progress: RebalanceProgress,
    reports: BTreeMap<NodeId, Report>,
}

fn id(node: u16) -> NodeId {
    Member::numbered(node).id
}

impl Cluster {
    fn new(nodes: u16) -> Self {
        Self::in_zones(nodes, nodes)
    }

    fn in_zones(nodes: u16, zones: u16) -> Self {
        let members = (0..nodes).map(|node| Member { zone: format!("z{}", node % zones), ..Member::numbered(node) });
        let mut cluster = Self {
            pilot: Autopilot::default(),
            me: id(0),
            now: Tick(0),
            ring: Ring::new(Arc::new(plan(None, &Desired::of(members.collect())).unwrap().layout)),
            settings: Settings::default(),
            staged: StagedChanges::default(),
            departures: Departures::default(),
            progress: RebalanceProgress::Complete,
            reports: (0..nodes).map(|node| (id(node), Report::default())).collect(),
        };
        cluster.settings.raise(ClusterVersion::NEWEST);
        cluster.set(POLICY.entries());
        cluster
    }

    fn set(&mut self, entries: impl IntoIterator<Item = Entry>) {
        entries.into_iter().for_each(|entry| entry.write(&mut self.settings, self.now.0, self.me));
    }

    fn mark(&mut self, mark: Mark, node: u16, is_set: bool) {
        self.set([mark.entry(self.ring.newest(), id(node), is_set).unwrap()]);
    }

    fn stage(&mut self, at: NodeId, change: Change) {
        self.staged.stage(change, self.staged.next_timestamp(self.now.0, at)).unwrap();
    }

    /// The report of a node, which answers from now on.
    fn up(&mut self, node: u16) -> &mut Report {
        self.reports.entry(id(node)).or_default()
    }

    fn down(&mut self, node: u16) {
        self.reports.remove(&id(node));
        self.reports.values_mut().for_each(|report| report.unreachable.extend([id(node)]));
    }

    fn start(&mut self, node: u16) {
        self.up(node);
        self.stage(id(node), Change::Join(Member::numbered(node)));
    }

    /// No failure detector notices, because the address keeps answering.
    fn wipe(&mut self, old: u16, new: u16) {
        let former = self.ring.newest().member_with_id(id(old)).unwrap().clone();
        self.reports.remove(&id(old));
        self.up(new);
        self.stage(id(new), Change::Join(Member { id: id(new), name: format!("{}.2", former.name), ..former }));
        self.stage(id(new), Change::Replace { old: id(old), new: id(new) });
    }

    fn readdress(&mut self, node: u16) {
        let address = format!("moved-{node}:7601");
        self.up(node).address = Some(address.clone());
        self.stage(id(node), Change::Addresses { node: id(node), addresses: vec![address] });
    }

    fn commit_as_operator(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.stage(self.me, change));
        let plan = plan_change(&self.ring, &self.staged, &self.progress).unwrap();
        self.ring.push(Arc::new(plan.layout)).unwrap();
    }

    fn decide(&mut self) -> Decision {
        let (pilot, seen) = self.observe();
        pilot.decide(&seen)
    }

    fn observe(&mut self) -> (&mut Autopilot, Observation<'_>) {
        let Self { pilot, me, now, ring, settings, staged, departures, progress, reports } = self;
        let (me, now) = (*me, *now);
        (pilot, Observation { me, now, wall_ms: now.0, ring, settings, staged, departures, progress, reports })
    }

    fn store(&mut self, update: Update) {
        match update {
            Update::Setting(entry) => self.set([entry]),
            Update::Stage(change) => self.stage(self.me, change),
            Update::Replaced(node) => assert!(self.departures.note(node, Departure::Replaced)),
        }
    }

    /// Executes the next decision, and returns the code of its action or reason.
    fn round(&mut self) -> &'static str {
        for _ in 0..4 {
            match self.decide() {
                Decision::Idle => return "idle",
                Decision::Wait(wait) => return wait.code(),
                Decision::Store(updates) => updates.into_iter().for_each(|update| self.store(update)),
                Decision::Commit(commit) => {
                    self.ring.push(Arc::new(commit.plan.layout)).unwrap();
                    return commit.action.code();
                }
            }
        }
        panic!("the autopilot keeps storing updates");
    }

    /// Runs a round after each delay, and checks its outcome.
    #[track_caller]
    fn expect(&mut self, rounds: &[(u64, &str)]) {
        for (at, (delay_ms, code)) in rounds.iter().enumerate() {
            self.now = self.now.after(*delay_ms);
            assert_eq!(self.round(), *code, "round {at}");
        }
    }

    #[track_caller]
    fn expect_removal(&mut self, outcome: &str) {
        self.expect(&[(0, "removal_delay"), (DEAD_MS - 1, "removal_delay"), (1, outcome)]);
    }

    #[track_caller]
    fn expect_admission(&mut self, outcome: &str) {
        self.expect(&[(0, "join_delay"), (JOIN_MS - 1, "join_delay"), (1, outcome)]);
    }

    fn active(&self) -> Vec<&str> {
        active(self.ring.newest()).map(|member| member.name.as_str()).collect()
    }
}

#[test]
fn it_is_off_without_a_policy() {
    let mut cluster = Cluster::new(3);
    cluster.expect(&[(0, "idle")]);
    cluster.settings = Settings::default();
    cluster.expect(&[(0, "off")]);
    cluster.set(POLICY.entries());
    assert_eq!(Policy::of(&cluster.settings), Some(POLICY));
    assert_eq!(cluster.settings.get("autopilot.min_nodes"), Some(&b"3"[..]));
    cluster.settings.set("autopilot.min_nodes", b"3 per zone", 0, id(0));
    cluster.expect(&[(0, "off")]);
}

#[test]
fn the_first_acceptor_that_answers_leads_if_it_has_a_majority_and_the_newest_layout() {
    let mut cluster = Cluster { me: id(1), ..Cluster::new(3) };
    cluster.expect(&[(0, "not_leader")]);
    cluster.down(0);
    cluster.up(2).epoch = 1;
    cluster.expect(&[(0, "removal_delay")]);
    cluster.up(2).epoch = 2;
    cluster.expect(&[(0, "behind")]);
    cluster.down(2);
    cluster.expect(&[(0, "no_majority")]);
}

#[test]
fn a_join_splits_partitions_only_while_every_store_is_small() {
    for (used_bytes, partitions) in [(AUTO_SPLIT_BYTES_MAX, 1024), (AUTO_SPLIT_BYTES_MAX + 1, 256)] {
        let mut cluster = Cluster::new(9);
        cluster.up(4).used_bytes = used_bytes;
        cluster.start(9);
        cluster.expect_admission("join");
        assert_eq!((cluster.active().len(), cluster.ring.newest().partitions()), (10, partitions));
    }
}

#[test]
fn a_ring_scales_to_five_and_back_in_one_plan_each_and_a_name_can_return() {
    let mut cluster = Cluster::new(3);
    cluster.start(3);
    cluster.expect(&[(0, "join_delay"), (JOIN_MS - 1, "join_delay")]);
    cluster.start(4);
    cluster.expect_admission("join");
    assert_eq!(cluster.active().len(), 5);
    [3, 4].into_iter().for_each(|node| cluster.mark(Mark::Leave, node, true));
    let with_requests = cluster.settings.clone();
    cluster.expect(&[(0, "leave"), (0, "idle")]);
    assert_eq!(cluster.active(), ["n0", "n1", "n2"]);
    assert_eq!(cluster.staged.pending(cluster.ring.newest()), [], "an operator's next plan would take them back");
    [3, 4].into_iter().for_each(|node| assert!(cluster.departures.note(id(node), Departure::Left)));
    cluster.expect(&[(0, "idle")]);
    [3, 4].into_iter().for_each(|node| cluster.down(node));
    cluster.expect(&[(0, "forget"), (0, "idle")]);
    cluster.up(9);
    cluster.stage(id(9), Change::Join(Member { id: id(9), ..Member::numbered(3) }));
    cluster.expect_admission("join");
    cluster.settings = with_requests;
    cluster.ring = Ring::new(Arc::clone(cluster.ring.newest()));
    cluster.expect(&[(0, "idle")]);
    assert_eq!(cluster.active(), ["n0", "n1", "n2", "n3"]);
}

#[test]
fn a_node_that_an_operator_takes_back_does_not_leave_again() {
    let mut cluster = Cluster::new(4);
    cluster.mark(Mark::Leave, 3, true);
    cluster.expect(&[(0, "leave")]);
    cluster.commit_as_operator([Change::Join(Member::numbered(3))]);
    cluster.expect(&[(0, "idle")]);
    cluster.ring = Ring::new(Arc::clone(cluster.ring.newest()));
    cluster.expect(&[(0, "idle")]);
}

#[test]
fn a_newcomer_that_stops_answering_blocks_nothing_and_waits_again() {
    let mut cluster = Cluster::new(3);
    [3, 4].into_iter().for_each(|node| cluster.start(node));
    cluster.expect(&[(0, "join_delay")]);
    cluster.down(3);
    cluster.expect(&[(JOIN_MS, "join"), (0, "unconfirmed")]);
    assert_eq!(cluster.active(), ["n0", "n1", "n2", "n4"]);
    cluster.up(3);
    cluster.expect_admission("join");
}

#[test]
fn a_node_in_maintenance_is_not_replaced_when_it_starts_without_its_data() {
    let mut cluster = Cluster::new(3);
    cluster.mark(Mark::Maintenance, 2, true);
    cluster.wipe(2, 3);
    cluster.expect(&[(0, "maintenance"), (JOIN_MS, "maintenance")]);
    cluster.mark(Mark::Maintenance, 2, false);
    cluster.expect(&[(0, "replace")]);
}

#[test]
fn a_wiped_node_of_three_replaces_itself_and_is_forgotten_only_after_a_lock_out() {
    let mut cluster = Cluster::new(3);
    cluster.wipe(2, 3);
    cluster.expect_admission("replace");
    assert_eq!(cluster.active(), ["n0", "n1", "n2.2"]);
    cluster.departures.note(id(2), Departure::Replaced);
    cluster.expect(&[(DEAD_MS, "idle")]);
    cluster.departures.note(id(2), Departure::Rejected);
    cluster.expect(&[(0, "forget"), (0, "idle")]);
    assert_eq!(cluster.ring.newest().members[2].state, MemberState::Gone);
}

#[test]
fn two_wiped_owners_of_a_partition_wait_for_an_operator() {
    let mut cluster = Cluster::new(5);
    cluster.wipe(3, 5);
    cluster.wipe(4, 6);
    cluster.expect_admission("unavailable");
}

#[test]
fn a_node_is_replaced_only_after_it_has_been_absent_for_the_join_delay() {
    let mut cluster = Cluster::new(3);
    cluster.start(3);
    cluster.stage(id(3), Change::Replace { old: id(2), new: id(3) });
    cluster.expect(&[(0, "still_reachable"), (JOIN_MS, "still_reachable")]);
    cluster.down(2);
    cluster.expect_admission("replace");
}

#[test]
fn addresses_change_at_once_even_during_an_outage_but_only_where_the_node_answers() {
    let mut cluster = Cluster::new(5);
    (0..5).for_each(|node| cluster.readdress(node));
    [3, 4].into_iter().for_each(|node| cluster.down(node));
    cluster.up(2).address = None;
    cluster.expect(&[(0, "address"), (0, "outage")]);
    let moved = active(cluster.ring.newest()).map(|member| member.addresses[0].starts_with("moved"));
    assert_eq!(moved.collect::<Vec<_>>(), [true, true, false, false, false]);
}

#[test]
fn during_an_upgrade_nodes_join_but_none_is_taken_out() {
    let mut cluster = Cluster::new(4);
    cluster.start(4);
    cluster.up(4).release = "next".into();
    cluster.expect_admission("join");
    cluster.down(3);
    cluster.expect_removal("mixed_releases");
    cluster.mark(Mark::Leave, 3, true);
    cluster.expect(&[(0, "mixed_releases")]);
    (0..3).for_each(|node| cluster.up(node).release = "next".into());
    cluster.expect(&[(0, "leave")]);
}

#[test]
fn a_node_that_is_wiped_while_leaving_counts_as_replaced() {
    let mut cluster = Cluster::new(4);
    cluster.mark(Mark::Leave, 3, true);
    cluster.expect(&[(0, "leave")]);
    cluster.wipe(3, 4);
    let layout = cluster.ring.newest();
    let stable = RebalanceReport { epoch: layout.epoch, below: layout.partitions(), ..RebalanceReport::default() };
    let mut progress = ReportedProgress::new(layout);
    progress.add_report(layout, NodeIndex(0), &stable);
    cluster.progress = RebalanceProgress::Reported(progress);
    cluster.expect_admission("join");
    assert_eq!(cluster.departures.of(id(3)), None);
    cluster.expect(&[(0, "idle")]);
    assert_eq!(cluster.departures.of(id(3)), Some(Departure::Replaced));
}

#[test]
fn an_operators_change_holds_up_everything() {
    for change in [Change::Join(Member::numbered(7)), Change::Leave(id(0)), Change::Lost(id(3)), Change::Replicas(2)] {
        let mut cluster = Cluster::new(4);
        cluster.readdress(1);
        cluster.stage(id(0), change);
        cluster.expect(&[(0, "operator_changes")]);
    }
}

#[test]
fn a_rebalance_admits_only_addresses_and_the_replacement_of_a_node_it_waits_for() {
    let mut cluster = Cluster::new(3);
    cluster.start(3);
    cluster.expect_admission("join");
    cluster.progress = RebalanceProgress::Reported(ReportedProgress::new(cluster.ring.newest()));
    cluster.start(4);
    cluster.mark(Mark::Leave, 1, true);
    cluster.expect_admission("rebalancing");
    cluster.readdress(2);
    cluster.expect(&[(0, "address")]);
    cluster.wipe(3, 5);
    cluster.expect_admission("replace");
}

#[test]
fn the_ring_shrinks_to_min_nodes_and_to_n_but_no_further() {
    for (nodes, min_nodes, outcome) in [(5, 4, "leave"), (5, 5, "min_nodes"), (4, 1, "leave"), (3, 1, "min_nodes")] {
        let mut cluster = Cluster::new(nodes);
        cluster.set(Policy { min_nodes, ..POLICY }.entries());
        cluster.mark(Mark::Leave, 2, true);
        cluster.expect(&[(0, outcome)]);
    }
    let mut cluster = Cluster::new(3);
    cluster.down(2);
    cluster.expect_removal("min_nodes");
    cluster.set(Policy { min_nodes: 9, ..POLICY }.entries());
    cluster.start(3);
    cluster.expect_admission("join");
}

#[test]
fn replicas_never_span_fewer_zones() {
    for (zones, node, outcome) in [(3, 1, "leave"), (3, 2, "loses_zone"), (4, 2, "leave")] {
        let mut cluster = Cluster::in_zones(5, zones);
        cluster.mark(Mark::Leave, node, true);
        cluster.expect(&[(0, outcome)]);
    }
}

#[test]
fn no_node_leaves_while_one_that_stays_is_down() {
    for (down, outcome) in [(3, "nodes_down"), (4, "leave")] {
        let mut cluster = Cluster::new(5);
        cluster.mark(Mark::Leave, 4, true);
        cluster.down(down);
        cluster.expect(&[(0, outcome)]);
    }
}

#[test]
fn a_node_leaves_while_one_in_twenty_is_down() {
    for (nodes, outcome) in [(19, "nodes_down"), (20, "leave")] {
        let mut cluster = Cluster::new(nodes);
        cluster.mark(Mark::Leave, 4, true);
        cluster.down(3);
        cluster.expect(&[(0, outcome)]);
    }
}

#[test]
fn a_disk_may_fill_to_eighty_percent_and_a_full_one_may_be_relieved() {
    let filled = |capacity_bytes| {
        let mut cluster = Cluster::new(4);
        (0..4).for_each(|node| *cluster.up(node) = Report { used_bytes: 600, capacity_bytes, ..Report::default() });
        cluster
    };
    for (capacity_bytes, outcome) in [(1_000, "leave"), (999, "disk_space"), (0, "leave")] {
        let mut cluster = filled(capacity_bytes);
        cluster.mark(Mark::Leave, 3, true);
        cluster.expect(&[(0, outcome)]);
    }
    let mut cluster = filled(650);
    cluster.start(4);
    cluster.up(4).capacity_bytes = 650;
    cluster.expect_admission("join");
}

#[test]
fn a_dead_node_is_removed_only_if_the_policy_and_a_majority_of_acceptors_say_so() {
    let mut cluster = Cluster::new(5);
    cluster.reports.remove(&id(4));
    cluster.up(1).unreachable.insert(id(4));
    cluster.expect(&[(0, "still_reachable"), (DEAD_MS, "still_reachable")]);
    cluster.up(2).unreachable.insert(id(4));
    cluster.set(Policy { remove_dead_after_ms: None, ..POLICY }.entries());
    cluster.expect(&[(0, "idle"), (DEAD_MS, "idle")]);
    cluster.set(POLICY.entries());
    cluster.expect(&[(0, "remove_dead")]);
    cluster.pilot = Autopilot::default();
    cluster.expect(&[(0, "idle")]);
    assert_eq!(cluster.departures.of(id(4)), Some(Departure::Replaced), "even if the leader restarts");
}

#[test]
fn the_removal_timer_restarts_after_a_pause_maintenance_an_outage_or_a_return() {
    type Switch = fn(&mut Cluster, bool);
    let interruptions: [(&str, Switch); 4] = [
        ("paused", |cluster, is_on| cluster.set([Policy::pause(is_on)])),
        ("maintenance", |cluster, is_on| cluster.mark(Mark::Maintenance, 4, is_on)),
        ("outage", |cluster, is_on| if is_on { cluster.down(3) } else { _ = cluster.up(3) }),
        ("idle", |cluster, is_on| if is_on { _ = cluster.up(4) } else { cluster.down(4) }),
    ];
    for (code, switch) in interruptions {
        let mut cluster = Cluster::new(5);
        cluster.down(4);
        cluster.expect(&[(0, "removal_delay")]);
        switch(&mut cluster, true);
        cluster.expect(&[(DEAD_MS, code)]);
        switch(&mut cluster, false);
        cluster.expect_removal("remove_dead");
    }
}

#[test]
fn timers_restart_after_a_gap_between_rounds() {
    for (gap_ms, outcome) in [(ROUND_GAP_MS_MAX, "remove_dead"), (ROUND_GAP_MS_MAX + 1, "removal_delay")] {
        let mut cluster = Cluster::new(5);
        cluster.down(4);
        cluster.expect(&[(0, "removal_delay"), (gap_ms, outcome)]);
    }
}

#[test]
fn more_than_one_node_and_five_percent_down_is_an_outage() {
    for (nodes, down, outcome) in [(39, 2, "outage"), (40, 2, "removal_delay"), (40, 3, "outage")] {
        let mut cluster = Cluster::in_zones(nodes, 3);
        (20..20 + down).for_each(|node| cluster.down(node));
        cluster.expect(&[(0, outcome)]);
    }
}

#[test]
fn one_node_or_five_percent_are_removed_in_a_day_whoever_leads() {
    for (nodes, limit) in [(9, 1), (42, 2)] {
        let mut cluster = Cluster::in_zones(nodes, 3);
        for node in nodes - limit..nodes {
            cluster.down(node);
            cluster.expect_removal("remove_dead");
        }
        (cluster.pilot, cluster.now) = (Autopilot::default(), Tick(REMOVAL_PERIOD_MS - 1));
        cluster.down(7);
        cluster.expect_removal("removal_limit");
        cluster.expect(&[(1, "remove_dead")]);
        assert_eq!(cluster.settings.get(&format!("autopilot.removal.{limit}")), None, "slots are reused");
    }
}

#[test]
fn a_removal_is_recorded_before_it_is_proposed_and_again_if_it_is_delayed() {
    let mut cluster = Cluster::new(5);
    cluster.down(4);
    cluster.expect(&[(0, "removal_delay")]);
    cluster.now = Tick(DEAD_MS);
    let Decision::Store(updates) = cluster.decide() else { panic!("nothing was recorded") };
    updates.into_iter().for_each(|update| cluster.store(update));
    for _ in 0..2 {
        cluster.now = cluster.now.after(RESERVATION_MS / 2);
        assert!(matches!(cluster.decide(), Decision::Commit(_)));
    }
    cluster.now = cluster.now.after(1);
    assert!(matches!(cluster.decide(), Decision::Store(_)));
}

#[test]
fn it_commits_no_plan_for_which_an_operator_would_have_to_allow_data_loss() {
    for (lost, outcome) in [(4..5, Ok(())), (3..5, Err("data_loss"))] {
        let mut cluster = Cluster::new(5);
        lost.for_each(|node| cluster.stage(id(0), Change::Lost(id(node))));
        let plan = plan_change(&cluster.ring, &cluster.staged, &cluster.progress).unwrap();
        assert_eq!(check_plan(&cluster.observe().1, &plan).map_err(|wait| wait.code()), outcome);
    }
}

#[test]
fn authorship_is_kept_for_a_bounded_number_of_epochs() {
    let mut cluster = Cluster::new(3);
    let layout = |epoch| Layout { epoch, ..Layout::round_robin(3, 0, 3) };
    cluster.set((1..=COMMITS_KEPT + 1).map(|epoch| authorship(&layout(epoch))));
    let known = [1, 2, COMMITS_KEPT + 1, COMMITS_KEPT + 2].map(|epoch| is_author(&cluster.settings, &layout(epoch)));
    assert_eq!(known, [false, true, true, false]);
}

#[test]
fn remaining_times_are_rounded_up() {
    for (remaining_ms, text) in [(1, "1 s"), (119_000, "119 s"), (119_001, "2 min"), (7_200_001, "3 h")] {
        let wait = Wait::JoinDelay { nodes: vec!["a".into(), "b".into()], remaining_ms };
        assert_eq!(wait.to_string(), format!("a, b can join in {text}"));
    }
}
