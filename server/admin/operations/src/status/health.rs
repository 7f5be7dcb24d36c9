//! Computes the health summary in the first line of `quorate status`: whether data or operations are at risk, based on
//! each node's status and on how many owners of each partition are available.

use std::fmt;

use dynamo::{
    ident::NodeId,
    layout::{Layout, MemberState},
    planner,
    rebalance_progress::RebalanceProgress,
    staging::Change,
};
use reports::{backup::RESTORING, names::list, warnings::Code};
use serde_json::{Value, json};

use super::{capacity, isolation::Isolation};
use crate::{
    client::{ClusterConnection, NodeStatus, QuorumCoverage},
    format,
};

/// How many partitions have too few owners, for each kind of unavailable node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OwnerCoverage {
    /// Quorum coverage if unresponsive nodes are excluded.
    away: QuorumCoverage,
    /// Quorum coverage if unresponsive nodes and nodes that reject writes are excluded.
    writes: QuorumCoverage,
    /// Quorum coverage if unresponsive and drained nodes are excluded.
    clients: QuorumCoverage,
    /// Quorum coverage with all nodes, which is the best that the ring allows.
    best: QuorumCoverage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Risk {
    Nothing,
    /// Operations succeed, but fault tolerance is reduced.
    Degraded,
    Outage,
}

/// The state of the cluster, as the first line shows it.
#[derive(Clone, Debug)]
pub struct Health {
    risk: Risk,
    text: String,
    partitions: u32,
    losses: OwnerCoverage,
    away: Vec<String>,
    apart: u32,
}

/// The nodes that answer and are in one of these states.
fn missing<'a>(nodes: &'a [NodeStatus], states: &'a [&str]) -> impl Iterator<Item = &'a NodeStatus> {
    nodes.iter().filter(move |node| node.answer.as_ref().is_ok_and(|answer| states.contains(&answer.state.as_str())))
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodeStatus>) -> Vec<String> {
    nodes.map(|node| node.name.clone()).collect()
}

fn silent(nodes: &[NodeStatus]) -> impl Iterator<Item = &NodeStatus> {
    nodes.iter().filter(|node| node.answer.is_err())
}

/// The states in which a node accepts no writes.
const WITHOUT_WRITES: [&str; 2] = ["read-only", "failed"];

impl OwnerCoverage {
    /// Determines what fails without the missing nodes; sends no request if none is missing.
    pub(super) async fn query(connection: &ClusterConnection, layout: &Layout, nodes: &[NodeStatus]) -> Self {
        let id = |node: &NodeStatus| layout.member(node.index).map(|member| member.id);
        let away: Vec<NodeId> = silent(nodes).filter_map(id).collect();
        let with = |states: &[&str]| -> Vec<NodeId> {
            away.iter().copied().chain(missing(nodes, states).filter_map(id)).collect()
        };
        let sets: [Vec<NodeId>; 4] = [away.clone(), with(&WITHOUT_WRITES), with(&["draining"]), Vec::new()];
        if sets.iter().all(Vec::is_empty) {
            return Self::default();
        }
        let coverage = connection.overview(&sets).await.map(|overview| overview.coverage).unwrap_or_default();
        // If no node answers that supports the request, the newest layout alone shows nearly as much.
        let counted = |set: &Vec<NodeId>| {
            planner::coverage(layout, &RebalanceProgress::Complete, |member| set.contains(&member.id))
        };
        let [away, writes, clients, best] = match coverage[..] {
            [away, writes, clients, best] => [away, writes, clients, best],
            _ => sets.each_ref().map(counted),
        };
        Self { away, writes, clients, best }
    }
}

/// The cluster state from which the unavailable nodes and their impact are derived.
struct Missing<'a> {
    layout: &'a Layout,
    nodes: &'a [NodeStatus],
    losses: &'a OwnerCoverage,
    apart: Option<&'a Isolation>,
    staged: &'a [Change],
}

impl Missing<'_> {
    /// The nodes that own data and do not answer. One that leaves is missed only while its partitions still move.
    fn away(&self) -> Vec<&NodeStatus> {
        let is_active = |node: &NodeStatus| {
            self.layout.member(node.index).is_some_and(|member| member.state == MemberState::Active)
        };
        silent(self.nodes).filter(|node| is_active(node) || self.losses.away.unavailable > 0).collect()
    }

    fn in_state(&self, state: &str) -> Vec<String> {
        names(missing(self.nodes, &[state]))
    }

    fn of_all(&self, count: u32) -> String {
        format!("{} of {} partitions", format::grouped(count), format::grouped(self.layout.partitions()))
    }

    /// Which operations fail now, and what to do about it.
    fn outage(&self) -> Option<String> {
        if self.nodes.iter().flat_map(|node| &node.warnings).any(|warning| warning.code == Code::Restoring) {
            return Some(RESTORING.to_owned());
        }
        let OwnerCoverage { away, writes, clients, .. } = self.losses;
        if let Some(apart) = self.apart.filter(|apart| apart.partitions > away.unavailable) {
            return Some(format!(
                "no node can reach a majority of the owners of {}, so `quorum` operations on them fail. {}",
                self.of_all(apart.partitions),
                apart.describe()
            ));
        }
        if away.unavailable > 0 {
            let deserted = match away.deserted {
                0 => String::new(),
                deserted => format!(", and {} of them have no reachable owner", format::grouped(deserted)),
            };
            let advice = self.removal_advice().unwrap_or_else(|| {
                format!("{}: quorate serve --join HOST:PORT --replace NAME", self.recovery_advice())
            });
            return Some(format!(
                "{} have no majority of their owners, so `quorum` operations on them fail{deserted}. {advice}",
                self.of_all(away.unavailable)
            ));
        }
        if writes.unavailable > 0 {
            return Some(format!(
                "writes at `quorum` fail for {} because {} can't accept writes. {}",
                self.of_all(writes.unavailable),
                list(&self.without_writes()),
                self.remedy()
            ));
        }
        (clients.deserted > 0).then(|| {
            format!(
                "all owners of {} are drained and refuse clients. Restart {}, or run quorate node drain NAME --undo",
                self.of_all(clients.deserted),
                list(&self.in_state("draining"))
            )
        })
    }

    /// What is at risk while operations succeed, and what to do about it.
    fn risk(&self) -> Option<String> {
        let away = names(self.away().into_iter());
        if !away.is_empty() {
            let next = match self.losses.away.bare.saturating_sub(self.losses.best.bare) {
                0 => "and would survive another node failure".to_owned(),
                bare => format!("but another node failure would break `quorum` operations for {}", self.of_all(bare)),
            };
            let verb = if away.len() == 1 { "is" } else { "are" };
            return Some(format!(
                "{} {verb} not responding. Operations still succeed, {next}. {}",
                list(&away),
                self.recovery_advice()
            ));
        }
        if let Some(apart) = self.apart {
            return Some(apart.describe());
        }
        let without_writes = self.without_writes();
        if !without_writes.is_empty() {
            let who = list(&without_writes);
            return Some(format!("{who} can't accept writes; the other owners still do. {}", self.remedy()));
        }
        let full = names(self.nodes.iter().filter(|node| capacity(node).is_some_and(|it| it.full)));
        if !full.is_empty() {
            return Some(format!(
                "storage is full on {}, so writes there may be refused at any time. Free up space or add nodes",
                list(&full)
            ));
        }
        let is_damaged = |node: &&NodeStatus| node.repair.as_ref().is_some_and(|repair| repair.unreadable > 0);
        let unreadable = names(self.nodes.iter().filter(is_damaged));
        if !unreadable.is_empty() {
            return Some(format!(
                "some records on {} are unreadable. They are rebuilt from the other owners as long as those are \
                 reachable; see quorate repair status",
                list(&unreadable)
            ));
        }
        let drained = self.in_state("draining");
        if let [first, ..] = &drained[..] {
            return Some(format!(
                "clients are refused by {} (drained); other nodes are serving them. Restart it, or run quorate node \
                 drain {first} --undo",
                list(&drained)
            ));
        }
        let is_slow = |node: &&NodeStatus| node.warnings.iter().any(|warning| warning.code == Code::SlowDisk);
        let slow = names(self.nodes.iter().filter(is_slow));
        (!slow.is_empty()).then(|| {
            format!(
                "the disk of {} is slow. Other owners coordinate its writes where possible, but writes that need it \
                 are delayed. Check the disk or replace the node",
                list(&slow)
            )
        })
    }

    /// `None` unless all nodes that do not answer are leaving or replaced already, so that a replacement would not help.
    fn removal_advice(&self) -> Option<String> {
        let away = self.away();
        (!away.is_empty() && away.iter().all(|node| !self.layout.is_active(node.index))).then(|| {
            let names = names(away.into_iter());
            format!(
                "Their new owners are waiting for the data of {}. Start these nodes or, if their data is permanently \
                 lost, run quorate ring force-remove {} --yes --allow-data-loss",
                list(&names),
                names.join(" ")
            )
        })
    }

    /// How to bring back the nodes that do not answer.
    fn recovery_advice(&self) -> String {
        let away = self.away();
        let who = list(&names(away.iter().copied()));
        let mut former = self.nodes.iter().filter(|node| node.answer.is_ok() && !self.layout.is_active(node.index));
        if let Some(NodeStatus { name, .. }) = former.find(|old| away.iter().any(|new| new.address == old.address)) {
            return format!(
                "{name} was replaced, but runs at the address of its successor: run quorate node join {name}. \
                 Otherwise start {who}, or replace any node that is permanently lost"
            );
        }
        // A staged change moves or replaces it.
        let is_awaited = |node: &&NodeStatus| {
            let id = self.layout.member(node.index).map(|member| member.id);
            self.staged.iter().any(|change| match change {
                Change::Addresses { node, .. } | Change::Replace { old: node, .. } => Some(*node) == id,
                _ => false,
            })
        };
        if away.is_empty() || !away.iter().all(is_awaited) {
            return format!("Start {who}, or replace any node that is permanently lost");
        }
        format!(
            "The change staged for {who} fixes this: commit it (quorate ring plan). Otherwise replace any node that \
             is permanently lost"
        )
    }

    /// For the cases in which an ordinary replacement is needless or impossible.
    fn further_advice(&self) -> impl Iterator<Item = String> {
        let is_displaced = |node: &&NodeStatus| {
            self.staged.iter().any(|it| matches!(it, Change::Join(new) if new.addresses.contains(&node.address)))
        };
        let empty = names(self.away().into_iter().filter(is_displaced));
        let volume = (!empty.is_empty())
            .then(|| format!(". If {} only started without its volume, restart it with the volume", list(&empty)));
        let down = silent(self.nodes).filter(|node| self.layout.electors.contains(&node.index)).count();
        let acceptors = (2 * down >= self.layout.electors.len()).then(|| {
            ". Ring and bucket changes lack a majority of the acceptors; if those are permanently lost, see quorate \
             ring commit --help for --without-acceptors"
                .to_owned()
        });
        volume.into_iter().chain(acceptors)
    }

    fn without_writes(&self) -> Vec<String> {
        [self.in_state("read-only"), self.in_state("failed")].concat()
    }

    /// What to do about nodes that accept no writes.
    fn remedy(&self) -> String {
        match &self.in_state("failed")[..] {
            [] => "Disks are full: free up disk space, raise max_bytes or add nodes".to_owned(),
            failed => {
                format!(
                    "The disk of {} is failing (see the warnings); replace the node if its disk is broken",
                    list(failed)
                )
            }
        }
    }
}

impl Health {
    pub(super) fn new(
        layout: &Layout,
        nodes: &[NodeStatus],
        losses: &OwnerCoverage,
        apart: Option<&Isolation>,
        staged: &[Change],
    ) -> Self {
        let missing = Missing { layout, nodes, losses, apart, staged };
        let outage = missing.outage().map(|text| (Risk::Outage, text));
        let risk = outage.or_else(|| missing.risk().map(|text| (Risk::Degraded, text)));
        let (risk, mut text) = risk.unwrap_or_else(|| (Risk::Nothing, describe_healthy(layout, nodes)));
        text.extend(missing.further_advice());
        let (away, apart) = (names(missing.away().into_iter()), apart.map_or(0, |apart| apart.partitions));
        Self { risk, text, partitions: layout.partitions(), losses: *losses, away, apart }
    }

    /// The state of a cluster of which no node answers.
    pub fn unreachable(why: &str) -> Self {
        let text = format!("no node is responding, so all operations fail. {why}");
        Self { risk: Risk::Outage, text, partitions: 0, losses: OwnerCoverage::default(), away: Vec::new(), apart: 0 }
    }

    /// Whether operations fail.
    pub fn is_outage(&self) -> bool {
        self.risk == Risk::Outage
    }

    pub fn as_json(&self) -> Value {
        let OwnerCoverage { away, writes, clients, .. } = &self.losses;
        json!({
            "state": self.risk.word(),
            "says": self.text,
            "partitions": self.partitions,
            "partitions_without_majority": away.unavailable,
            "partitions_without_any_owner": away.deserted,
            "partitions_with_bare_majority": away.bare,
            "partitions_cut_off": self.apart,
            "partitions_refusing_writes": writes.unavailable,
            "partitions_refusing_clients": clients.deserted,
            "away": self.away,
        })
    }
}

impl Risk {
    fn word(self) -> &'static str {
        match self {
            Self::Nothing => "ok",
            Self::Degraded => "at-risk",
            Self::Outage => "outage",
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.risk.word().replace('-', " ").to_uppercase(), self.text)
    }
}

/// The first line if nothing is wrong.
fn describe_healthy(layout: &Layout, statuses: &[NodeStatus]) -> String {
    let nodes = layout.members.iter().filter(|member| member.state == MemberState::Active).count();
    let copies = nodes.min(usize::from(layout.replicas));
    let (nodes_word, partitions) = (if nodes == 1 { "node" } else { "nodes" }, format::grouped(layout.partitions()));
    let mut text =
        format!("{} {nodes_word}, {partitions} partitions, all owners are up", format::grouped(nodes as u64));
    if copies < usize::from(layout.replicas) {
        text.push_str(&format!("; each key has {copies} of {} copies until more nodes join", layout.replicas));
    }
    let low = names(statuses.iter().filter(|node| capacity(node).is_some_and(|it| it.low)));
    if !low.is_empty() {
        text.push_str(&format!("; storage is nearly full on {}", list(&low)));
    }
    text
}

#[cfg(test)]
mod tests {
    use dynamo::{
        layout::{Layout, NodeIndex},
        operation::{ErrorCode, Failure},
        staging::Change,
    };
    use reports::warnings::Code;

    use super::{Health, OwnerCoverage, QuorumCoverage, RESTORING, Risk};
    use crate::client::{Error, NodeStatus};

    fn node(state: &str) -> NodeStatus {
        let answer = crate::client::StatusAnswer { state: state.to_owned(), ..Default::default() };
        NodeStatus {
            index: NodeIndex(0),
            name: "n1".into(),
            address: String::new(),
            answer: Ok(answer),
            warnings: Vec::new(),
            repair: None,
        }
    }

    fn say(state: &str, losses: OwnerCoverage) -> String {
        let layout = Layout::round_robin(1, 8, 3);
        Health::new(&layout, &[node(state)], &losses, None, &[]).to_string()
    }

    #[test]
    fn rewording_a_warning_changes_no_verdict() {
        for text in ["reworded", RESTORING, "this node's disk is slow", "reaping is waiting for n3: why"] {
            for (code, risk, awaited) in [
                (Code::Restoring, Risk::Outage, ""),
                (Code::SlowDisk, Risk::Degraded, ""),
                (Code::ReapingBlocked, Risk::Nothing, "n2"),
                (Code::Other, Risk::Nothing, ""),
            ] {
                let nodes = [NodeStatus { warnings: vec![code.warning_about("n2", text)], ..node("serving") }];
                let health = Health::new(&Layout::round_robin(1, 8, 3), &nodes, &OwnerCoverage::default(), None, &[]);
                assert_eq!((health.risk, &*crate::status::reaping_waits_for(&nodes).concat()), (risk, awaited));
            }
        }
    }

    #[test]
    fn a_node_whose_new_address_is_staged_need_not_be_started() {
        let layout = Layout::round_robin(1, 8, 3);
        let silent = [NodeStatus {
            answer: Err(Error::from_failure(Failure::new(ErrorCode::Unavailable, "no answer"))),
            ..node("")
        }];
        let moved = Change::Addresses { node: layout.members[0].id, addresses: vec!["127.0.0.1:7605".into()] };
        let say =
            |staged: &[Change]| Health::new(&layout, &silent, &OwnerCoverage::default(), None, staged).to_string();
        assert!(say(&[moved]).contains("staged for n1 fixes this: commit it (quorate ring plan)"));
        assert!(say(&[]).contains("Start n1, or replace"));
    }

    #[test]
    fn the_first_line_tells_an_outage_from_a_risk_and_says_what_to_do() {
        let some = QuorumCoverage { unavailable: 12, ..QuorumCoverage::default() };
        let outage = say("serving", OwnerCoverage { away: some, ..OwnerCoverage::default() });
        assert!(
            outage.starts_with("OUTAGE: 12 of 256 partitions have no majority") && outage.contains("Start "),
            "{outage}"
        );
        let writes = say("read-only", OwnerCoverage { writes: some, ..OwnerCoverage::default() });
        assert!(writes.starts_with("OUTAGE: writes at `quorum` fail for 12 of 256"), "{writes}");
        let drained = say(
            "draining",
            OwnerCoverage { clients: QuorumCoverage { deserted: 256, ..some }, ..OwnerCoverage::default() },
        );
        assert!(drained.contains("of 256 partitions are drained") && drained.contains("--undo"), "{drained}");
        let drained = say("draining", OwnerCoverage::default());
        assert!(drained.starts_with("AT RISK: clients are refused by n1"), "{drained}");
        let failed = say("failed", OwnerCoverage::default());
        assert!(
            failed.starts_with("AT RISK: n1 can't accept writes") && failed.contains("disk of n1 is failing"),
            "{failed}"
        );
        assert!(say("serving", OwnerCoverage::default()).starts_with("OK: 1 node, 256 partitions"));
    }
}
