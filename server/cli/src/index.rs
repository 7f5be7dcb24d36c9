//! `quorate index`: adds, lists, drops and queries secondary indexes, which find keys by the fields of their JSON values.

use admin::{
    AdminError,
    indexes::{self, explain},
};
use bytes::Bytes;
use clap::{Args, Subcommand};
use dynamo::{group::PAGE_ITEMS_MAX, ident::BUCKET_DEFAULT, operation::Consistency};
use futures_util::TryStreamExt;
use serde_json::json;

use crate::{
    arguments::{self, Cluster, LevelName, Replicas},
    client::{self, Bucket, IndexInfo, IndexOptions, IndexSpec, Key, Page},
    encoding::escaped,
    exit::{CommandError, Exit},
    output::Rows,
    page,
};

#[derive(Debug, Subcommand)]
pub enum Index {
    Add(Add),
    /// List the indexes of a bucket, with the progress of their builds.
    List(Target),
    /// Drop an index. The keys and their values stay.
    Drop {
        /// The name of the index.
        #[arg(value_name = "NAME")]
        name: String,

        #[command(flatten)]
        target: Target,
    },
    Query(Query),
    /// Print the number of results of a query. This takes time in proportion to that number.
    #[command(after_help = "Values are written as for `quorate index query`.

Example:
  quorate index count due unpaid --end 1767225600 --bucket orders")]
    Count(Range),
}

#[derive(Debug, Args)]
pub struct Target {
    /// Bucket name.
    #[arg(long, short, value_name = "NAME", default_value = BUCKET_DEFAULT, value_parser = arguments::bucket)]
    bucket: String,

    #[command(flatten)]
    cluster: Cluster,
}

/// Add an index to a bucket, unless it has that index.
#[derive(Debug, Args)]
#[command(after_help = "The nodes index the existing values in the background, and queries fail until they have \
        finished. To change an index's fields, drop it first.

Examples:
  quorate index add mine user at --bucket orders --wait
  quorate index add price total --bucket orders --grouped")]
pub struct Add {
    /// The name of the index.
    #[arg(value_name = "NAME")]
    name: String,

    /// The fields to sort by, in order. Dots name nested fields, as in address.city.
    #[arg(value_name = "FIELD", required = true)]
    fields: Vec<String>,

    /// Index each group separately. Queries then need --group.
    #[arg(long)]
    grouped: bool,

    /// Wait until the index is built.
    #[arg(long)]
    wait: bool,

    #[command(flatten)]
    target: Target,
}

/// List the keys whose values match, in the order of the index.
#[derive(Debug, Args)]
#[command(after_help = "A value that is valid JSON, such as 10, true or null, is read as JSON. Anything else is a \
        string. For the string 10, write '\"10\"'. If more results may follow, the command prints a token for --after \
        (`next` in the JSON output).

Examples:
  quorate index query mine ann --bucket orders --reverse --limit 20 --values
  quorate index query price --end 10 --bucket orders --group shop-7")]
pub struct Query {
    #[command(flatten)]
    range: Range,

    /// Continue an earlier query that printed this token.
    #[arg(long, value_name = "TOKEN", default_value = "", allow_hyphen_values = true)]
    after: String,

    /// Stop after this many results.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,

    /// List the highest fields first.
    #[arg(long)]
    reverse: bool,

    /// Also print the values.
    #[arg(long)]
    values: bool,
}

#[derive(Debug, Args)]
pub struct Range {
    /// The name of the index.
    #[arg(value_name = "NAME")]
    name: String,

    /// The values that the index's first fields must have.
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    equal: Vec<String>,

    /// The lowest value of the next field.
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    start: Option<String>,

    /// The next field must be below this value.
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    end: Option<String>,

    /// Query this group. Only for an index that was added with --grouped.
    #[arg(long, value_name = "NAME", value_parser = arguments::group, allow_negative_numbers = true)]
    group: Option<String>,

    /// Consistency level: how many owners must respond. Default: quorum, which `available` also means here.
    #[arg(long, ignore_case = true, help_heading = "Consistency")]
    level: Option<LevelName>,

    #[command(flatten)]
    target: Target,
}

impl Index {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Add(Add { name, fields, grouped, wait, target }) => {
                let spec = IndexSpec { name, fields, is_grouped: grouped };
                let index = target.with_bucket(async |bucket| indexes::add(&bucket, spec, wait).await)?;
                target.cluster.output.print(&indexes::as_json(&index), &format!("{}: {}", index.name, state(&index)))
            }
            Self::List(target) => {
                let found = target.with_bucket(async |bucket| bucket.indexes().await.map_err(explain))?;
                target.cluster.output.print(&indexes::list_as_json(&found), &table(&found).to_string())
            }
            Self::Drop { name, target } => {
                target.with_bucket(async |bucket| bucket.drop_index(&name).await.map_err(explain))?;
                target.cluster.output.print(&json!({"dropped": true}), &format!("{name}: dropped"))
            }
            Self::Query(query) => query.run(),
            Self::Count(range) => {
                let count = range.target.with_bucket(async |bucket| {
                    let query = range.scope(bucket).index(&range.name).query_with(range.options());
                    query.count().await.map_err(explain)
                })?;
                range.target.cluster.output.print(&json!({"count": count}), &count.to_string())
            }
        }
    }
}

impl Query {
    fn run(self) -> Result<Exit, CommandError> {
        let Self { range, after, limit, reverse, values } = self;
        let options = IndexOptions { after, limit: Some(limit as usize), reverse, ..range.options() };
        let joined = range.target.with_bucket(async |bucket| {
            let pages = indexes::pages(range.scope(bucket), range.name.clone(), options, PAGE_ITEMS_MAX, values);
            let joined = pages.try_fold(Page::default(), async |mut joined, (page, _)| {
                joined.items.extend(page.items);
                joined.next = page.next;
                Ok(joined)
            });
            joined.await.map_err(explain)
        })?;
        page::print(&joined, range.group.as_deref(), values, range.target.cluster.output)
    }
}

impl Range {
    fn options(&self) -> IndexOptions {
        indexes::range(&self.equal, self.start.as_deref(), self.end.as_deref())
    }

    /// The bucket or its group, at the level of the query.
    fn scope(&self, bucket: Bucket) -> Bucket {
        let consistency = Replicas { level: self.level, ..Replicas::default() }.consistency();
        indexes::within(bucket.consistency(consistency), self.group.clone().map(Bytes::from))
    }
}

impl Target {
    fn with_bucket<T>(&self, call: impl AsyncFnOnce(Bucket) -> Result<T, AdminError>) -> Result<T, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            let key = Key { bucket: &self.bucket, key: &Bytes::new() };
            Ok(call(connection.bucket(key, Consistency::default())).await?)
        })
    }
}

fn table(indexes: &[IndexInfo]) -> Rows {
    let mut rows = Rows::new("INDEX | FIELDS | SCOPE | STATE");
    for index in indexes {
        let scope = if index.is_grouped { "group" } else { "bucket" };
        rows.push([index.name.clone(), escaped(index.fields.join(", ").as_bytes()), scope.to_owned(), state(index)]);
    }
    rows
}

fn state(index: &IndexInfo) -> String {
    if index.is_ready { "ready".to_owned() } else { format!("building, {}", percent(index.progress)) }
}

/// The progress of an unfinished build, which is never shown as complete.
pub(crate) fn percent(progress: f64) -> String {
    format!("{}%", (progress * 100.0).floor().min(99.0))
}
