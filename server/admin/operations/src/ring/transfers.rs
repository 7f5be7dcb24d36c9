//! Reports the progress of rebalancing: the partitions that are moving to and from each node, and the nodes that have
//! finished leaving.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use dynamo::{
    autopilot::routinely_down,
    layout::{Member, MemberState},
};
use serde_json::{Value, json};

use crate::client::{ClusterConnection, Departure, NodeReply, Transfers, sleep};

/// How often the progress is polled while waiting.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for leaving nodes once all moves are done. Each such node checks twice, a second apart, that it is
/// done, and then informs the others.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(15);

/// The partition transfers of every node.
#[derive(Debug)]
pub struct TransfersReport {
    pub answers: Vec<NodeReply<Transfers>>,
    /// The average number of bytes of a partition's copy; 0 if it is unknown.
    pub bytes_each: u64,
    /// The nodes that have left, and may be stopped.
    pub departed: Vec<String>,
}

impl TransfersReport {
    /// Asks the nodes that are [present](ClusterConnection::present).
    pub async fn query(connection: &ClusterConnection) -> Self {
        let answers = connection.transfers(&connection.present()).await;
        let departed = departed(connection, &answers).await;
        Self { answers, bytes_each: average_replica_bytes(connection).await, departed }
    }

    pub fn as_json(&self) -> Value {
        self.answers
            .iter()
            .map(|answer| node_as_json(answer, self.bytes_each, self.departed.contains(&answer.name)))
            .collect()
    }
}

/// The totals of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebalanceProgress {
    /// The newest epoch that any node has.
    pub epoch: u64,
    /// Partitions that nodes must still receive or complete.
    pub coming: u64,
    /// Partitions that nodes must still hand over and delete.
    pub going: u64,
    /// Number of partition replicas for which more than one set of owners may be active.
    pub unsettled: u64,
    /// Bytes received for moves since the nodes started.
    pub bytes_in: u64,
    pub bytes_per_second: u64,
    /// Nodes that own partitions and do not answer, or do not have the newest layout.
    pub behind: Vec<String>,
    /// Nodes whose stores have no space for what is incoming.
    pub full: Vec<String>,
}

impl RebalanceProgress {
    /// Asks all nodes. Nodes that own partitions or will own them must answer; of those that leave, only the answers
    /// count, because a dead one hands over nothing. A large ring may lack a few, whose partitions' other owners report
    /// any move that waits for them.
    pub async fn query(connection: &ClusterConnection, epoch: u64) -> Self {
        let (nodes, layout) = (connection.present(), connection.layout());
        let answers = connection.transfers(&nodes).await;
        let mut progress = Self { epoch: epoch.max(layout.epoch), ..Self::default() };
        for transfers in answers.iter().flat_map(|answer| &answer.answer) {
            progress.epoch = progress.epoch.max(transfers.epoch);
        }
        let is_active = |node| layout.member(node).is_some_and(|member| member.state == MemberState::Active);
        let silent: BTreeSet<_> =
            answers.iter().filter(|it| it.answer.is_err() && is_active(it.index)).map(|it| it.index).collect();
        let has_majority =
            |at| 2 * layout.owners(at).filter(|it| silent.contains(it)).count() < layout.owners(at).count();
        let is_routine = silent.len() <= routinely_down(answers.len())
            && progress.epoch == layout.epoch
            && (0..layout.partitions()).all(has_majority);
        for answer in &answers {
            match &answer.answer {
                Ok(transfers) => {
                    progress.coming += u64::from(transfers.coming);
                    progress.going += u64::from(transfers.going);
                    progress.unsettled += u64::from(transfers.unsettled);
                    progress.bytes_in += transfers.bytes_in;
                    progress.bytes_per_second += transfers.bytes_per_second;
                    if transfers.waits_for_space {
                        progress.full.push(answer.name.clone());
                    }
                    if transfers.epoch < progress.epoch {
                        progress.behind.push(answer.name.clone());
                    }
                }
                Err(_) if is_active(answer.index) && !is_routine => progress.behind.push(answer.name.clone()),
                Err(_) => {}
            }
        }
        progress
    }
}

fn node_as_json(answer: &NodeReply<Transfers>, bytes_each: u64, may_be_stopped: bool) -> Value {
    let NodeReply { name, answer, .. } = answer;
    match answer {
        Err(reason) => json!({"node": name, "error": reason.to_string()}),
        Ok(transfers) => {
            let mut json = json!(transfers);
            json["node"] = json!(name);
            json["remaining_seconds"] = json!(remaining(transfers, bytes_each).ok());
            json["may_be_stopped"] = json!(may_be_stopped);
            json
        }
    }
}

/// The estimated seconds until a node's incoming moves finish, or the text to show instead. `bytes_each` is the average
/// size of one replica of a partition.
pub fn remaining(transfers: &Transfers, bytes_each: u64) -> Result<u64, &'static str> {
    let listed = &transfers.transfers;
    match transfers.coming {
        0 => Err("-"),
        _ if transfers.waits_for_space => Err("waiting for space"),
        // Each move fails, with its error in the list of moves. Repeated attempts transfer bytes, too, so the rate says
        // nothing about the end.
        _ if !listed.is_empty() && listed.iter().all(|transfer| !transfer.trouble.is_empty()) => Err("stalled"),
        coming => seconds_left(u64::from(coming), bytes_each, transfers.bytes_per_second).ok_or("-"),
    }
}

/// About how long partitions of this size take; `None` if nothing arrives, or the size is unknown.
pub fn seconds_left(coming: u64, bytes_each: u64, bytes_per_second: u64) -> Option<u64> {
    let seconds = coming.saturating_mul(bytes_each).checked_div(bytes_per_second)?;
    (coming > 0 && bytes_each > 0).then_some(seconds.max(1))
}

/// The names of the leaving nodes that have handed over everything, partitions and hints, and have informed the others.
async fn departed(connection: &ClusterConnection, answers: &[NodeReply<Transfers>]) -> Vec<String> {
    let layout = connection.layout();
    let member = |index| layout.member(index).filter(|member: &&Member| member.state == MemberState::Leaving);
    let leaving: Vec<_> = answers
        .iter()
        .filter_map(|answer| Some((answer, member(answer.index)?.id, answer.answer.as_ref().ok()?)))
        .collect();
    if leaving.is_empty() {
        return Vec::new();
    }
    if let Some(overview) = connection.overview(&[]).await {
        let has_left = |id| overview.nodes.iter().any(|node| node.id == id && node.departure == Some(Departure::Left));
        return leaving.iter().filter(|(_, id, _)| has_left(*id)).map(|(answer, ..)| answer.name.clone()).collect();
    }
    // Without an overview, what each leaving node reports of itself has to do.
    let is_done = |moves: &Transfers| moves.epoch >= layout.epoch && moves.coming + moves.going + moves.unsettled == 0;
    let done: Vec<_> = leaving.iter().filter(|(_, _, moves)| is_done(moves)).map(|(answer, ..)| answer.index).collect();
    let repairs = connection.repair_status(&done).await.into_iter();
    let free = repairs.filter(|repair| {
        repair.answer.as_ref().is_ok_and(|status| status.hints.iter().all(|backlog| backlog.objects == 0))
    });
    free.map(|NodeReply { name, .. }| name).collect()
}

/// The same, after the leaving nodes had time to inform the others: once nothing moves, it takes them seconds.
pub async fn wait_for_departures(connection: &ClusterConnection) -> Vec<String> {
    let until = Instant::now() + DEPARTURE_TIMEOUT;
    loop {
        let answers = connection.transfers(&connection.present()).await;
        let layout = connection.layout();
        let is_leaving = |index| layout.member(index).is_some_and(|member| member.state == MemberState::Leaving);
        let leaving = answers.iter().filter(|answer| answer.answer.is_ok() && is_leaving(answer.index)).count();
        let left = departed(connection, &answers).await;
        if left.len() >= leaving || Instant::now() >= until {
            return left;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The average number of bytes of a partition's copy; 0 if it is unknown.
pub async fn average_replica_bytes(connection: &ClusterConnection) -> u64 {
    let layout = connection.layout();
    let copies: usize = (0..layout.partitions()).map(|partition| layout.owners(partition).count()).sum();
    let bytes = connection.staging().await.map_or(0, |staging| staging.bytes);
    bytes.checked_div(copies as u64).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::{Transfers, remaining};
    use crate::client::Transfer;

    #[test]
    fn time_is_estimated_only_while_transfers_make_progress() {
        let moving = Transfers { coming: 20, bytes_per_second: 1 << 20, ..Transfers::default() };
        assert_eq!(remaining(&moving, 1 << 20), Ok(20));
        assert_eq!(remaining(&Transfers { coming: 0, ..moving.clone() }, 1 << 20), Err("-"));
        assert_eq!(remaining(&Transfers { bytes_per_second: 0, ..moving.clone() }, 1 << 20), Err("-"));
        let full = Transfers { waits_for_space: true, ..moving.clone() };
        assert_eq!(remaining(&full, 1 << 20), Err("waiting for space"));
        let transfer = |trouble: &str| Transfer { trouble: trouble.to_owned(), ..Transfer::default() };
        let stuck = Transfers { transfers: vec![transfer("no node answers"); 2], ..moving.clone() };
        assert_eq!(remaining(&stuck, 1 << 20), Err("stalled"));
        let halting = Transfers { transfers: vec![transfer("no node answers"), transfer("")], ..moving };
        assert_eq!(remaining(&halting, 1 << 20), Ok(20));
    }
}
