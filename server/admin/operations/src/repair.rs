//! Reports the status of each node's repairs (anti-entropy, hinted handoff, scrub and rebuild), and starts them on
//! demand.

use std::{sync::Arc, time::Duration};

use dynamo::layout::{Layout, NodeIndex};
use serde_json::{Value, json};

use crate::{
    AdminError,
    client::{ClusterConnection, NodeReply, RepairRun, RepairStatus, RepairTask, sleep},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Repairs count as finished after this many consecutive polls that find none running.
const QUIET_POLLS: u32 = 3;

/// Progress is reported after this many polls.
const POLLS_PER_REPORT: u32 = 10;

/// The state of the repairs of some nodes.
#[derive(Debug)]
pub struct RepairReport {
    pub layout: Arc<Layout>,
    pub answers: Vec<NodeReply<RepairStatus>>,
}

/// The repairs to start. If none is named, those are sync, hinted handoff and scrub.
pub fn tasks(named: RepairRun) -> RepairRun {
    if named == RepairRun::default() { RepairRun { exchange: true, hints: true, scrub: true, ..named } } else { named }
}

/// Resolves node names. With no names, returns all nodes that have not left.
pub async fn select_nodes(connection: &ClusterConnection, names: &[String]) -> Result<Vec<NodeIndex>, AdminError> {
    connection.refresh_overview().await;
    connection.find_nodes(names)
}

impl RepairReport {
    pub async fn query(connection: &ClusterConnection, nodes: &[NodeIndex]) -> Self {
        let answers = connection.repair_status(nodes).await;
        Self { layout: connection.layout(), answers }
    }

    pub fn has_all_answers(&self) -> bool {
        self.answers.iter().all(|reply| reply.answer.is_ok())
    }

    /// Whether a node has unreadable records or, if `with_hints` is set, hints to deliver.
    pub fn has_backlog(&self, with_hints: bool) -> bool {
        let mut statuses = self.answers.iter().flat_map(|reply| &reply.answer);
        statuses.any(|status| status.unreadable > 0 || (with_hints && status.hints.iter().any(|hint| hint.objects > 0)))
    }

    pub fn as_json(&self) -> Value {
        self.answers.iter().map(|answer| node_as_json(&self.layout, answer)).collect()
    }
    pub async fn start(connection: &ClusterConnection, nodes: &[NodeIndex], run: RepairRun) -> Self {
        let answers = connection.ask(nodes, async |node| node.repair(run).await).await;
        Self { layout: connection.layout(), answers }
    }

    /// Updates the report until no repair runs any more; false if the timeout is over first. `on_progress` is called from
    /// time to time with the repairs that still run.
    pub async fn wait(
        &mut self,
        connection: &ClusterConnection,
        run: RepairRun,
        timeout: Duration,
        on_progress: impl Fn(&[String]),
    ) -> bool {
        let nodes: Vec<NodeIndex> = self.answers.iter().map(|reply| reply.index).collect();
        let mut quiet = 0;
        let polls = u32::try_from(timeout.as_millis() / POLL_INTERVAL.as_millis()).unwrap_or(u32::MAX);
        for poll in 0..polls {
            sleep(POLL_INTERVAL).await;
            *self = Self::query(connection, &nodes).await;
            let running = self.running(run);
            // A node may look idle between two steps, and before it has begun.
            quiet = if running.is_empty() { quiet + 1 } else { 0 };
            if quiet == QUIET_POLLS {
                return true;
            }
            if poll % POLLS_PER_REPORT == POLLS_PER_REPORT - 1 {
                on_progress(&running);
            }
        }
        false
    }

    /// The repairs that still run, as text. A rebuild belongs to the scrub that found the unreadable records.
    fn running(&self, wanted: RepairRun) -> Vec<String> {
        let is_wanted = |task: &RepairTask| match &*task.name {
            "exchange" => wanted.exchange,
            "hints" => wanted.hints,
            "scrub" => wanted.scrub,
            "rebuild" => wanted.scrub || wanted.accept_loss,
            _ => false,
        };
        let of_node = |answer: &NodeReply<RepairStatus>| {
            let name = answer.name.clone();
            let tasks = answer.answer.iter().flat_map(|status| &status.tasks);
            let running = tasks.filter(|task| task.state == "running" && is_wanted(task));
            running.map(|task| format!("{name} {} {}/{}", task.name, task.done, task.total)).collect::<Vec<_>>()
        };
        self.answers.iter().flat_map(of_node).collect()
    }
}

fn node_as_json(layout: &Layout, answer: &NodeReply<RepairStatus>) -> Value {
    let NodeReply { name, answer, .. } = answer;
    match answer {
        Err(reason) => json!({"node": name, "error": reason.to_string()}),
        Ok(status) => {
            let mut json = json!(status);
            json["node"] = json!(name);
            for (at, backlog) in status.hints.iter().enumerate() {
                json["hints"][at]["for"] = json!(layout.member(backlog.target).map(|member| &member.name));
            }
            json
        }
    }
}
