//! Drains a node: directs its clients to other nodes, so that it can be stopped without failing a request. The drain is
//! refused if other nodes are already unavailable, and stopping this one too would make operations fail.

use std::time::{Duration, Instant};

use dynamo::{ident::NodeId, layout::NodeIndex};
use serde_json::{Value, json};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, NodeStatus, QuorumCoverage, sleep},
    format,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A request to drain a node, or to undo that.
#[derive(Clone, Copy, Debug)]
pub struct DrainRequest<'a> {
    pub name: &'a str,
    /// Accept operations again.
    pub undo: bool,
    /// Skip the check of the other nodes.
    pub force: bool,
    /// How long to wait for the operations in flight.
    pub wait: Option<Duration>,
}

impl DrainRequest<'_> {
    pub fn as_json(&self, in_flight: u64) -> Value {
        json!({"node": self.name, "draining": !self.undo, "in_flight": in_flight})
    }

    /// Returns how many operations are in flight there, and what stopping the node would cause.
    pub async fn run(&self, connection: &ClusterConnection) -> Result<(u64, DrainCheck), AdminError> {
        let nodes = connection.find_nodes(&[self.name.to_owned()])?;
        let [node] = nodes[..] else { return Err(AdminError::unknown_node(self.name)) };
        match self.undo {
            true => Ok((connection.drain(node, true).await?, DrainCheck::default())),
            false => self.drain(connection, node).await,
        }
    }

    async fn drain(&self, connection: &ClusterConnection, node: NodeIndex) -> Result<(u64, DrainCheck), AdminError> {
        if !self.force {
            DrainCheck::query(connection, node).await.check(self.name)?;
        }
        let until = self.wait.map(|wait| Instant::now() + wait);
        let mut in_flight = connection.drain(node, false).await?;
        while in_flight > 0 && until.is_some_and(|until| Instant::now() < until) {
            sleep(POLL_INTERVAL).await;
            in_flight = connection.drain(node, false).await?;
        }
        // Other nodes may have failed meanwhile, or been drained concurrently by another operator. Concurrent drains
        // may all be undone, but never leave too many nodes drained.
        let guard = DrainCheck::query(connection, node).await;
        if let (false, Err(refused)) = (self.force, guard.check(self.name)) {
            connection.drain(node, true).await?;
            return Err(refused);
        }
        Ok((in_flight, guard))
    }
}

/// Whether a node can be stopped: how many partitions keep enough owners without it and without the nodes that are
/// missing already. What fails because the ring has too few nodes at all is reported, but is no reason to refuse: there
/// is no better moment for the stop.
#[derive(Clone, Debug, Default)]
pub struct DrainCheck {
    /// The names of the other nodes that do not answer, are drained, or can't write.
    missing: Vec<String>,
    /// Without the missing nodes: the present state.
    without_missing: QuorumCoverage,
    without_node: QuorumCoverage,
    without_both: QuorumCoverage,
}

impl DrainCheck {
    async fn query(connection: &ClusterConnection, node: NodeIndex) -> Self {
        connection.refresh_overview().await;
        let nodes = connection.status(&connection.present()).await;
        let layout = connection.layout();
        let is_missing = |other: &&NodeStatus| {
            let is_there = |state: &str| matches!(state, "serving" | "read-only");
            other.index != node && !other.answer.as_ref().is_ok_and(|answer| is_there(&answer.state))
        };
        let missing: Vec<&NodeStatus> = nodes.iter().filter(is_missing).collect();
        let id = |index: NodeIndex| layout.member(index).map(|member| member.id);
        let others: Vec<NodeId> = missing.iter().filter_map(|other| id(other.index)).collect();
        let me: Vec<NodeId> = id(node).into_iter().collect();
        let sets = [others.clone(), me.clone(), [others, me].concat()];
        // If no node that supports the request answers, there is no known reason to refuse.
        let coverage = connection.overview(&sets).await.map(|overview| overview.coverage).unwrap_or_default();
        let [now, alone, then] = coverage[..] else { return Self::default() };
        let is_active = |other: &&&NodeStatus| layout.is_active(other.index);
        let missing = missing.iter().filter(is_active).map(|other| other.name.clone()).collect();
        Self { missing, without_missing: now, without_node: alone, without_both: then }
    }

    /// Refuses a stop that makes operations fail which would succeed if the missing nodes were there.
    fn check(&self, name: &str) -> Result<(), AdminError> {
        let is_worse = |of: fn(&QuorumCoverage) -> u32| {
            of(&self.without_both) > of(&self.without_missing) && of(&self.without_both) > of(&self.without_node)
        };
        let (what, count) = if is_worse(|coverage| coverage.deserted) {
            ("no owner that accepts operations", self.without_both.deserted)
        } else if is_worse(|coverage| coverage.unavailable) {
            ("no majority of their owners, so `quorum` operations on them would fail", self.without_both.unavailable)
        } else {
            return Ok(());
        };
        let message = format!(
            "{name} is needed: {} already down or drained, and without {name}, {} partitions would have {what}. The \
             node was not drained",
            match &self.missing[..] {
                [] => "a node that is leaving the ring is".to_owned(),
                [one] => format!("{one} is"),
                several => format!("{} are", several.join(", ")),
            },
            format::grouped(count)
        );
        Err(AdminError::new(ErrorKind::Refused, message)
            .next("wait until `quorate status` reports OK and retry, or use --force to drain it anyway"))
    }

    /// What fails while the node is stopped, although no other node is missing.
    pub fn note(&self) -> Option<String> {
        let fails = self.without_both.unavailable;
        (fails > 0).then(|| {
            format!("while it is stopped, `quorum` operations will fail for {} partitions", format::grouped(fails))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{DrainCheck, QuorumCoverage};

    fn guard(now: [u32; 2], alone: [u32; 2], then: [u32; 2]) -> DrainCheck {
        let coverage = |[unavailable, deserted]: [u32; 2]| QuorumCoverage { unavailable, deserted, bare: 0 };
        DrainCheck {
            missing: vec!["n2".into()],
            without_missing: coverage(now),
            without_node: coverage(alone),
            without_both: coverage(then),
        }
    }

    #[test]
    fn a_node_is_not_drained_while_others_are_missing_that_would_be_enough_with_it() {
        let refused = guard([0, 0], [0, 0], [9, 0]).check("n1").unwrap_err();
        assert!(
            refused.message.contains("n2 is already down") && refused.message.contains("9 partitions"),
            "{refused}"
        );
        // The last of two that accepts operations.
        assert!(guard([9, 0], [9, 0], [9, 9]).check("n1").is_err());
    }

    #[test]
    fn a_ring_that_has_too_few_nodes_at_all_can_be_restarted_too() {
        let alone = guard([0, 0], [9, 9], [9, 9]);
        assert!(alone.check("n1").is_ok() && alone.note().is_some_and(|note| note.contains("9 partitions")));
        assert!(guard([4, 0], [0, 0], [4, 0]).check("n1").is_ok(), "it does not own what fails");
    }
}
