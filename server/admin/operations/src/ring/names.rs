//! Maps between the names and ids of nodes, including those that are staged to join, and describes ring changes as
//! text.

use dynamo::{
    ident::NodeId,
    layout::{BucketProperties, ConflictRule, Layout, Member, MemberState},
};

use crate::{
    AdminError,
    client::{Change, ClusterConnection, StagedPlan, Subject},
};

/// The names of all members, and of the nodes that are staged to join.
#[derive(Debug)]
pub struct Names {
    known: Vec<(NodeId, String, MemberState)>,
}

impl Names {
    pub fn new(layout: &Layout, staged: &[Change]) -> Self {
        let entry = |member: &Member| (member.id, member.name.clone(), member.state);
        let mut known: Vec<_> = layout.members.iter().map(entry).collect();
        for change in staged {
            if let Change::Join(member) = change {
                known.retain(|(id, ..)| *id != member.id);
                known.push(entry(member));
            }
        }
        Self { known }
    }

    /// The names in the layout that a node had when it reported these staged changes.
    pub async fn of(connection: &ClusterConnection, staging: &StagedPlan) -> Self {
        let layout = connection.layout_since(staging.epoch).await;
        Self::new(&layout, &staging.staged)
    }

    /// Finds a node by its name, or by a prefix of its id. If two nodes have the name, returns the one that is not
    /// leaving.
    pub fn find(&self, text: &str) -> Result<NodeId, AdminError> {
        let named = self.known.iter().filter(|(_, name, _)| name == text);
        let mut named: Vec<_> = named.map(|(id, _, state)| (*state != MemberState::Active, *id)).collect();
        named.sort_unstable_by_key(|(is_leaving, _)| *is_leaving);
        if let Some((_, id)) = named.first() {
            return Ok(*id);
        }
        let is_hex = text.len() >= IDENTITY_DIGITS_MIN && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let wanted = text.to_ascii_lowercase();
        let mut alike = self.known.iter().filter(|(id, ..)| is_hex && id.to_string().starts_with(&wanted));
        match (alike.next(), alike.next()) {
            (Some((id, ..)), None) => Ok(*id),
            (Some(_), Some(_)) => Err(AdminError::invalid(format!("more than one node ID starts with {text}"))),
            (None, _) => {
                let error =
                    AdminError::invalid(format!("there is no node {text} in the ring or in the staged changes"));
                let error =
                    error.next("quorate ring show lists the members, and quorate ring plan the nodes waiting to join");
                Err(AdminError { code: "not_found", ..error })
            }
        }
    }

    /// The name of a node, or its identity if it has none.
    pub fn name(&self, node: NodeId) -> String {
        let known = self.known.iter().find(|(id, ..)| *id == node);
        known.map_or_else(|| node.to_string(), |(_, name, _)| name.clone())
    }

    pub fn describe(&self, change: &Change) -> String {
        match change {
            Change::Join(member) => join(member),
            Change::Leave(node) => format!("{} leaves", self.name(*node)),
            Change::Replace { old, new } => format!("{} replaces {}", self.name(*new), self.name(*old)),
            Change::Lost(node) => format!("{} is force-removed and its replicas are abandoned", self.name(*node)),
            Change::Reweight { node, weight } => format!("{} gets weight {weight}", self.name(*node)),
            Change::Zone { node, zone } => format!("{} is in zone {zone}", self.name(*node)),
            Change::Addresses { node, addresses } => {
                format!("{} listens on {}", self.name(*node), addresses.join(" and "))
            }
            Change::Bucket { name, properties } => format!("bucket {name}: {}", bucket(properties)),
            Change::Replicas(replicas) => format!("{replicas} owners per key"),
            Change::PartitionBits(bits) => format!("2^{bits} partitions"),
            Change::Undo(subject) => format!("no staged change for {}", self.subject(subject)),
        }
    }

    fn subject(&self, subject: &Subject) -> String {
        match subject {
            Subject::Node(node) => self.name(*node),
            Subject::Bucket(name) => format!("bucket {name}"),
            Subject::Replicas => "the number of owners".to_owned(),
            Subject::PartitionBits => "the number of partitions".to_owned(),
        }
    }
}

/// Minimum length of an id prefix that selects a node. Eight digits are unique among thousands of nodes, and unlikely
/// to be a name.
const IDENTITY_DIGITS_MIN: usize = 8;

fn join(member: &Member) -> String {
    let share = match (member.zone.is_empty(), member.weight) {
        (true, 0) => "with the zone and weight of the node it replaces".to_owned(),
        (true, weight) => format!("with weight {weight}"),
        (false, 0) => format!("in zone {}", member.zone),
        (false, weight) => format!("in zone {} with weight {weight}", member.zone),
    };
    format!("{} joins {share}, at {}", member.name, member.addresses.join(" and "))
}

fn bucket(properties: &BucketProperties) -> String {
    let mut words = vec![format!("level {:?}", properties.level).to_lowercase()];
    words.extend((properties.r > 0).then(|| format!("r {}", properties.r)));
    words.extend((properties.w > 0).then(|| format!("w {}", properties.w)));
    words.push(
        match properties.conflict_rule {
            ConflictRule::Siblings => "siblings are kept",
            ConflictRule::LastWriterWins => "last writer wins",
            ConflictRule::Strong => "strong",
        }
        .to_owned(),
    );
    words.join(", ")
}
