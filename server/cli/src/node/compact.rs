//! `quorate node compact`: shrinks the data files of running nodes, one node at a time.

use std::time::{Duration, Instant};

use admin::client::{ClusterConnection, JsonMethod, sleep};
use clap::Args;
use dynamo::layout::NodeIndex;
use reports::{
    compact::{CompactReport, CompactRequest},
    units,
};
use serde::Serialize;

use crate::{
    arguments::Cluster,
    client,
    exit::{CommandError, Exit},
    output::{self, Output},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Return the free space in data files to the file system. Nodes keep serving, and are compacted one at a time.
#[derive(Debug, Args)]
#[command(
    after_help = "Nodes automatically compact files that are mostly empty. This command compacts every file now, \
        whatever its size. A node copies one file at a time, and needs free disk space for the live data in it. If you \
        interrupt the command, the current node still finishes.

The exit code is 1 if a node or one of its files could not be compacted. The remaining nodes are still compacted.

Examples:
  quorate node compact
  quorate node compact node-2"
)]
pub struct Compact {
    /// Node names. The default is all nodes.
    #[arg(value_name = "NODE")]
    names: Vec<String>,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Serialize)]
struct NodeResult {
    node: String,
    freed_bytes: u64,
    errors: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Summary {
    nodes: Vec<NodeResult>,
    freed_bytes: u64,
}

impl Compact {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let is_table = matches!(self.cluster.output, Output::Table);
        let nodes = client::with_connection(&self.cluster, async |connection| {
            connection.refresh_overview().await;
            let (layout, mut results) = (connection.layout(), Vec::new());
            for index in connection.find_nodes(&self.names)? {
                let node = layout.member(index).map(|member| member.name.clone()).unwrap_or_default();
                let (freed_bytes, errors) = match compact(connection, index, &node, is_table).await {
                    Ok(report) => (report.freed_bytes, report.errors),
                    Err(error) => (0, vec![error]),
                };
                let result = NodeResult { node, freed_bytes, errors };
                if is_table {
                    result.print()?;
                }
                results.push(result);
            }
            Ok(results)
        })?;
        let summary = Summary { freed_bytes: nodes.iter().map(|node| node.freed_bytes).sum(), nodes };
        if !is_table {
            output::print_json(&summary)?;
        } else if summary.nodes.len() > 1 {
            output::say!("freed {} in total", units::bytes(summary.freed_bytes))?;
        }
        Ok(if summary.nodes.iter().all(|node| node.errors.is_empty()) { Exit::Done } else { Exit::Failed })
    }
}

impl NodeResult {
    fn print(&self) -> Result<(), CommandError> {
        for error in &self.errors {
            output::say!("{}: not compacted: {}", self.node, error)?;
        }
        if self.errors.is_empty() || self.freed_bytes > 0 {
            output::say!("{}: freed {}", self.node, units::bytes(self.freed_bytes))?;
        }
        Ok(())
    }
}

/// Compacts one node, and waits for the result.
async fn compact(
    connection: &ClusterConnection,
    index: NodeIndex,
    name: &str,
    shows_progress: bool,
) -> Result<CompactReport, String> {
    let mut report = ask(connection, index, CompactRequest::Start).await?;
    let (id, mut shown) = (report.id, Instant::now());
    while report.is_running {
        if shows_progress && shown.elapsed() >= PROGRESS_INTERVAL {
            let (copied, total) = (units::bytes(report.copied_bytes), units::bytes(report.total_bytes));
            eprintln!("{name}: copied {copied} of about {total}");
            shown = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
        report = ask(connection, index, CompactRequest::Status).await?;
        if report.id != id {
            return Err("the node restarted or began another compaction; see its log, or try again".to_owned());
        }
    }
    Ok(report)
}

async fn ask(
    connection: &ClusterConnection,
    index: NodeIndex,
    request: CompactRequest,
) -> Result<CompactReport, String> {
    connection.node(index).call_serialized(JsonMethod::Compact, &request).await.map_err(|error| error.to_string())
}
