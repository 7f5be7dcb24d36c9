//! `quorate top`: the keys and buckets with most operations, or with the largest values.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use clap::Args;
use dynamo::operation::Consistency;
use futures_util::StreamExt;
use serde_json::{Value, json};

use super::{
    arguments::{self, Cluster},
    client::{self, HotKey, HotKeys, Session, sleep},
    coverage,
    encoding::{cell, insert_json},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// Nodes stop counting a minute after the last question.
const ASK_EVERY: Duration = Duration::from_secs(20);

/// Show the keys and buckets with most operations, or with the largest values.
#[derive(Debug, Args)]
#[command(
    after_help = "Nodes count operations only while this command runs. The numbers are lower bounds, and exact while few keys are in use. Exit code 5
if a node did not answer: what clients did through it is missing.

Examples:
  quorate top
  quorate top --for 1m --count 30
  quorate top --largest"
)]
pub struct Top {
    /// How long to count.
    #[arg(long = "for", value_name = "TIME", default_value = "5s", value_parser = arguments::duration)]
    time: Duration,

    /// The largest values instead. Reads all keys.
    #[arg(long, conflicts_with = "time")]
    largest: bool,

    /// How many keys and buckets to show. Each node names at most 100 for their operations.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    count: u16,

    #[command(flatten)]
    cluster: Cluster,
}

/// How much there is in a bucket or under a key. Ordered by size.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Size {
    value_bytes: u64,
    bucket: String,
    /// Empty for a bucket.
    key: Bytes,
    /// Of a bucket; 0 for a key.
    keys: u64,
}

impl Top {
    pub fn run(self) -> Result<Exit, CommandError> {
        client::with_session(&self.cluster, async |session| {
            if self.largest { self.largest(session).await } else { self.busiest(session).await }
        })
    }

    async fn busiest(&self, session: &Session) -> Result<Exit, CommandError> {
        let until = Instant::now() + self.time;
        let mut begins = true;
        let replies = loop {
            let replies = session.ask(&session.present(), async |node| node.hot_keys(begins).await).await;
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break replies;
            }
            begins = false;
            sleep(left.min(ASK_EVERY)).await;
        };
        let (mut counted, mut failures) = (Vec::new(), Vec::new());
        for reply in replies {
            match reply.answer {
                Ok(hot) => counted.push(hot),
                Err(error) => failures.push((reply.name, error)),
            }
        }
        if counted.is_empty()
            && let Some((_, error)) = failures.pop()
        {
            return Err(error.into());
        }
        failures.iter().for_each(|(name, error)| eprintln!("{name}: {error}"));
        let seconds = counted.iter().map(|hot| hot.milliseconds).max().unwrap_or_default().max(1) as f64 / 1e3;
        let (keys, buckets) = (self.sum(&counted, |hot| &hot.keys), self.sum(&counted, |hot| &hot.buckets));
        let rate = |hot: &HotKey| (hot.reads + hot.writes) as f64 / seconds;
        if self.cluster.output == Output::Json {
            let entry = |hot: &HotKey| {
                let mut entry = json!({"bucket": hot.bucket, "reads": hot.reads, "writes": hot.writes});
                if !hot.key.is_empty() {
                    insert_json(&mut entry, "key", &hot.key);
                }
                entry
            };
            let list = |hot: &[HotKey]| hot.iter().map(entry).collect::<Value>();
            output::print_json(&json!({"seconds": seconds, "keys": list(&keys), "buckets": list(&buckets)}))?;
        } else if keys.is_empty() {
            output::say!("no operations in {seconds:.0} s")?;
        } else {
            let numbers = |hot: &HotKey| {
                [output::grouped(rate(hot).round() as u64), output::grouped(hot.reads), output::grouped(hot.writes)]
            };
            let mut rows = Rows::new("BUCKET | >PER SECOND | >READS | >WRITES | KEY");
            for hot in &keys {
                let [rate, reads, writes] = numbers(hot);
                rows.push([hot.bucket.clone(), rate, reads, writes, cell(&hot.key)]);
            }
            rows.print()?;
            output::say!("")?;
            let mut rows = Rows::new("BUCKET | >PER SECOND | >READS | >WRITES");
            for hot in &buckets {
                let [rate, reads, writes] = numbers(hot);
                rows.push([hot.bucket.clone(), rate, reads, writes]);
            }
            rows.print()?;
        }
        Ok(if failures.is_empty() { Exit::Done } else { Exit::Different })
    }

    /// What all nodes together have counted. A client sends each operation to one of them.
    fn sum(&self, counted: &[HotKeys], list: impl Fn(&HotKeys) -> &Vec<HotKey>) -> Vec<HotKey> {
        let mut sums = BTreeMap::<_, (u64, u64)>::new();
        for hot in counted.iter().flat_map(list) {
            let sum = sums.entry((&hot.bucket, &hot.key)).or_default();
            *sum = (sum.0 + hot.reads, sum.1 + hot.writes);
        }
        let hot = |((bucket, key), (reads, writes)): ((&String, &Bytes), _)| HotKey {
            bucket: bucket.clone(),
            key: key.clone(),
            reads,
            writes,
        };
        let mut all: Vec<HotKey> = sums.into_iter().map(hot).collect();
        all.sort_by_key(|hot| std::cmp::Reverse(hot.reads + hot.writes));
        all.truncate(usize::from(self.count));
        all
    }

    async fn largest(&self, session: &Session) -> Result<Exit, CommandError> {
        coverage::warn_if_partial(session).await;
        let mut scan = pin!(session.scan(None, Consistency::default()));
        let (mut keys, mut buckets) = (BTreeSet::new(), BTreeMap::<String, Size>::new());
        while let Some(scanned) = scan.next().await {
            let scanned = scanned?;
            let bucket = buckets.entry(scanned.bucket.clone()).or_default();
            bucket.value_bytes += scanned.value_bytes;
            bucket.keys += 1;
            keys.insert(Size { value_bytes: scanned.value_bytes, bucket: scanned.bucket, key: scanned.key, keys: 0 });
            if keys.len() > usize::from(self.count) {
                keys.pop_first();
            }
        }
        let mut buckets: Vec<Size> = buckets.into_iter().map(|(bucket, size)| Size { bucket, ..size }).collect();
        buckets.sort_by(|one, other| other.cmp(one));
        buckets.truncate(usize::from(self.count));
        if self.cluster.output == Output::Json {
            let key = |size: &Size| {
                let mut entry = json!({"bucket": size.bucket, "value_bytes": size.value_bytes});
                insert_json(&mut entry, "key", &size.key);
                entry
            };
            let bucket =
                |size: &Size| json!({"bucket": size.bucket, "keys": size.keys, "value_bytes": size.value_bytes});
            output::print_json(&json!({
                "keys": keys.iter().rev().map(key).collect::<Value>(),
                "buckets": buckets.iter().map(bucket).collect::<Value>(),
            }))?;
            return Ok(Exit::Done);
        }
        let mut rows = Rows::new("BUCKET | >VALUES | KEY");
        for size in keys.iter().rev() {
            rows.push([size.bucket.clone(), output::bytes(size.value_bytes), cell(&size.key)]);
        }
        rows.print()?;
        output::say!("")?;
        let mut rows = Rows::new("BUCKET | >VALUES | >KEYS");
        for size in &buckets {
            rows.push([size.bucket.clone(), output::bytes(size.value_bytes), output::grouped(size.keys)]);
        }
        rows.print()?;
        Ok(Exit::Done)
    }
}
