//! `quorate kv group` and `kv ranking`: commands on a whole group and on a ranking.

use std::time::{Duration, SystemTime};

use admin::kv::{stored_as_json, top_as_json};
use bytes::Bytes;
use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use dynamo::ident::BUCKET_DEFAULT;
use serde_json::{Value, json};

use super::deletion::Deletion;
use crate::{
    arguments::{self, Cluster, Replicas},
    client::{self, Bucket, ClusterConnection, Error, Key, Update},
    encoding::cell,
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// Count, trim and clear ordered groups.
#[derive(Debug, Subcommand)]
pub enum Group {
    /// Print the number of items in a group. This takes time in proportion to the group's size.
    Count(Subject),
    /// Delete all items of a group except those with the highest sort keys.
    #[command(after_help = "Items are deleted a page at a time, and --timeout applies to each page. If the command \
        fails, some items may have been deleted; run it again.

Example:
  quorate kv group trim ann --bucket views --keep-last 100")]
    Trim {
        #[command(flatten)]
        subject: Subject,

        /// How many items to keep.
        #[arg(long, value_name = "COUNT")]
        keep_last: u64,
    },
    /// Delete all items of a group, a page at a time.
    Clear(Subject),
}

/// Change and read rankings: groups with one score for each member.
#[derive(Debug, Subcommand)]
pub enum Ranking {
    /// Add to the score of a member.
    #[command(after_help = "A new member starts at 0. The bucket must keep siblings.

Examples:
  quorate kv ranking add sold tea 2 --bucket shop
  quorate kv ranking top sold 10 --bucket shop")]
    Add {
        #[command(flatten)]
        entry: Entry,

        /// Amount to add, which may be negative.
        #[arg(value_name = "NUMBER", default_value_t = 1, allow_negative_numbers = true)]
        by: i64,

        #[command(flatten)]
        expiry: Expiry,
    },
    /// Set the score of a member. Of concurrent calls, the last one wins.
    Set(NewScore),
    /// Set the score of a member unless it has a higher one, and print its best score.
    SetBest(NewScore),
    /// Remove a member. Concurrent changes survive.
    Remove(Entry),
    /// Print the score of a member. Exits with 3 if there is no such member.
    Score(Entry),
    /// Print the rank of a member; 1 is the best. Exits with 3 if there is no such member.
    Rank(Entry),
    /// Print the members with the highest scores. Ties are in byte order of the members.
    Top {
        #[command(flatten)]
        subject: Subject,

        /// How many members to print, from 1 to 1000.
        #[arg(value_name = "COUNT", default_value_t = 10)]
        limit: usize,

        /// Continue after the page that printed this token.
        #[arg(long, value_name = "TOKEN", default_value = "", allow_hyphen_values = true)]
        after: String,
    },
    /// Print a member and its neighbors, with their ranks. Exits with 3 if there is no such member.
    Around {
        #[command(flatten)]
        entry: Entry,

        /// How many members to print on each side, from 1 to 1000.
        #[arg(value_name = "COUNT", default_value_t = 5)]
        count: usize,
    },
    /// Print the number of members.
    Count(Subject),
    /// Delete all items of the ranking's group, a page at a time.
    Clear(Subject),
}

#[derive(Debug, Args)]
pub struct Subject {
    /// The name of the group or ranking.
    #[arg(value_name = "NAME", value_parser = arguments::group, allow_negative_numbers = true)]
    name: String,

    /// Bucket name.
    #[arg(long, short, value_name = "NAME", default_value = BUCKET_DEFAULT, value_parser = arguments::bucket)]
    bucket: String,

    #[command(flatten)]
    replicas: Replicas,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Args)]
pub struct Entry {
    #[command(flatten)]
    subject: Subject,

    /// The member.
    #[arg(value_name = "MEMBER", value_parser = NonEmptyStringValueParser::new(), allow_negative_numbers = true)]
    member: String,
}

#[derive(Debug, Args)]
pub struct NewScore {
    #[command(flatten)]
    entry: Entry,

    /// The score, which may be negative.
    #[arg(value_name = "SCORE", allow_negative_numbers = true)]
    score: i64,

    #[command(flatten)]
    expiry: Expiry,
}

#[derive(Debug, Default, Args)]
pub struct Expiry {
    /// Time to live of the member, such as 10s, 12h or 7d. Default: none, but `add` keeps the member's expiry.
    #[arg(long, value_name = "TIME", value_parser = arguments::ttl)]
    ttl: Option<Duration>,

    /// When the member expires: a time such as 2030-01-31T12:00:00Z, or seconds since 1970. Give all members the same
    /// time, and the ranking expires as a whole.
    #[arg(long, value_name = "TIME", value_parser = admin::format::parse_time, conflicts_with = "ttl")]
    expires_at: Option<SystemTime>,
}

impl Group {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Count(subject) => subject.print_count(subject.with_group(async |group| group.count().await)?),
            Self::Trim { subject, keep_last } => {
                subject.print_deleted(subject.with_group(async |group| group.trim(keep_last).await)?)
            }
            Self::Clear(subject) => subject.print_deleted(subject.with_group(async |group| group.clear().await)?),
        }
    }
}

impl Ranking {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Add { entry: Entry { subject, member }, by, expiry } => {
                subject.update(&expiry, |ranking| ranking.add(&member, by))
            }
            Self::Set(NewScore { entry: Entry { subject, member }, score, expiry }) => {
                subject.update(&expiry, |ranking| ranking.set(&member, score))
            }
            Self::SetBest(NewScore { entry: Entry { subject, member }, score, expiry }) => {
                let best = client::with_connection(&subject.cluster, async |connection| {
                    Ok(subject.ranking(connection, &expiry).set_best(&member, score).await?)
                })?;
                subject.print_member("score", &json!(best))
            }
            Self::Remove(Entry { subject, member }) => subject.remove(&member),
            Self::Around { entry: Entry { subject, member }, count } => subject.show_around(&member, count),
            Self::Score(Entry { subject, member }) => {
                let score = subject.with_ranking(async |ranking| ranking.score(&member).await)?;
                subject.print_member("score", &json!(score))
            }
            Self::Rank(Entry { subject, member }) => {
                let rank = subject.with_ranking(async |ranking| ranking.rank(&member).await)?;
                subject.print_member("rank", &json!(rank))
            }
            Self::Top { subject, limit, after } => subject.show_top(limit, &after),
            Self::Count(subject) => subject.print_count(subject.with_ranking(async |ranking| ranking.count().await)?),
            Self::Clear(subject) => subject.print_deleted(subject.with_ranking(async |ranking| ranking.clear().await)?),
        }
    }
}

impl Subject {
    fn update(&self, expiry: &Expiry, request: impl FnOnce(client::Ranking) -> Update) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            let update = request(self.ranking(connection, expiry));
            let written = update.n(self.replicas.consistency().n).await?;
            let receipt = connection.describe(&written.receipt);
            self.cluster.output.print(&stored_as_json("stored", &written, &receipt), &format!("stored: {receipt}"))
        })
    }

    fn remove(&self, member: &str) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            let ranking = self.ranking(connection, &Expiry::default());
            let was_found = ranking.score(member).await.ok().map(|score| score.is_some());
            let written = ranking.remove(member).n(self.replicas.consistency().n).await?;
            Deletion::of(was_found).print(connection, self.cluster.output, &written)
        })
    }

    fn show_top(&self, limit: usize, after: &str) -> Result<Exit, CommandError> {
        let page = self.with_ranking(async |ranking| ranking.top_after(limit, after).await)?;
        if self.cluster.output == Output::Json {
            output::print_json(&top_as_json(&page))?;
            return Ok(Exit::Done);
        }
        let mut rows = Rows::new("MEMBER | >SCORE");
        for (member, score) in &page.entries {
            rows.push([cell(member.as_bytes()), score.to_string()]);
        }
        rows.print()?;
        if let Some(next) = &page.next {
            eprintln!("quorate: there may be more members; continue with --after {next}");
        }
        Ok(Exit::Done)
    }

    fn show_around(&self, member: &str, count: usize) -> Result<Exit, CommandError> {
        let page = self.with_ranking(async |ranking| ranking.around(member, count).await)?;
        let Some(first_rank) = page.first_rank else { return self.print_member("around", &Value::Null) };
        if self.cluster.output == Output::Json {
            output::print_json(&json!({"around": page.entries, "first_rank": first_rank, "next": page.next}))?;
            return Ok(Exit::Done);
        }
        let mut rows = Rows::new(">RANK | MEMBER | >SCORE");
        for (rank, (member, score)) in (first_rank..).zip(&page.entries) {
            rows.push([rank.to_string(), cell(member.as_bytes()), score.to_string()]);
        }
        rows.print()?;
        Ok(Exit::Done)
    }

    fn ranking(&self, connection: &ClusterConnection, expiry: &Expiry) -> client::Ranking {
        let ranking = expiry.ttl.into_iter().fold(self.bucket(connection), Bucket::ttl).ranking(self.name.clone());
        expiry.expires_at.into_iter().fold(ranking, client::Ranking::expires_at)
    }

    fn with_group<T>(&self, call: impl AsyncFnOnce(client::Group) -> Result<T, Error>) -> Result<T, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            Ok(call(self.bucket(connection).group(self.name.clone())).await?)
        })
    }

    fn with_ranking<T>(&self, call: impl AsyncFnOnce(client::Ranking) -> Result<T, Error>) -> Result<T, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            Ok(call(self.bucket(connection).ranking(self.name.clone())).await?)
        })
    }

    fn bucket(&self, connection: &ClusterConnection) -> Bucket {
        connection.bucket(Key { bucket: &self.bucket, key: &Bytes::new() }, self.replicas.consistency())
    }

    fn print_count(&self, count: u64) -> Result<Exit, CommandError> {
        self.cluster.output.print(&json!({"count": count}), &count.to_string())
    }

    fn print_deleted(&self, count: u64) -> Result<Exit, CommandError> {
        self.cluster.output.print(&json!({"deleted": count}), &format!("deleted: {}", output::grouped(count)))
    }

    /// Prints a score or a rank, which is null if there is no such member.
    fn print_member(&self, field: &str, number: &Value) -> Result<Exit, CommandError> {
        if number.is_null() && self.cluster.output == Output::Table {
            return Err(CommandError::new(Exit::NotFound, "the ranking has no such member"));
        }
        self.cluster.output.print(&json!({field: number}), &number.to_string())?;
        Ok(if number.is_null() { Exit::NotFound } else { Exit::Done })
    }
}
