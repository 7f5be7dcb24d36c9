//! Checks that a layout is a valid successor of another, whereas [`super::check`] validates a single layout. An
//! acceptor runs this check before it accepts a layout, a node before it adopts one, and the planner after it has
//! planned one.

use alloc::string::String;

use super::{
    Layout, MemberState, NodeIndex,
    spans::{Span, Spans},
};

/// The start of every [`SuccessionError`] message.
const NOT_NEXT: &str = "the layout cannot follow the current one";

/// Why a layout is not a valid successor of another. Nothing was changed; the layout must not be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuccessionError {
    /// The layout belongs to another cluster or generation, its epoch is not the next one, or it has a different
    /// parent.
    #[error("{NOT_NEXT}: it was not planned from the latest layout; plan again")]
    Parent,
    #[error("{NOT_NEXT}: it has fewer partitions")]
    PartitionBits,
    #[error("{NOT_NEXT}: node index {} is missing, or was reassigned while it may still be in use", .0.0)]
    NodeIndexReused(NodeIndex),
    /// A node came back although it was force-removed or has left.
    #[error("{NOT_NEXT}: node {0:?} was permanently removed and cannot return, or would be removed too early")]
    RemovedNodeReturned(String),
    #[error("{NOT_NEXT}: it keeps none of the acceptors that are still active")]
    NoCommonAcceptor,
    /// A partition's owners changed and its span does not say so, or the span omits configurations that may still be
    /// active.
    #[error("{NOT_NEXT}: it has the wrong ownership epoch for partition {0}")]
    Span(u32),
}

impl Layout {
    /// Whether this layout may follow `old`. Both have passed [`Layout::check`].
    pub fn check_after(&self, old: &Self) -> Result<(), SuccessionError> {
        let is_next = old.epoch.checked_add(1) == Some(self.epoch) && self.parent_hash == old.hash();
        if self.cluster != old.cluster || self.generation != old.generation || !is_next {
            return Err(SuccessionError::Parent);
        }
        if self.partition_bits < old.partition_bits {
            return Err(SuccessionError::PartitionBits);
        }
        self.check_node_indexes(old)?;
        let remains =
            |acceptor: &&NodeIndex| self.member(**acceptor).is_some_and(|member| member.state == MemberState::Active);
        let mut remaining = old.electors.iter().filter(remains).peekable();
        if remaining.peek().is_some() && !remaining.any(|acceptor| self.electors.contains(acceptor)) {
            return Err(SuccessionError::NoCommonAcceptor);
        }
        self.check_spans(old)
    }

    /// The spans of this layout's partitions as the successor of `old`: a partition whose set of owners changed starts
    /// a configuration at this epoch. `is_settled` reports whether a partition of `old` is confirmed to have only its
    /// newest configuration active.
    pub(crate) fn spans_after(&self, old: &Self, is_settled: impl Fn(u32) -> bool) -> Spans {
        let doublings = self.partition_bits - old.partition_bits;
        Spans::from_partitions((0..self.partitions()).map(|partition| {
            let is_settled = is_settled(partition >> doublings);
            self.span_after(old, partition, is_settled)
        }))
    }

    fn span_after(&self, old: &Self, partition: u32, is_settled: bool) -> Span {
        let parent = partition >> (self.partition_bits - old.partition_bits);
        let before = old.spans.of(parent);
        Span {
            since: if self.keeps_owners(old, partition) { before.since } else { self.epoch },
            oldest: if is_settled { before.since } else { before.oldest },
        }
    }

    /// Whether a partition has the same owners, in any order, as it or the partition that it was split from has in
    /// `old`.
    pub(crate) fn keeps_owners(&self, old: &Self, partition: u32) -> bool {
        let parent = partition >> (self.partition_bits - old.partition_bits);
        old.owners(parent).count() == self.owners(partition).count()
            && self.owners(partition).all(|owner| old.owners(parent).any(|before| before == owner))
    }

    /// Nodes keep their indexes; those of nodes that were gone in `old` may be given to others.
    fn check_node_indexes(&self, old: &Self) -> Result<(), SuccessionError> {
        for (at, before) in (0..).map(NodeIndex).zip(&old.members) {
            let is_free = before.state == MemberState::Gone;
            let Some(now) = self.member(at) else {
                if is_free {
                    continue;
                }
                return Err(SuccessionError::NodeIndexReused(at));
            };
            if now.id != before.id && !is_free {
                return Err(SuccessionError::NodeIndexReused(at));
            }
            let may_become = match before.state {
                MemberState::Active => now.state != MemberState::Gone,
                MemberState::Leaving => true,
                MemberState::Lost => matches!(now.state, MemberState::Lost | MemberState::Gone),
                MemberState::Gone => now.id != before.id || now.state == MemberState::Gone,
            };
            if !may_become {
                return Err(SuccessionError::RemovedNodeReturned(now.name.clone()));
            }
        }
        Ok(())
    }

    /// A partition may or may not have been confirmed as stable under `old`: the layouts alone do not show which, so
    /// both spans are valid.
    fn check_spans(&self, old: &Self) -> Result<(), SuccessionError> {
        let is_right = |partition: u32| {
            let span = self.spans.of(partition);
            [false, true].into_iter().any(|is_settled| span == self.span_after(old, partition, is_settled))
        };
        (0..self.partitions())
            .find(|partition| !is_right(*partition))
            .map_or(Ok(()), |at| Err(SuccessionError::Span(at)))
    }
}
