//! `quorate top`: the keys and buckets with most operations, or with the largest values.

use std::time::Duration;

use admin::hot_keys::{self, HotKeysReport};
use clap::Args;
use dynamo::ident::KeyName;

use super::{
    arguments::{self, Cluster},
    bucket::warn_if_partial,
    client::{self, ClusterConnection, HotKey},
    encoding::key_cell,
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// Show the busiest keys and buckets, or the largest values.
#[derive(Debug, Args)]
#[command(
    after_help = "Nodes count operations only while this command is running. The counts are lower bounds, and are \
        exact when few keys are in use. The exit code is 5 if a node did not respond, in which case its operations \
        are missing from the result.

Examples:
  quorate top
  quorate top --for 1m --count 30
  quorate top --largest"
)]
pub struct Top {
    /// How long to collect counts.
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = arguments::duration)]
    time: Duration,

    /// Show the largest values instead. Reads all keys.
    #[arg(long, conflicts_with = "time")]
    largest: bool,

    /// Number of keys and buckets to show. Each node reports at most its 100 busiest.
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
        let HotKeysReport { seconds, keys, buckets, failures } = &report;
        failures.iter().for_each(|(name, error)| eprintln!("{name}: {error}"));
        let rate = |hot: &HotKey| (hot.reads + hot.writes) as f64 / *seconds;
        if self.cluster.output == Output::Json {
            output::print_json(&report.as_json())?;
        } else if keys.is_empty() {
            output::say!("no operations in {seconds:.0} s")?;
        } else {
            let numbers = |hot: &HotKey| {
                [output::grouped(rate(hot).round() as u64), output::grouped(hot.reads), output::grouped(hot.writes)]
            };
            let mut rows = Rows::new("BUCKET | >PER SECOND | >READS | >WRITES | KEY");
            for hot in keys {
                let [rate, reads, writes] = numbers(hot);
                let name = KeyName::of(&hot.bucket, &hot.key);
                rows.push([name.bucket.to_owned(), rate, reads, writes, key_cell(name)]);
            }
            rows.print()?;
            output::say!("")?;
            let mut rows = Rows::new("BUCKET | >PER SECOND | >READS | >WRITES");
            for hot in buckets {
                let [rate, reads, writes] = numbers(hot);
                rows.push([hot.bucket.clone(), rate, reads, writes]);
            }
            rows.print()?;
        }
        Ok(if failures.is_empty() { Exit::Done } else { Exit::Different })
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
        output::say!("")?;
        let mut rows = Rows::new("BUCKET | >VALUES | >KEYS");
        for size in &report.buckets {
            rows.push([size.bucket.clone(), output::bytes(size.value_bytes), output::grouped(size.keys)]);
        }
        rows.print()?;
        Ok(Exit::Done)
    }
}
