//! Limits on the size and the number of changes of one ring, which are lower than what the layout format can express.
//! They apply only to new plans: an existing layout beyond them stays valid.

use crate::layout::{Layout, MemberState};

/// Soon after this, the partitions quadruple, and the layout becomes too large to propose within its timeout.
pub const ACTIVE_NODES_MAX: usize = 10_000;

/// A proposal carries the layout in one message.
pub const LAYOUT_BYTES_MAX: usize = 16 << 20;

/// The last epoch whose ballots are above those of all earlier ones, which strong buckets rely on when partitions move.
pub const STRONG_EPOCH_MAX: u64 = 1 << 17;

/// Bucket changes stop earlier, so that applications can't use up the epochs needed to replace failed nodes.
pub const BUCKET_EPOCH_MAX: u64 = 120_000;

const START_OVER: &str = "back it up and restore it into a new cluster";

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    #[error("a ring supports at most {ACTIVE_NODES_MAX} nodes; put further nodes in another region")]
    Nodes,
    #[error(
        "the layout would exceed {} MiB; use fewer partitions, change fewer nodes at once, or add a region",
        LAYOUT_BYTES_MAX >> 20
    )]
    LayoutBytes,
    #[error("a ring with strong buckets can't change buckets after epoch {BUCKET_EPOCH_MAX}; {START_OVER}")]
    BucketEpochs,
    #[error("a ring with strong buckets can't change after epoch {STRONG_EPOCH_MAX}; {START_OVER}")]
    Epochs,
}

/// Checks the layout that is planned to follow `old`.
pub fn check(old: &Layout, new: &Layout) -> Result<(), Limit> {
    let active = |layout: &Layout| layout.members.iter().filter(|member| member.state == MemberState::Active).count();
    if active(new) > ACTIVE_NODES_MAX.max(active(old)) {
        Err(Limit::Nodes)
    } else if new.epoch > BUCKET_EPOCH_MAX && new.has_strong_bucket() && new.buckets != old.buckets {
        Err(Limit::BucketEpochs)
    } else if new.epoch > STRONG_EPOCH_MAX && new.has_strong_bucket() {
        Err(Limit::Epochs)
    } else if new.encode().len() > LAYOUT_BYTES_MAX {
        Err(Limit::LayoutBytes)
    } else {
        Ok(())
    }
}

/// The changes that remain until [`Limit::BucketEpochs`], once a ring with strong buckets has used half of them.
pub fn bucket_epochs_left(layout: &Layout) -> Option<u64> {
    let is_near = layout.epoch >= BUCKET_EPOCH_MAX / 2 && layout.has_strong_bucket();
    is_near.then(|| BUCKET_EPOCH_MAX.saturating_sub(layout.epoch))
}
