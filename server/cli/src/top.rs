//! `quorate top`: lists the keys, groups and buckets with the most operations or the largest values.

use std::time::Duration;

use admin::hot_keys::{self, HotKeysReport};
use clap::Args;
use dynamo::ident::KeyName;

use super::{
    arguments::{self, Cluster},
    bucket::warn_if_partial,
    client::{self, ClusterConnection},
    encoding::{cell, escaped, key_cell},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// Show the busiest keys, groups, rankings and buckets, or the largest.
#[derive(Debug, Args)]
#[command(
    after_help = "Nodes count operations only while this command is running. The counts are lower bounds, and are \
        exact when few keys are in use. A group's counts include the operations on its items. A list, ranking read or \
        scan counts once for each owner that serves it. The exit code is 5 if a node did not respond, in which case \
        its operations are missing from the result.

Examples:
  quorate top
  quorate top --for 1m --count 30
  quorate top --largest"
)]
pub struct Top {
    /// How long to collect counts.
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = arguments::duration)]
    time: Duration,

    /// Show the largest values, groups and buckets instead. Reads all keys.
    #[arg(long, conflicts_with = "time")]
    largest: bool,

    /// Number of keys, groups and buckets to show. Each node reports at most its 100 busiest.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    count: u16,

    #[command(flatten)]
    cluster: Cluster,
}

impl Top {
    pub fn run(self) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            if self.largest { self.largest(connection).await } else { self.busiest(connection).await }
        })
    }

    async fn busiest(&self, connection: &ClusterConnection) -> Result<Exit, CommandError> {
        let report = hot_keys::busiest(connection, self.time, usize::from(self.count)).await?;
        report.failures.iter().for_each(|(name, error)| eprintln!("{name}: {error}"));
        self.cluster.output.show(&report.as_json(), || print_busiest(&report))?;
        Ok(if report.failures.is_empty() { Exit::Done } else { Exit::Different })
    }

    async fn largest(&self, connection: &ClusterConnection) -> Result<Exit, CommandError> {
        warn_if_partial(connection).await;
        let report = hot_keys::largest(connection, usize::from(self.count)).await?;
        if self.cluster.output == Output::Json {
            output::print_json(&report.as_json())?;
            return Ok(Exit::Done);
        }
        let mut rows = Rows::new("BUCKET | >VALUES | KEY");
        for size in &report.keys {
            let name = KeyName::of(&size.bucket, &size.key);
            rows.push([name.bucket.to_owned(), output::bytes(size.value_bytes), key_cell(name)]);
        }
        rows.print()?;
        let mut rows = Rows::new("BUCKET | >SIZE | >ITEMS | GROUP");
        for size in &report.groups {
            rows.push([size.bucket.clone(), output::bytes(size.bytes), output::grouped(size.items), cell(&size.group)]);
        }
        rows.print_below()?;
        output::say!("")?;
        let mut rows = Rows::new("BUCKET | >VALUES | >KEYS");
        for size in &report.buckets {
            rows.push([size.bucket.clone(), output::bytes(size.value_bytes), output::grouped(size.keys)]);
        }
        rows.print()?;
        Ok(Exit::Done)
    }
}

fn print_busiest(HotKeysReport { seconds, keys, groups, buckets, .. }: &HotKeysReport) -> Result<(), CommandError> {
    if buckets.is_empty() {
        return Ok(output::say!("no operations in {seconds:.0} s")?);
    }
    let numbers = |reads: u64, writes: u64| {
        [output::rate((reads + writes) as f64 / seconds), output::grouped(reads), output::grouped(writes)]
    };
    if !keys.is_empty() {
        let mut rows = Rows::new("BUCKET | >PER SECOND | >READS | >WRITES | KEY");
        for hot in keys {
            let ([rate, reads, writes], name) = (numbers(hot.reads, hot.writes), KeyName::of(&hot.bucket, &hot.key));
            rows.push([name.bucket.to_owned(), rate, reads, writes, key_cell(name)]);
        }
        output::say!("{rows}\n")?;
    }
    if !groups.is_empty() {
        let mut rows = Rows::new("BUCKET | >PER SECOND | >READS | >WRITES | READ AS | GROUP");
        for hot in groups {
            let [rate, reads, writes] = numbers(hot.reads, hot.writes);
            let read_as = match (hot.lists > 0, hot.rankings > 0) {
                (true, true) => "list, ranking",
                (true, false) => "list",
                (false, true) => "ranking",
                (false, false) => "–",
            };
            rows.push([escaped(hot.bucket.as_bytes()), rate, reads, writes, read_as.to_owned(), cell(&hot.group)]);
        }
        output::say!("{rows}\n")?;
    }
    let mut rows = Rows::new("BUCKET | >PER SECOND | >READS | >WRITES");
    for hot in buckets {
        let [rate, reads, writes] = numbers(hot.reads, hot.writes);
        rows.push([escaped(hot.bucket.as_bytes()), rate, reads, writes]);
    }
    Ok(rows.print()?)
}
