//! Separates the ring changes that nodes staged for themselves, which the autopilot may commit, from those of
//! operators.
//!
//! When a node stages its own join, replacement or address, the change's timestamp includes that node's ID. The
//! autopilot acts on the change only while the node responds, so an abandoned request is neither committed nor blocks
//! other changes.

use alloc::{string::String, vec::Vec};

use super::{Observation, active};
use crate::{
    layout::{Layout, Member},
    staging::{Change, StagedChanges},
};

#[derive(Debug, Default)]
pub(super) struct Requests<'a> {
    pub(super) addresses: Vec<Change>,
    /// An active member, and the newcomer that asks to replace it.
    pub(super) replacements: Vec<(&'a Member, Member)>,
    pub(super) joins: Vec<Member>,
    /// The names of nodes that do not answer at the address they staged.
    pub(super) unconfirmed: Vec<String>,
    /// The number of pending changes that operators staged.
    pub(super) by_operators: usize,
}

/// The newcomers and the members with a new address, each with the addresses at which the driver must ask it for a
/// report.
pub fn nodes_to_probe(layout: &Layout, staged: &StagedChanges) -> Vec<Member> {
    let own = staged.pending(layout).into_iter().filter(|change| is_request(layout, staged, change));
    own.filter_map(|change| match change {
        Change::Join(new) => Some(new),
        Change::Addresses { node, addresses } => {
            layout.member_with_id(node).map(|old| Member { addresses, ..old.clone() })
        }
        _ => None,
    })
    .collect()
}

impl<'a> Requests<'a> {
    pub(super) fn new(seen: &Observation<'a>) -> Self {
        let layout = seen.layout();
        let pending = seen.staged.pending(layout);
        let by_operators = pending.iter().filter(|change| !is_request(layout, seen.staged, change)).count();
        let mut requests = Self { by_operators, ..Self::default() };
        for node in nodes_to_probe(layout, seen.staged) {
            // A newcomer whose predecessor has left in the meantime simply joins.
            let replaced = pending.iter().find_map(|change| match change {
                Change::Replace { old, new } if *new == node.id => active(layout).find(|member| member.id == *old),
                _ => None,
            });
            match (seen.reports.get(&node.id), layout.member_with_id(node.id)) {
                _ if seen.departures.of(node.id).is_some() => {}
                (Some(report), Some(_)) if report.address.as_slice() == node.addresses => {
                    requests.addresses.push(Change::Addresses { node: node.id, addresses: node.addresses });
                }
                (Some(_), None) => match replaced {
                    Some(old) => requests.replacements.push((old, node)),
                    None => requests.joins.push(node),
                },
                (Some(_), Some(_)) | (None, _) => requests.unconfirmed.push(node.name),
            }
        }
        requests
    }

    pub(super) fn newcomers(&self) -> impl Iterator<Item = &Member> {
        self.joins.iter().chain(self.replacements.iter().map(|(_, new)| new))
    }
}

/// Whether a node staged this change for itself. Only an operator can reinstate a leaving member, even if the command
/// went through that member.
fn is_request(layout: &Layout, staged: &StagedChanges, change: &Change) -> bool {
    let is_taken_back = matches!(change, Change::Join(node) if layout.index_of(node.id).is_some());
    staged.is_staged_by_its_node(change) && !is_taken_back
}
