//! `quorate ring stage`: stages changes of the ring. Nothing changes before `quorate ring commit`.

use admin::{
    AdminError,
    bucket::create::check_rule_change,
    ring::{
        names::Names,
        staged_plan::{StagingReport, stage},
    },
};
use clap::{Args, Subcommand, ValueEnum};
use dynamo::{
    ident::NodeId,
    layout::{BucketProperties, ConflictRule, Layout, Level, Member, MemberState, PARTITION_BITS_MAX, REPLICAS_MAX},
};

use super::staged_plan;
use crate::{
    arguments::{self, Cluster},
    client::{self, Change, ClusterConnection, Subject},
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Stage ring changes. They take effect only when committed.
#[derive(Debug, Args)]
#[command(
    after_help = "Staged changes are shared by all reachable nodes, so you can use any of them. They are combined \
        into one plan: `quorate ring plan` shows it, `quorate ring commit` commits it, and `quorate ring clear` \
        discards it.

A new node stages its own join when started with `quorate serve --join HOST:PORT`. Add --replace to have it replace \
        a dead node.

Examples:
  quorate ring stage leave node-2
  quorate ring stage replace node-2 node-4
  quorate ring stage replace node-2 node-4 --allow-data-loss
  quorate ring stage reweight node-1 200
  quorate ring stage bucket carts --level quorum"
)]
pub struct Stage {
    #[command(subcommand)]
    change: StageCommand,
}

#[derive(Debug, Subcommand)]
enum StageCommand {
    /// Add a node. Nodes started with --join do this automatically.
    Join {
        /// Unique node name.
        name: String,

        /// Node ID (32 hexadecimal digits), which the node logs while waiting to join.
        #[arg(long, value_name = "ID", value_parser = identity)]
        id: u128,

        /// Address of the node. Can be repeated, with the preferred address first.
        #[arg(long, value_name = "HOST:PORT", required = true)]
        address: Vec<String>,

        /// Failure domain. Default: a zone of its own.
        #[arg(long)]
        zone: Option<String>,

        /// Share of the data, relative to other nodes.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
        weight: u32,

        #[command(flatten)]
        cluster: Cluster,
    },
    /// Remove a node after it has handed over its data. Keep it running until `ring transfers` reports that it may be
    /// stopped.
    Leave(Node),
    /// Replace a permanently lost node with a new one, which takes over its partitions.
    Replace {
        /// The lost node.
        old: String,

        /// The replacement, which must be waiting to join.
        new: String,

        /// Abandon the old node's replicas where too few others survive, so that quorums no longer wait for them.
        /// Writes stored only on that node are lost.
        #[arg(long = "allow-data-loss")]
        accept_loss: bool,

        #[command(flatten)]
        cluster: Cluster,
    },
    /// Change a node's share of the data.
    Reweight {
        #[command(flatten)]
        node: Node,

        /// New weight. A node with twice the weight stores twice the data.
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        weight: u32,
    },
    /// Change a node's zone.
    Zone {
        #[command(flatten)]
        node: Node,

        /// New zone.
        zone: String,
    },
    /// Change a node's addresses.
    Address {
        #[command(flatten)]
        node: Node,

        /// New addresses, with the preferred one first.
        #[arg(value_name = "HOST:PORT", required = true)]
        addresses: Vec<String>,
    },
    /// Change a bucket's default consistency level and conflict rule.
    Bucket(Bucket),
    /// Change the number of owners per key (the replication factor).
    Replicas {
        /// Number of owners.
        #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICAS_MAX)))]
        count: u8,

        #[command(flatten)]
        cluster: Cluster,
    },
    /// Increase the number of partitions. No data moves, but writes stall while each node reads its store.
    Partitions {
        /// New number of partitions, which must be a power of two.
        #[arg(value_parser = partition_bits, value_name = "COUNT")]
        bits: u8,

        #[command(flatten)]
        cluster: Cluster,
    },
    /// Remove a permanently lost node without a handover, so that quorums no longer wait for its replicas. Writes
    /// stored only on that node are lost.
    #[command(name = "force-remove")]
    ForceRemove(Node),
    /// Discard the staged changes for a node, a bucket, the replica count or the partition count.
    Undo(Undo),
}

#[derive(Debug, Args)]
struct Node {
    /// Node name.
    #[arg(value_name = "NODE")]
    name: String,

    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Args)]
struct Bucket {
    /// Bucket name.
    #[arg(value_parser = arguments::bucket)]
    bucket: String,

    #[command(flatten)]
    properties: PropertyArguments,

    /// Confirm a change between siblings and last-writer-wins in a bucket that has keys.
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    cluster: Cluster,
}

/// How a bucket works. What is not given stays as it is.
#[derive(Clone, Debug, Args)]
pub(crate) struct PropertyArguments {
    /// Consistency level: how many owners must respond.
    #[arg(long, ignore_case = true, value_parser = arguments::bucket_level())]
    level: Option<Level>,

    /// Number of owners that must respond to a read; 0 uses the level's default.
    #[arg(short, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(0..=i64::from(REPLICAS_MAX)))]
    r: Option<u8>,

    /// Number of owners that must have a write on disk; 0 uses the level's default.
    #[arg(short, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(0..=i64::from(REPLICAS_MAX)))]
    w: Option<u8>,

    /// How concurrent writes are resolved.
    #[arg(long, value_name = "RULE", ignore_case = true)]
    conflict_rule: Option<ConflictRuleName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ConflictRuleName {
    /// A read returns all siblings.
    Siblings,
    /// A read returns the sibling with the latest timestamp. Alias: lww.
    #[value(alias = "lww")]
    LastWriterWins,
    /// Each key has one value, and a majority of its owners agrees on every change. Permanent for the life of the
    /// bucket.
    Strong,
}

#[derive(Debug, Args)]
#[group(id = "what", required = true, multiple = false)]
struct Undo {
    /// Discard the changes to this node.
    #[arg(value_name = "NODE", group = "what")]
    name: Option<String>,

    /// Discard the changes to this bucket.
    #[arg(long, value_name = "NAME", value_parser = arguments::bucket, group = "what")]
    bucket: Option<String>,

    /// Discard the change to the number of owners.
    #[arg(long, group = "what")]
    replicas: bool,

    /// Discard the change to the number of partitions.
    #[arg(long, group = "what")]
    partitions: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Stage {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let cluster = self.change.cluster();
        client::with_connection(cluster, async |connection| self.change.stage(connection, cluster.output).await)
    }
}

impl StageCommand {
    fn cluster(&self) -> &Cluster {
        match self {
            Self::Leave(node) | Self::ForceRemove(node) => &node.cluster,
            Self::Reweight { node, .. } | Self::Zone { node, .. } | Self::Address { node, .. } => &node.cluster,
            Self::Join { cluster, .. } | Self::Replace { cluster, .. } => cluster,
            Self::Replicas { cluster, .. } | Self::Partitions { cluster, .. } => cluster,
            Self::Bucket(change) => &change.cluster,
            Self::Undo(change) => &change.cluster,
        }
    }

    async fn stage(&self, connection: &ClusterConnection, output: Output) -> Result<Exit, CommandError> {
        if let Self::Bucket(Bucket { bucket, properties, yes: false, .. }) = self {
            properties.check_rule_change(connection, bucket).await?;
        }
        let StagingReport { staging, names } =
            stage(connection, |layout, names, staged| self.changes(layout, names, staged)).await?;
        if output == Output::Json {
            return staged_plan::print(output, &staging, &names);
        }
        staged_plan::print_staged(&staging, &names)?;
        staged_plan::print_notes(&staging)?;
        if staging.plan.is_some() {
            output::print_line("next: quorate ring plan")?;
        }
        Ok(if staging.problem.is_empty() { Exit::Done } else { Exit::Refused })
    }

    fn changes(&self, layout: &Layout, names: &Names, staged: &[Change]) -> Result<Vec<Change>, AdminError> {
        Ok(match self {
            Self::Join { name, id, address, zone, weight, .. } => vec![Change::Join(Member {
                id: NodeId(*id),
                name: name.clone(),
                // As in a configuration file: a node without a zone is a failure domain of its own.
                zone: zone.clone().unwrap_or_else(|| name.clone()),
                weight: *weight,
                addresses: address.clone(),
                state: MemberState::Active,
            })],
            Self::Leave(node) => vec![Change::Leave(names.find(&node.name)?)],
            Self::Replace { old, new, accept_loss, .. } => {
                let (old, new) = (names.find(old)?, names.find(new)?);
                let mut changes = vec![Change::Replace { old, new }];
                if *accept_loss {
                    changes.push(Change::Lost(old));
                }
                changes
            }
            Self::Reweight { node, weight } => {
                vec![Change::Reweight { node: names.find(&node.name)?, weight: *weight }]
            }
            Self::Zone { node, zone } => vec![Change::Zone { node: names.find(&node.name)?, zone: zone.clone() }],
            Self::Address { node, addresses } => {
                vec![Change::Addresses { node: names.find(&node.name)?, addresses: addresses.clone() }]
            }
            Self::Bucket(bucket) => vec![bucket.change(layout, staged)],
            Self::Replicas { count, .. } => vec![Change::Replicas(*count)],
            Self::Partitions { bits, .. } if *bits < layout.partition_bits => {
                return Err(AdminError::invalid(format!(
                    "the ring has {} partitions, and that number can't be reduced",
                    layout.partitions()
                )));
            }
            Self::Partitions { bits, .. } => vec![Change::PartitionBits(*bits)],
            Self::ForceRemove(node) => vec![Change::Lost(names.find(&node.name)?)],
            Self::Undo(undo) => vec![Change::Undo(undo.subject(names)?)],
        })
    }
}

impl Bucket {
    /// Properties that are not given stay as they are staged, or as they are.
    fn change(&self, layout: &Layout, staged: &[Change]) -> Change {
        let staged = staged.iter().find_map(|change| match change {
            Change::Bucket { name, properties } if *name == self.bucket => Some(properties.clone()),
            _ => None,
        });
        let properties = self.properties.apply(staged.unwrap_or_else(|| layout.bucket(&self.bucket)));
        Change::Bucket { name: self.bucket.clone(), properties }
    }
}

impl PropertyArguments {
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self { level: None, r: None, w: None, conflict_rule: None })
    }

    /// Fails if the change of the conflict rule needs `--yes`.
    pub(crate) async fn check_rule_change(&self, connection: &ClusterConnection, name: &str) -> Result<(), AdminError> {
        if self.conflict_rule.is_none() {
            return Ok(());
        }
        check_rule_change(connection, name, |before| self.apply(before), "repeat the command with --yes").await
    }

    pub(crate) fn apply(&self, mut properties: BucketProperties) -> BucketProperties {
        properties.level = self.level.unwrap_or(properties.level);
        properties.r = self.r.unwrap_or(properties.r);
        properties.w = self.w.unwrap_or(properties.w);
        match self.conflict_rule {
            Some(ConflictRuleName::Siblings) => properties.conflict_rule = ConflictRule::Siblings,
            Some(ConflictRuleName::LastWriterWins) => properties.conflict_rule = ConflictRule::LastWriterWins,
            Some(ConflictRuleName::Strong) => properties.conflict_rule = ConflictRule::Strong,
            None => {}
        }
        properties
    }
}

impl Undo {
    fn subject(&self, names: &Names) -> Result<Subject, AdminError> {
        Ok(match (&self.name, &self.bucket) {
            (Some(name), _) => Subject::Node(names.find(name)?),
            (None, Some(bucket)) => Subject::Bucket(bucket.clone()),
            (None, None) if self.replicas => Subject::Replicas,
            (None, None) => Subject::PartitionBits,
        })
    }
}

fn identity(text: &str) -> Result<u128, String> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
    id.ok_or_else(|| "a node ID is 32 hexadecimal digits (0-9, a-f)".to_owned())
}

/// Parses a number of partitions, and returns its bits.
fn partition_bits(text: &str) -> Result<u8, String> {
    let most = 1u32 << PARTITION_BITS_MAX;
    let count = text.parse::<u32>().ok().filter(|count| count.is_power_of_two() && *count <= most);
    let count = count.ok_or_else(|| format!("the number of partitions must be a power of two, at most {most}"))?;
    u8::try_from(count.trailing_zeros()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::{identity, partition_bits};

    #[test]
    fn partitions_are_counted_in_powers_of_two() {
        assert_eq!([partition_bits("1"), partition_bits("1024")], [Ok(0), Ok(10)]);
        for wrong in ["0", "1000", "-2", "", "2097152"] {
            assert!(partition_bits(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn identities_have_all_their_digits() {
        assert_eq!(identity("000000000000000000000000000000ff"), Ok(255));
        assert!(identity("ff").is_err() && identity("zz").is_err());
    }
}
