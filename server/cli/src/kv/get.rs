//! `quorate kv get` prints a key's raw value, or a table of its siblings. `quorate kv scan` lists keys.

use std::{
    io::{self, BufWriter, Write},
    time::Duration,
};

use admin::{
    coverage,
    kv::{as_json, scanned_as_json},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use clap::Args;
use dynamo::{
    layout::Level,
    operation::{ReadQuorum, Sibling},
    segment::Segment,
};
use futures_util::StreamExt;
use import::readable;

use super::KeyArguments;
use crate::{
    arguments::{self, Cluster, Replicas},
    client::{self, Key, Scanned},
    encoding::{key_cell, value_cell},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
    user_session::SessionFile,
};

/// Print the value of a key, byte for byte.
#[derive(Debug, Args)]
#[command(after_help = "A single value is written to standard output unchanged, followed by a newline only on a \
        terminal. The exit code is 3 if the key has no value, and 4 if it has siblings. Siblings are listed with the \
        context needed to replace them. If standard output is a file or a pipe, that list goes to standard error.

A counter, set or map is printed as a line of JSON. With --base64, the bytes of its state are printed instead.

Examples:
  quorate kv get greeting
  quorate kv get session --renew 30m
  quorate kv get --key-hex 00ff17 > value.bin
  quorate kv get cart --level all --output json")]
pub struct Get {
    #[command(flatten)]
    key: KeyArguments,

    /// Sliding expiry: if less than half of this time is left, extend the key's TTL to it. A failed renewal does not fail
    /// the read.
    #[arg(long, value_name = "TIME", value_parser = arguments::ttl)]
    renew: Option<Duration>,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    session: SessionFile,

    #[command(flatten)]
    cluster: Cluster,
}

impl Get {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let address = self.key.address()?;
        let (got, receipt) = self.session.run(&self.cluster, async |connection| {
            let (key, consistency) = (Key::from(&address), self.replicas.consistency());
            let got = match self.renew {
                Some(ttl) => connection.get_and_renew(key, consistency, ttl).await?,
                None => connection.get(key, consistency).await?,
            };
            let receipt = connection.describe(got.receipt());
            Ok((got, receipt))
        })?;
        let (siblings, context) = (got.siblings(), got.context().to_string());
        match self.cluster.output {
            Output::Json => {
                output::print_json(&as_json(address.name(), &got, &receipt))?;
            }
            Output::Table => match siblings {
                [] => eprintln!("quorate: no value for key {}", key_cell(address.name())),
                [one] => self.print_value(&one.value)?,
                several => self.print_siblings(several, &context)?,
            },
        }
        Ok(match siblings {
            [] => Exit::NotFound,
            [_] => Exit::Done,
            _ => Exit::Siblings,
        })
    }

    fn print_value(&self, value: &Bytes) -> Result<(), CommandError> {
        if self.key.base64 {
            output::print_line(STANDARD.encode(value))?;
            return Ok(());
        }
        if let Some((_, content)) = readable::decode(value) {
            return Ok(output::print_line(content)?);
        }
        let mut out = io::stdout().lock();
        out.write_all(value)?;
        if output::is_terminal() && !value.ends_with(b"\n") {
            out.write_all(b"\n")?;
        }
        Ok(out.flush()?)
    }

    fn print_siblings(&self, siblings: &[Sibling], context: &str) -> Result<(), CommandError> {
        let mut rows = Rows::new("># | WRITTEN | >BYTES | VALUE");
        for (number, sibling) in (1..).zip(siblings) {
            rows.push([
                format!("{number}"),
                output::clock(sibling.clock),
                output::grouped(sibling.value_bytes),
                value_cell(&sibling.value),
            ]);
        }
        // A program that reads standard output would take the table for the value.
        if output::is_terminal() {
            rows.print()?;
            output::say!("\ncontext {context}")?;
        } else {
            eprintln!("{rows}\n\ncontext {context}");
        }
        eprintln!(
            "quorate: the key has {} siblings; merge them and write the result back:\n  next: quorate kv put {} \
             VALUE --context {context}",
            siblings.len(),
            self.key.repeated(),
        );
        Ok(())
    }
}

/// How many keys are printed before they are flushed, so that a reader of the output sees them as they come.
const FLUSH_EVERY: u64 = 64;

/// List keys in ring order.
#[derive(Debug, Args)]
#[command(after_help = "Keys are streamed in MD5 hash order. With --output json, each key is a \
        JSON object on its own line. --level one is faster, but may miss keys that a replica lacks. A scan of all \
        buckets includes the items of groups; a scan of one bucket does not.

To continue a scan, pass the `cursor` of its last key to --after. A scan that stops at --limit prints that cursor.

Without --level, a scan that would default to `available` uses `quorum` instead, and fails with exit code 6 if too \
        many owners are down or waiting for hints. Use --level one to list whatever is reachable.

Examples:
  quorate kv scan --limit 20
  quorate kv scan --bucket carts --prefix user: --output json")]
pub struct Scan {
    /// Scan only this bucket. Default: all buckets.
    #[arg(long, short, value_name = "NAME", value_parser = arguments::bucket)]
    bucket: Option<String>,

    /// List only keys with this prefix. The nodes walk the whole bucket, because keys are stored in hash order.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// Scan only one of several equal parts of the key space, such as 0/4 to 3/4.
    #[arg(long, value_name = "INDEX/TOTAL")]
    segment: Option<Segment>,

    /// Stop after this many keys.
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,

    /// Continue after the key with this cursor.
    #[arg(long, value_name = "CURSOR", default_value = "")]
    after: String,

    /// Also print the values.
    #[arg(long)]
    values: bool,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    cluster: Cluster,
}

impl Scan {
    pub(super) async fn run(self) -> Result<Exit, CommandError> {
        let connection = client::connect(&self.cluster).await?;
        let (bucket, mut consistency) = (self.bucket.as_deref(), self.replicas.consistency());
        let is_sloppy = bucket.is_none_or(|name| connection.layout().bucket(name).level == Level::Available);
        if is_sloppy && consistency.level.is_none() && consistency.r == ReadQuorum::OfLevel {
            consistency = coverage::require(&connection, bucket, Level::Quorum).await?;
        }
        let limit = self.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let keys = connection.scan(bucket, consistency).prefix(self.prefix.clone()).after(&self.after).limit(limit);
        let keys = keys.segment(self.segment.unwrap_or_default());
        let mut keys = if self.values { keys.values() } else { keys };
        let mut out = BufWriter::new(io::stdout().lock());
        if self.cluster.output == Output::Table && output::is_terminal() {
            writeln!(out, "{}", row("BUCKET", "VALUES", "BYTES", "KEY"))?;
        }
        let (mut printed, mut last) = (0_u64, None);
        while let Some(key) = keys.next().await {
            self.print(&mut out, last.insert(key?))?;
            printed += 1;
            if printed.is_multiple_of(FLUSH_EVERY) {
                out.flush()?;
            }
        }
        out.flush()?;
        if printed == 0 && limit > 0 && bucket.is_some() && self.after.is_empty() && self.segment.is_none() {
            super::group_hints::after_empty_scan(connection.scan(bucket, consistency).prefix(self.prefix.clone()))
                .await;
        }
        if let Some(last) = last.filter(|_| self.limit == Some(printed) && self.cluster.output == Output::Table) {
            eprintln!("quorate: there may be more keys; continue with --after {}", last.cursor());
        }
        Ok(Exit::Done)
    }

    fn print(&self, out: &mut impl Write, key: &Scanned) -> io::Result<()> {
        match self.cluster.output {
            Output::Table => {
                let (siblings, bytes) = (key.siblings.to_string(), key.value_bytes.to_string());
                let values = key.found.iter().flat_map(|found| found.siblings());
                let values: String = values.map(|sibling| format!("  {}", value_cell(&sibling.value))).collect();
                writeln!(out, "{}{values}", row(key.name().bucket, &siblings, &bytes, &key_cell(key.name())))
            }
            Output::Json => {
                let mut object = scanned_as_json(key);
                object["cursor"] = key.cursor().into();
                writeln!(out, "{object}")
            }
        }
    }
}

/// Columns of a fixed width: a list that is printed as it comes can't be measured first.
fn row(bucket: &str, siblings: &str, bytes: &str, key: &str) -> String {
    format!("{bucket:<12} {siblings:>6} {bytes:>9}  {key}")
}
