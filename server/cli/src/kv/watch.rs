//! `quorate kv watch`: prints changes as they happen.

use std::io::{self, BufWriter, Write};

use admin::kv::{change_as_json, name_of};
use clap::Args;
use dynamo::{ident::BUCKET_DEFAULT, segment::Segment};
use futures_util::StreamExt;

use crate::{
    arguments::{self, Cluster},
    client::{self, ChangeOfKey, Marker},
    encoding::{key_cell, value_cell},
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Print changes as they happen.
#[derive(Debug, Args)]
#[command(
    after_help = "Every write acknowledged by a majority of the key's owners is printed at least once, in order \
        for each key. The watch survives node failures and ring changes. Nodes keep only recent changes in memory \
        (watch_bytes); if the watch may have missed some, it exits with code 6 unless --resync is given.

With --output json, each change is a JSON object on its own line. Pass its `token` to --since to resume after that \
        change.

Examples:
  quorate kv watch --bucket carts
  quorate kv watch --bucket carts --prefix eu/ --output json"
)]
pub struct Watch {
    /// Watch only the plain keys of this bucket. Default: all buckets with their groups, or `default` with --group.
    #[arg(long, short, value_name = "NAME", value_parser = arguments::bucket)]
    bucket: Option<String>,

    /// Watch the items of this ordered group of the bucket.
    #[arg(long, value_name = "NAME", value_parser = arguments::group)]
    group: Option<String>,

    /// Watch only keys with this prefix.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// Watch only one of several equal parts of the key space, such as 0/4 to 3/4, and poll only its owners.
    #[arg(long, value_name = "INDEX/TOTAL", conflicts_with = "group")]
    segment: Option<Segment>,

    /// Resume from an earlier watch's token. The most recent changes may be repeated.
    #[arg(long, value_name = "TOKEN", default_value = "")]
    since: String,

    /// If changes may have been missed, print `reset`, the values of all watched keys, and `synced`, then continue.
    #[arg(long)]
    resync: bool,

    /// Stop after this many changes, plus any others in the same batch.
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,

    #[command(flatten)]
    cluster: Cluster,
}

impl Watch {
    pub(super) async fn run(self) -> Result<Exit, CommandError> {
        let connection = client::connect(&self.cluster).await?;
        let watch = match self.group {
            Some(group) => {
                connection.whole_bucket(self.bucket.as_deref().unwrap_or(BUCKET_DEFAULT)).group(group).watch()
            }
            None => connection.watch(self.bucket.as_deref()),
        };
        let mut watch =
            watch.prefix(self.prefix).segment(self.segment.unwrap_or_default()).since(&self.since).resync(self.resync);
        watch.start().await?;
        eprintln!("watching");
        let mut out = BufWriter::new(io::stdout().lock());
        let (mut printed, mut is_listing) = (0, false);
        // The token moves on when everything that came together was printed.
        while (self.limit.is_none_or(|limit| printed < limit) || watch.has_more() || is_listing)
            && let Some(change) = watch.next().await
        {
            let change = change?;
            is_listing = change.marker.map_or(is_listing, |marker| marker == Marker::Reset);
            match self.cluster.output {
                Output::Table => writeln!(out, "{}", line(&change))?,
                Output::Json => writeln!(out, "{}", change_as_json(&change, &watch.token()))?,
            }
            out.flush()?;
            printed += 1;
        }
        Ok(Exit::Done)
    }
}

fn line(change: &ChangeOfKey) -> String {
    if let Some(marker) = change.marker {
        return marker.word().to_owned();
    }
    let what = change.value.as_ref().map_or_else(|| "deleted".to_owned(), value_cell);
    format!("{}  {:<12} {}  {what}", output::clock(change.clock), change.bucket, key_cell(name_of(change)))
}
