//! `quorate kv watch`: prints changes as they happen.

use std::io::{self, BufWriter, Write};

use admin::kv::change_as_json;
use clap::Args;
use futures_util::StreamExt;

use crate::{
    arguments::{self, Cluster},
    client::{self, ChangeOfKey, Marker},
    encoding::cell,
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Print changes as they happen.
#[derive(Debug, Args)]
#[command(
    after_help = "Every write that a majority of the key's owners has acknowledged is printed, at least once, and those of a key in their order. The
command goes on through failures of nodes and changes of the ring. If changes may be missing, because the nodes no longer keep them, it
ends with exit code 6, unless it has --resync. Nodes keep the latest ones in memory (watch_bytes).

With --output json every change is a JSON object on a line of its own. Its `token` continues a watch after it: --since.

Examples:
  quorate kv watch --bucket carts
  quorate kv watch --bucket carts --prefix eu/ --output json"
)]
pub struct Watch {
    /// Only this bucket; default: all buckets.
    #[arg(long, short, value_name = "NAME", value_parser = arguments::bucket)]
    bucket: Option<String>,

    /// Only keys with this prefix.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// Go on where another watch was. The last changes may come again.
    #[arg(long, value_name = "TOKEN", default_value = "")]
    since: String,

    /// If changes may be missing, print `reset`, the values of all watched keys and `synced`, and continue.
    #[arg(long)]
    resync: bool,

    /// Stop after this many changes, and those that came together with them.
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,

    #[command(flatten)]
    cluster: Cluster,
}

impl Watch {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        client::block_on(self.watch())
    }

    async fn watch(self) -> Result<Exit, CommandError> {
        let connection = client::connect(&self.cluster).await?;
        let mut watch =
            connection.watch(self.bucket.as_deref(), self.prefix.as_bytes(), &self.since).resync(self.resync);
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
    let what = change.value.as_ref().map_or_else(|| "deleted".to_owned(), |value| cell(value));
    format!("{}  {:<12} {}  {what}", output::clock(change.clock), change.bucket, cell(&change.key))
}
