//! Waits for a cluster to converge after its faults have ended: hints are delivered, replicas become equal, and repairs
//! stop. Each replica is inspected separately. The test falls back on read repair only if the nodes can't converge by
//! themselves.

use std::{
    fmt,
    time::{Duration, Instant},
};

use dynamo::layout::MemberState;
use quorate::{Client, Held, Level, NodeIndex, RepairRun};
use quorate_tests::TEST_TIMEOUT;

use super::progress;
use crate::workload::BUCKET;

/// The pause between two checks, and between two requests for immediate repairs.
const PAUSE: Duration = Duration::from_millis(300);
const ASK_EVERY: Duration = Duration::from_secs(5);

/// How long and how many times an idle cluster is checked for repairs. Earlier repairs may still be finishing,
/// especially on a busy machine.
const IDLE: Duration = Duration::from_secs(2);
const IDLE_LOOKS: usize = 20;

#[derive(Clone, Copy, Debug)]
pub struct Stability {
    pub took: Duration,
    /// Whether the nodes converged by themselves, rather than through the test's reads at level `all`.
    pub is_by_itself: bool,
    /// Number of repairs after convergence. It must be 0; anything else means that repairs never stop.
    pub idle_repairs: u64,
}

impl fmt::Display for Stability {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by = if self.is_by_itself { "" } else { " with the help of reads" };
        write!(formatter, "stable after {:.1?}{by}, then {} repairs when idle", self.took, self.idle_repairs)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Open {
    /// Number of pending hints for nodes that are running.
    hints: u64,
    /// Keys whose owners have different, damaged or unreachable records.
    keys: Vec<String>,
    silent: u64,
}

/// Waits until there are no hints and all owners of every key have the same record, then checks for further repairs.
pub async fn wait_until_stable(client: &Client, keys: u64) -> Stability {
    let (started, mut asked, mut is_by_itself) = (Instant::now(), None, false);
    loop {
        if asked.is_none_or(|asked: Instant| asked.elapsed() > ASK_EVERY) {
            is_by_itself = ask_to_repair(client, false).await;
            asked = Some(Instant::now());
        }
        let open = look(client, keys, is_by_itself).await;
        if open == Open::default() {
            break;
        }
        let age = started.elapsed();
        if age >= TEST_TIMEOUT {
            let held = match open.keys.first() {
                Some(key) => format!("{key} ({})", held_by_owners(client, key).await),
                None => "none".to_owned(),
            };
            let Open { hints, keys, silent } = open;
            panic!(
                "not stable after {age:.0?}: {} keys, such as {held}; {hints} hints, {silent} nodes silent",
                keys.len()
            );
        }
        if !is_by_itself {
            for key in &open.keys {
                let _ = client.get(key).level(Level::All).await;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    let took = started.elapsed();
    let (mut before, mut idle_repairs) = (repairs(client).await, 0);
    for _ in 0..IDLE_LOOKS {
        tokio::time::sleep(IDLE).await;
        let after = repairs(client).await;
        (before, idle_repairs) = (after, after.saturating_sub(before));
        if idle_repairs == 0 {
            break;
        }
        progress("rest", &format!("{idle_repairs} repairs although nothing is left to do"));
    }
    Stability { took, is_by_itself, idle_repairs }
}

/// Waits until every node sees every other one, as an operator does during a rolling restart.
pub(super) async fn meet(client: &Client) {
    let started = Instant::now();
    while !see_each_other(client).await {
        assert!(started.elapsed() < TEST_TIMEOUT, "the nodes do not see each other");
        tokio::time::sleep(PAUSE).await;
    }
}

async fn see_each_other(client: &Client) -> bool {
    for node in nodes(client) {
        match client.node(node).status().await {
            Ok(status) if status.peers.iter().all(|peer| peer.state == "up") => {}
            Ok(_) | Err(_) => return false,
        }
    }
    true
}

/// Has every node deliver hints and sync with the others at once, and scrub every record if `scrub`. Returns whether
/// they can.
pub(super) async fn ask_to_repair(client: &Client, scrub: bool) -> bool {
    let mut is_by_itself = true;
    for node in nodes(client) {
        let run = RepairRun { exchange: true, hints: true, scrub, accept_loss: false };
        if let Err(error) = client.node(node).repair(run).await {
            is_by_itself &= error.code() != "unsupported";
        }
    }
    is_by_itself
}

/// The node indexes of all nodes that should be running.
pub(super) fn nodes(client: &Client) -> impl Iterator<Item = NodeIndex> + use<> {
    let layout = client.ring();
    (0..layout.members.len() as u16)
        .map(NodeIndex)
        .filter(move |node| layout.member(*node).is_some_and(|member| member.state == MemberState::Active))
}

/// The node index of the test's node with this number.
pub(super) fn node_index(client: &Client, node: usize) -> NodeIndex {
    let (layout, name) = (client.ring(), format!("n{}", node + 1));
    let at = layout.members.iter().position(|member| member.name == name).expect("every node is a member");
    NodeIndex(at as u16)
}

async fn look(client: &Client, keys: u64, with_hints: bool) -> Open {
    let mut open = Open::default();
    for node in nodes(client) {
        match client.node(node).status().await {
            Ok(status) if with_hints => open.hints += status.peers.iter().map(|peer| peer.hints).sum::<u64>(),
            Ok(_) => {}
            Err(_) => open.silent += 1,
        }
    }
    for key in (0..keys).map(|key| format!("k{key}")) {
        if !is_level(client, &key).await {
            open.keys.push(key);
        }
    }
    open
}

/// The record of a key at each owner, as text.
async fn held_by_owners(client: &Client, key: &str) -> String {
    let layout = client.ring();
    let partition = layout.partition(&dynamo::ident::StoreKey::of(BUCKET.as_bytes(), key.as_bytes()).id());
    let mut told = vec![format!("partition {partition}, {:?}", layout.spans.of(partition))];
    for owner in layout.owners(partition) {
        let name = layout.member(owner).map_or("?", |member| &member.name);
        told.push(match client.node(owner).inspect(BUCKET, key).await {
            Ok(inspection) => format!("{name}: {:?}", inspection.held),
            Err(error) => format!("{name}: {error}"),
        });
    }
    told.join("; ")
}

/// Whether all owners of a key have the same record.
async fn is_level(client: &Client, key: &str) -> bool {
    let layout = client.ring();
    let partition = layout.partition(&dynamo::ident::StoreKey::of(BUCKET.as_bytes(), key.as_bytes()).id());
    let mut held = Vec::new();
    for owner in layout.owners(partition) {
        match client.node(owner).inspect(BUCKET, key).await {
            Ok(inspection) => held.push(inspection.held),
            Err(_) => return false,
        }
    }
    !held.contains(&Held::Corrupt) && held.windows(2).all(|two| two[0] == two[1])
}

/// The repairs of all nodes since they started.
async fn repairs(client: &Client) -> u64 {
    let mut sum = 0;
    for node in nodes(client) {
        let status = client.node(node).status().await.expect("a node in a stable cluster answers");
        sum += status
            .counters
            .iter()
            .filter(|counter| counter.name == "repairs")
            .map(|counter| counter.value)
            .sum::<u64>();
        if let Ok(repairs) = client.node(node).repair_status().await {
            sum += repairs.tasks.iter().map(|task| task.repaired).sum::<u64>();
        }
    }
    sum
}
