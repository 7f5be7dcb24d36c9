//! Detects nodes that answer calls, which use TCP, but send no gossip, which uses UDP.

use std::{collections::BTreeMap, time::Duration};

use dynamo::ident::NodeId;

/// How long a node may send no gossip before a warning is logged. This is longer than it takes to recover from being
/// wrongly declared down, or to rejoin after a network failure.
const WARN_AFTER: Duration = Duration::from_secs(15);

/// The nodes that send no gossip, since when, and whether a warning was logged.
#[derive(Debug, Default)]
pub(super) struct Silence(BTreeMap<NodeId, (Duration, bool)>);

impl Silence {
    /// Updates the set of nodes that send no gossip, and returns those to warn about. Each is returned only once, until
    /// gossip arrives from it again.
    pub(super) fn watch(&mut self, now: Duration, silent: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let before = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for node in silent {
            let (since, was_logged) = before.get(&node).copied().unwrap_or((now, false));
            let is_long = now.saturating_sub(since) >= WARN_AFTER;
            due.extend((is_long && !was_logged).then_some(node));
            self.0.insert(node, (since, is_long || was_logged));
        }
        due
    }

    /// Returns the nodes that have sent no gossip for long enough to cause a warning.
    pub(super) fn silent(&self) -> Vec<NodeId> {
        self.0.iter().filter(|(_, (_, was_logged))| *was_logged).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dynamo::ident::NodeId;

    use super::Silence;

    #[test]
    fn a_node_that_is_silent_for_long_is_named_once_until_gossip_arrives_from_it_again() {
        let (mut silence, at) = (Silence::default(), Duration::from_secs);
        let one = || [NodeId(1)].into_iter();
        assert!(silence.watch(at(0), one()).is_empty() && silence.watch(at(14), one()).is_empty());
        assert!(silence.silent().is_empty());
        assert_eq!(silence.watch(at(15), one()), [NodeId(1)]);
        assert!(silence.watch(at(16), one()).is_empty());
        assert_eq!(silence.silent(), [NodeId(1)]);
        assert!(silence.watch(at(17), std::iter::empty()).is_empty() && silence.silent().is_empty());
        assert!(silence.watch(at(18), one()).is_empty(), "it begins anew");
    }
}
