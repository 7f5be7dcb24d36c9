//! `quorate kv changes`: prints a bucket's change feed.

use std::io::{self, Write};

use admin::kv::{FeedEvent, feed_lines};
use clap::Args;
use dynamo::{ident::BUCKET_DEFAULT, segment::Segment};

use crate::{
    arguments::{self, Cluster},
    client,
    encoding::{key_cell, value_cell},
    exit::{CommandError, Exit},
    output::Output,
};

/// Print the current state of each key that has changed since a token.
#[derive(Debug, Args)]
#[command(
    after_help = "Enable the feed first, with `quorate bucket set NAME --feed 1d`. Without a token, or with one that is \
        too old, the output begins with `reset`, the existing values and `synced`. It ends with `caught_up` and the \
        token for the next run.

With --output json, each event is a JSON object on its own line, and the last event of each batch has a `token`.

Examples:
  quorate kv changes --bucket products
  quorate kv changes --bucket products --from-now --follow --output json"
)]
pub struct Changes {
    /// The bucket. Its feed includes the items of its groups.
    #[arg(long, short, value_name = "NAME", default_value = BUCKET_DEFAULT, value_parser = arguments::bucket)]
    bucket: String,

    /// Resume from an earlier token of the same bucket and segment.
    #[arg(long, value_name = "TOKEN", default_value = "")]
    since: String,

    /// Without a token, skip the existing values.
    #[arg(long)]
    from_now: bool,

    /// Read only one of several equal parts of the key space, such as 0/4 to 3/4.
    #[arg(long, value_name = "INDEX/TOTAL")]
    segment: Option<Segment>,

    /// Keep waiting for changes after catching up.
    #[arg(long)]
    follow: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Changes {
    pub(super) async fn run(self) -> Result<Exit, CommandError> {
        let connection = client::connect(&self.cluster).await?;
        let feed = connection.whole_bucket(&self.bucket).changes();
        let mut feed = feed.since(&self.since).existing(!self.from_now).segment(self.segment.unwrap_or_default());
        loop {
            let (events, token) = (feed.next_batch().await?, feed.token());
            let lines = match self.cluster.output {
                Output::Table => events.iter().map(|event| line(event, &token)).collect(),
                Output::Json => feed_lines(&events, &token),
            };
            io::stdout().write_all(lines.as_bytes())?;
            if !self.follow && events.last() == Some(&FeedEvent::CaughtUp) {
                return Ok(Exit::Done);
            }
        }
    }
}

fn line(event: &FeedEvent, token: &str) -> String {
    let mut cells = vec![event.kind().to_owned()];
    if let FeedEvent::Change(change) = event {
        cells.push(key_cell(change.name()));
        cells.extend(change.found.iter().flat_map(|found| found.siblings()).map(|sibling| value_cell(&sibling.value)));
    } else if *event == FeedEvent::CaughtUp {
        cells.push(token.to_owned());
    }
    cells.join("  ") + "\n"
}
