//! `quorate kv list`: lists the items of a group (keys stored together in order, like a Cassandra partition).

use clap::Args;
use dynamo::ident::BUCKET_DEFAULT;

use crate::{
    arguments::{self, Cluster, Replicas},
    client::{self, ClusterConnection, Page},
    exit::{CommandError, Exit},
    page,
};

/// List the items of a group in the order of their sort keys.
#[derive(Debug, Args)]
#[command(after_help = "Sort keys are compared byte by byte. If more items may follow, the command prints a token \
        for --after (`next` in the JSON output). To write, read or delete an item, pass --group to the other commands.

Examples:
  quorate kv put 2025-03-05T10:00 tea --bucket views --group ann
  quorate kv list ann --bucket views --reverse --limit 10 --values
  quorate kv list ann --bucket views --prefix 2025-03 --output json")]
pub struct List {
    /// The name of the group.
    #[arg(value_name = "GROUP", value_parser = arguments::group, allow_negative_numbers = true)]
    group: String,

    /// Bucket name.
    #[arg(long, short, value_name = "NAME", default_value = BUCKET_DEFAULT, value_parser = arguments::bucket)]
    bucket: String,

    /// List only sort keys with this prefix.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// List only sort keys from this one up.
    #[arg(long, value_name = "KEY", default_value = "")]
    start: String,

    /// List only sort keys below this one.
    #[arg(long, value_name = "KEY", default_value = "")]
    end: String,

    /// Continue an earlier list that printed this token.
    #[arg(long, value_name = "TOKEN", default_value = "", allow_hyphen_values = true)]
    after: String,

    /// Stop after this many items.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,

    /// List the highest sort key first.
    #[arg(long)]
    reverse: bool,

    /// Also print the values.
    #[arg(long)]
    values: bool,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    cluster: Cluster,
}

impl List {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let page = client::with_connection(&self.cluster, async |connection| self.read(connection).await)?;
        page::print(&page, Some(&self.group), self.values, self.cluster.output)
    }

    /// Joins pages until there are enough items.
    async fn read(&self, connection: &ClusterConnection) -> Result<Page, CommandError> {
        let list = connection.list(&self.bucket, self.group.clone().into(), self.replicas.consistency());
        let list = list.prefix(self.prefix.clone()).start(self.start.clone()).end(self.end.clone());
        let list = if self.reverse { list.reverse() } else { list };
        let list = if self.values { list.values() } else { list };
        let (limit, mut joined) = (self.limit as usize, Page::default());
        joined.next = Some(self.after.clone());
        while let Some(after) = joined.next.as_ref().filter(|_| joined.items.len() < limit) {
            let page = list.clone().after(after).limit(limit - joined.items.len()).await?;
            joined.items.extend(page.items);
            joined.next = page.next;
        }
        Ok(joined)
    }
}
