//! `quorate disk`: shows disk usage by node and by bucket.

use admin::disk_use::{self, DiskReport};
use clap::Args;

use super::{
    arguments::Cluster,
    client,
    exit::{CommandError, Exit},
    output::{self, Rows},
};

/// Show what uses disk space, by node and by bucket, and how long writes wait for each disk.
#[derive(Debug, Args)]
#[command(
    after_help = "Logs are those of change feeds; the bucket `*` stands for the feed of all buckets. The ballast is \
        space reserved for deletes on a full disk. Unused space is inside the node's files: free pages and reserves. \
        The sizes of buckets are sums of the replicas on the nodes shown. The exit code is 5 if a node did not respond.

Examples:
  quorate disk
  quorate disk --node n2 --count 50"
)]
pub struct Disk {
    /// Show only this node. Can be repeated.
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,

    /// Number of buckets in the table, which also has those with the largest change logs.
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    count: u16,

    #[command(flatten)]
    cluster: Cluster,
}

impl Disk {
    pub fn run(self) -> Result<Exit, CommandError> {
        let report = client::with_connection(&self.cluster, async |connection| {
            connection.refresh_overview().await;
            Ok(disk_use::query(connection, &connection.find_nodes(&self.nodes)?).await?)
        })?;
        report.nodes.failures.iter().for_each(|(name, error)| eprintln!("{name}: {error}"));
        self.cluster.output.show(&report.as_json(), || print_tables(&report, self.count.into()))?;
        Ok(if report.nodes.failures.is_empty() { Exit::Done } else { Exit::Different })
    }
}

fn print_tables(report: &DiskReport, count: usize) -> Result<(), CommandError> {
    let mut rows = Rows::new(
        "NODE | >TOTAL | >DATA | >TOMBSTONES | >INDEXES | >LOGS | >HINTS | >JOURNALS | >BALLAST | >UNUSED | \
         >DISK FREE | >DISK WAIT",
    );
    for (name, disk) in &report.nodes.answers {
        let [data, tombstones, indexes, logs, hints, journals, ballast, unused] =
            disk.parts.named().map(|(_, bytes)| output::bytes(bytes));
        let [total, free] = [disk.parts.total(), disk.free_bytes].map(output::bytes);
        let wait = format!("{} ms", output::grouped(disk.wait_ms));
        rows.push([name.clone(), total, data, tombstones, indexes, logs, hints, journals, ballast, unused, free, wait]);
    }
    rows.print()?;
    let (shown, mut rows) =
        (report.largest_buckets(count), Rows::new("BUCKET | >TOTAL | >DATA | >TOMBSTONES | >LOG | FEED"));
    for bucket in &shown {
        let [total, data, tombstones, log] =
            [bucket.total(), bucket.data, bucket.tombstones, bucket.log].map(output::bytes);
        let feed = if bucket.feed_ms > 0 { reports::units::duration(bucket.feed_ms) } else { "–".to_owned() };
        rows.push([bucket.bucket.clone(), total, data, tombstones, log, feed]);
    }
    rows.print_below()?;
    if !report.nodes.failures.is_empty() {
        let silent: Vec<&str> = report.nodes.failures.iter().map(|(name, _)| name.as_str()).collect();
        eprintln!("the sizes of buckets lack the replicas on {}", silent.join(", "));
    }
    if shown.len() < report.buckets.len() {
        eprintln!("{} smaller bucket(s) not shown; raise --count to see them", report.buckets.len() - shown.len());
    }
    Ok(())
}
