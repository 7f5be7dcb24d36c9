//! `quorate slow`: lists the cluster's recent slow requests, with a breakdown of their latency.

use std::collections::BTreeSet;

use admin::slow_requests::{self, SlowReport, SlowRequest};
use clap::Args;
use dynamo::ident::KeyName;

use super::{
    arguments::Cluster,
    client,
    encoding::{cell, key_cell},
    exit::{CommandError, Exit},
    output::{self, Rows},
};

/// List recent slow requests, with their clients and where the time went.
#[derive(Debug, Args)]
#[command(
    after_help = "Each node keeps its last 256 requests that took longer than `log.slow_ms`, until it restarts. A batch \
        is shown as the operation that finished last. The JSON also has the timing of each replica. The exit code is 5 \
        if a node did not respond.

Examples:
  quorate slow
  quorate slow --bucket carts --count 100
  quorate slow --node n2 --output json"
)]
pub struct Slow {
    /// Show only requests in this bucket.
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,

    /// Show only requests that this node received. Can be repeated.
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,

    /// Number of requests to show, newest first.
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    count: u16,

    #[command(flatten)]
    cluster: Cluster,
}

impl Slow {
    pub fn run(self) -> Result<Exit, CommandError> {
        let report = client::with_connection(&self.cluster, async |connection| {
            connection.refresh_overview().await;
            let nodes = connection.find_nodes(&self.nodes)?;
            Ok(slow_requests::query(connection, &nodes, self.bucket.as_deref(), self.count.into()).await?)
        })?;
        report.nodes.failures.iter().for_each(|(name, error)| eprintln!("{name}: {error}"));
        for (name, _) in report.nodes.answers.iter().filter(|(_, node)| node.threshold_ms == 0) {
            eprintln!("{name} records no slow requests, because its log.slow_ms is 0");
        }
        self.cluster.output.show(&report.as_json(), || print_table(&report))?;
        Ok(if report.nodes.failures.is_empty() { Exit::Done } else { Exit::Different })
    }
}

fn print_table(SlowReport { requests, omitted, nodes }: &SlowReport) -> Result<(), CommandError> {
    if requests.is_empty() {
        let thresholds: BTreeSet<u32> = nodes.answers.iter().map(|(_, node)| node.threshold_ms).collect();
        return Ok(match thresholds.last().filter(|ms| **ms > 0) {
            Some(ms) => output::say!("no recent request took longer than {ms} ms (log.slow_ms)"),
            None => output::say!("no slow requests were recorded"),
        }?);
    }
    let mut rows = Rows::new(">AGO | NODE | >TOOK | CAUSE | OPERATION | OUTCOME | USER | CLIENT | BUCKET | KEY");
    for (node, request) in requests {
        rows.push([
            output::duration(client::cluster_ms().saturating_sub(request.at_ms) / 1_000),
            node.clone(),
            format!("{} ms", output::grouped(request.took_ms)),
            request.cause.describe(&request.cause_node),
            match request.items {
                0 | 1 => request.operation.clone(),
                items if request.key.is_some() => {
                    format!("{} (batch of {})", request.operation, output::grouped(items))
                }
                items => format!("{} ({} items)", request.operation, output::grouped(items)),
            },
            request.outcome.clone(),
            if request.user.is_empty() { "–".to_owned() } else { cell(request.user.as_bytes()) },
            match &*request.address {
                "" => "(the node itself)".to_owned(),
                address => format!("{} at {address}", cell(request.client.as_bytes())),
            },
            cell(request.bucket.as_bytes()),
            target_cell(request),
        ]);
    }
    rows.print()?;
    if *omitted > 0 {
        eprintln!("{omitted} older request(s) not shown; raise --count to see them");
    }
    Ok(())
}

fn target_cell(SlowRequest { bucket, group, key, .. }: &SlowRequest) -> String {
    match (group.as_deref(), key) {
        (group, Some(key)) => key_cell(KeyName { bucket, group, key }),
        (Some(group), None) => format!("group {}", cell(group)),
        (None, None) => "–".to_owned(),
    }
}
