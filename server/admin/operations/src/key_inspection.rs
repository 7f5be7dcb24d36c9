//! Inspects one key on every node: reports whether its replicas agree, and every reason why its record can't be purged
//! (*reaped*). `kv inspect` shows the result, and `reap` acts on it.

pub mod report;

use std::fmt::Write as _;

use dynamo::layout::Layout;

use crate::client::{ClusterConnection, Content, Held, Inspection, Key, NodeReply, Object, Version};

/// Every node's stored data for one key.
#[derive(Debug)]
pub struct KeyInspection {
    /// Every node of the ring, owner or not, with its reply.
    pub nodes: Vec<NodeInspection>,
}

#[derive(Debug)]
pub struct NodeInspection {
    /// Whether the layout makes it an owner.
    pub is_owner: bool,
    pub node: NodeReply<Inspection>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Agreement {
    Nothing,
    /// All owners hold the record with this digest.
    Same(u128),
    /// The responding owners agree: they hold the record with this digest, or no record. The strings describe the
    /// owners that did not respond, with the reasons.
    Unsure(Option<u128>, Vec<String>),
    /// The owners disagree. There is one sentence for each difference.
    Different(Vec<String>),
}

impl KeyInspection {
    /// Asks every node of the ring, owner or not, what it holds under a key.
    pub async fn query(connection: &ClusterConnection, key: Key<'_>) -> Self {
        let answers =
            connection.ask(&connection.present(), async |node| node.inspect(key.bucket, key.key.clone()).await).await;
        Self::new(&connection.layout(), connection.partition(key), answers)
    }

    pub fn new(layout: &Layout, partition: u32, answers: Vec<NodeReply<Inspection>>) -> Self {
        let owners: Vec<_> = layout.owners(partition).collect();
        let nodes =
            answers.into_iter().map(|node| NodeInspection { is_owner: owners.contains(&node.index), node }).collect();
        Self { nodes }
    }

    pub fn owners(&self) -> impl Iterator<Item = &NodeInspection> {
        self.nodes.iter().filter(|holder| holder.is_owner)
    }

    pub fn agreement(&self) -> Agreement {
        let (mut silent, mut problems, mut without) = (Vec::new(), Vec::new(), Vec::new());
        let mut digests: Vec<(u128, Vec<&str>)> = Vec::new();
        for NodeInspection { node, .. } in self.owners() {
            match &node.answer {
                Err(reason) => silent.push(format!("{} is not responding: {reason}", node.name)),
                Ok(Inspection { held: Held::Corrupt, .. }) => {
                    problems.push(format!("{} holds a record that failed verification", node.name));
                }
                Ok(Inspection { held: Held::Absent, .. }) => without.push(&*node.name),
                Ok(Inspection { held: Held::Object { digest, .. }, .. }) => {
                    match digests.iter_mut().find(|(known, _)| *known == *digest) {
                        Some((_, names)) => names.push(&node.name),
                        None => digests.push((*digest, vec![&node.name])),
                    }
                }
            }
        }
        match &digests[..] {
            [] if problems.is_empty() && silent.is_empty() => return Agreement::Nothing,
            [] if problems.is_empty() => return Agreement::Unsure(None, silent),
            [(digest, _)] if problems.is_empty() && without.is_empty() => {
                return if silent.is_empty() {
                    Agreement::Same(*digest)
                } else {
                    Agreement::Unsure(Some(*digest), silent)
                };
            }
            _ => {}
        }
        if !digests.is_empty() {
            problems.extend(without.iter().map(|name| format!("{name} holds nothing")));
        }
        let records = digests.iter().map(|(digest, names)| format!("{} hold(s) {digest:032x}", names.join(", ")));
        problems.extend(records);
        problems.extend(silent);
        Agreement::Different(problems)
    }

    /// Every reason not to remove the key's record at its owners, each as a sentence; empty if it may be removed. `now`
    /// decides which versions have expired.
    pub fn reap_blockers(&self, now: u64) -> Vec<String> {
        let mut objections = Vec::new();
        match self.agreement() {
            Agreement::Nothing => {
                objections.push("no owner has a record for this key, so there is nothing to remove".to_owned())
            }
            Agreement::Same(_) => {}
            Agreement::Unsure(_, silent) => {
                objections.push(format!("can't tell whether the owners agree ({})", silent.join("; ")));
            }
            Agreement::Different(differences) => {
                objections.push(format!("the owners disagree ({})", differences.join("; ")));
            }
        }
        for NodeInspection { is_owner, node } in &self.nodes {
            match &node.answer {
                // Owners that do not answer are in the first reason already.
                Err(_) if *is_owner => {}
                Err(reason) => {
                    objections.push(format!("{} is not responding and may hold a hint: {reason}", node.name))
                }
                Ok(inspection) => objections.extend(reap_blockers_of(&node.name, *is_owner, inspection, now)),
            }
        }
        objections
    }
}

fn reap_blockers_of(name: &str, is_owner: bool, inspection: &Inspection, now: u64) -> Vec<String> {
    let mut objections = Vec::new();
    if inspection.is_owner != is_owner {
        objections.push(format!("{name} has a different ring layout"));
    }
    if let Held::Object { object, .. } = &inspection.held {
        let live = object.versions.iter().filter(|version| is_live(version, now)).count();
        if live > 0 {
            objections.push(format!("{name} holds {live} live version(s)"));
        }
    }
    for hint in &inspection.hints {
        objections.push(format!("{name} holds a hint for this key, addressed to node {}", hint.target));
    }
    if inspection.running > 0 {
        objections.push(format!("{} operation(s) in flight on the key's partition at {name}", inspection.running));
    }
    objections
}

/// Whether a read returns this version.
pub fn is_live(version: &Version, now: u64) -> bool {
    match version.content {
        Content::Tombstone => false,
        Content::Value { .. } => !version.is_expired(now),
    }
}

/// A causal context as short text: the first digits of each actor, with the highest sequence number known of it.
pub fn context(object: &Object) -> String {
    let mut text = String::new();
    for (actor, seq) in object.context.iter() {
        let comma = if text.is_empty() { "" } else { ", " };
        // Writing to a String can't fail.
        let _ = write!(text, "{comma}{:08x}:{seq}", actor.0 >> 32);
    }
    text
}

#[cfg(test)]
mod tests;
