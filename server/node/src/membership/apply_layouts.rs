//! Applies a newly decided ring layout on this node: makes it durable, prepares the store for the partitions that it
//! assigns to this node, and publishes it to all threads that route requests. The Paxos decision itself happens
//! elsewhere; the caller guarantees that the layout was decided.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use control::ClusterState;
use dynamo::{
    ident::NodeId,
    layout::{Layout, MemberState},
    operation::{ErrorCode, Failure},
    peer::PartitionStatus,
    reap::Clearances,
    ring::{LayoutMismatch, Ring},
    staging::Change,
};
use store::{OpenError, Store};

use super::{Membership, PeerRejection, RingSnapshot, record_bytes_max};
use crate::process::clock::wall_ms;

/// Minimum number of layouts to keep, even if no local partition needs them, so that a node that missed this many ring
/// changes can still apply them one by one.
const LAYOUTS_KEPT: u64 = 32;

/// Maximum number of layouts to keep for an audit. It needs those since the previous audit to determine which data an
/// unreachable node may hold. After more changes than this, such a node blocks purging in all partitions.
const AUDIT_LAYOUTS_MAX: u64 = 256;

/// Maximum encoded size of the layouts that are kept for change feeds, whose consumers use them to find a partition's
/// former owners during the retention period. A consumer that needs an older layout is reset.
const FEED_LAYOUT_BYTES: usize = 4 << 20;

impl Membership {
    /// Applies the next layout, and blocks until it is durable and the store has adopted its partitions. Applying a
    /// layout twice is not an error. After a failure, the layout is still decided, and is fetched again.
    pub fn apply_layout(&self, layout: Layout) -> Result<(), Failure> {
        let _turn = self.deciding.lock();
        let known = self.ring_snapshot();
        if layout.epoch <= known.ring.epoch() {
            return same_history(&known.ring, &layout);
        }
        self.check_next(&known, &layout)?;
        let (layout, mut ring) = (Arc::new(layout), (*known.ring).clone());
        ring.push(Arc::clone(&layout)).map_err(|misfit| misfitting(&layout, misfit))?;
        self.keep_layout(&layout)?;
        let next = known.next(Arc::new(ring), self.id);
        self.adopt(&next)?;
        self.follow_departures(known.layout(), &layout);
        self.publish(next);
        let (epoch, nodes) = (layout.epoch, layout.members.len());
        tracing::info!(epoch, nodes, "the ring has changed");
        self.warn_if_not_active();
        if let Err(failure) = self.forget() {
            // The layout is applied despite this failure.
            tracing::warn!(why = %failure.message, "old layouts could not be deleted");
        }
        Ok(())
    }

    /// Applies a layout and skips the intermediate ones, which all peers have pruned. Blocks. This is safe because each
    /// partition that this node owns either has kept its owners, or is still being rebalanced. Rebalancing ends only
    /// after every owner has reported a complete copy, so peers still have the layouts that affect such a partition,
    /// and these are fetched afterward. All other local partitions belong to owner sets that the new layout shows to be
    /// retired.
    pub fn skip_to_layout(&self, layout: Layout) -> Result<(), Failure> {
        let _turn = self.deciding.lock();
        let known = self.ring_snapshot();
        if layout.epoch <= known.ring.epoch() {
            return same_history(&known.ring, &layout);
        }
        self.check_next(&known, &layout)?;
        let here = known.layout();
        if (layout.cluster, layout.generation) != (here.cluster, here.generation) {
            return Err(misfitting(&layout, LayoutMismatch::OtherHistory));
        }
        self.keep_layout(&layout)?;
        let (before, epoch) = (known.ring.epoch(), layout.epoch);
        let next = known.next(Arc::new(Ring::new(Arc::new(layout))), self.id);
        self.adopt(&next)?;
        self.follow_departures(known.layout(), next.layout());
        self.publish(next);
        tracing::warn!(before, epoch, "no peer still has the intermediate layouts; skipping to the latest one");
        self.warn_if_not_active();
        Ok(())
    }

    /// Refuses an invalid layout, and one that adds this node although it has records from an earlier membership.
    fn check_next(&self, known: &RingSnapshot, layout: &Layout) -> Result<(), Failure> {
        let is_added = known.me.is_none() && layout.index_of(self.id).is_some();
        if is_added && self.partition_statuses().iter().any(|row| !row.is_moved && row.records > 0) {
            return Err(self.rejected(self.id, &PeerRejection::REMOVED));
        }
        layout.check().map_err(|error| Failure::new(ErrorCode::InvalidRequest, error.to_string()))
    }

    /// Adds a layout that is older than the oldest one here: a node that joined later needs it to know the earlier owners of partitions.
    /// Blocks.
    pub fn backfill_layout(&self, layout: Layout) -> Result<(), Failure> {
        let _turn = self.deciding.lock();
        let known = self.ring_snapshot();
        layout.check().map_err(|error| Failure::new(ErrorCode::InvalidRequest, error.to_string()))?;
        let (layout, mut ring) = (Arc::new(layout), (*known.ring).clone());
        match ring.prepend(Arc::clone(&layout)) {
            Err(LayoutMismatch::Old) => return Ok(()),
            fits => fits.map_err(|misfit| misfitting(&layout, misfit))?,
        }
        // The next one may be in the store only as the layout that the directory was created with, which would leave a gap.
        known.ring.layouts().take(1).try_for_each(|next| self.keep_layout(next))?;
        self.keep_layout(&layout)?;
        self.publish(known.next(Arc::new(ring), self.id));
        Ok(())
    }

    /// For when partitions of the newest layout are missing in the store: the store follows the ring once more, and the threads that work
    /// with partitions are notified. Blocks.
    pub(crate) fn adopt_again(&self) {
        let _turn = self.deciding.lock();
        let known = self.ring_snapshot();
        match self.adopt(&known) {
            Ok(()) => self.publish(known.next(Arc::clone(&known.ring), self.id)),
            Err(failure) => {
                tracing::warn!(why = %failure.message, "the store could not adopt the partitions of the latest layout; retrying")
            }
        }
    }

    /// Deletes layouts that no partition here needs, except the newest [`LAYOUTS_KEPT`]. Blocks.
    pub fn forget_old_layouts(&self) -> Result<(), Failure> {
        let _turn = self.deciding.lock();
        self.forget()
    }

    fn forget(&self) -> Result<(), Failure> {
        let known = self.ring_snapshot();
        if known.ring.layouts().next().is_none_or(|oldest| oldest.epoch + LAYOUTS_KEPT >= known.ring.epoch()) {
            return Ok(());
        }
        // A partition that is stable under the newest layout needs no other layout, however old its configuration is.
        let is_settled = |row: &PartitionStatus| row.view == known.layout().settled_view(row.view.prefix);
        let needed = self
            .partition_statuses()
            .iter()
            .filter(|row| !row.is_moved && !is_settled(row))
            .map(|row| row.view.lo)
            .min();
        let cleared = Clearances::of(&self.state.settings.get());
        let cleared = cleared
            .iter()
            .flat_map(Clearances::epochs)
            .filter(|epoch| known.ring.epoch().saturating_sub(*epoch) <= AUDIT_LAYOUTS_MAX);
        let needed = needed.into_iter().chain(cleared).fold(known.ring.oldest_wanted(), u64::min);
        let before =
            needed.min(known.ring.epoch().saturating_sub(LAYOUTS_KEPT)).min(self.oldest_for_feeds(&known.ring));
        if known.ring.layouts().next().is_none_or(|oldest| oldest.epoch >= before) {
            return Ok(());
        }
        let mut ring = (*known.ring).clone();
        ring.forget_before(before);
        let mut forgotten = &gone(&known.ring) - &gone(&ring);
        // Earlier releases let such a node join again.
        forgotten.retain(|id| known.index_of(*id).is_none());
        if !forgotten.is_empty() {
            forgotten.into_iter().for_each(|id| self.known_peers.note_removed(id));
            self.known_peers.flush(|bytes| self.store.put_known_peers(bytes)).map_err(|error| unsaved(&error))?;
        }
        self.store.forget_layouts_before(before).map_err(|error| unsaved(&error))?;
        self.publish(known.next(Arc::new(ring), self.id));
        Ok(())
    }

    /// The epoch before the oldest change of owners that a consumer within the retention may not have seen.
    fn oldest_for_feeds(&self, ring: &Ring) -> u64 {
        let Some(retention_ms) = self.store.feed_retention_ms() else { return u64::MAX };
        let is_recent = |learned_ms: u64| wall_ms().saturating_sub(learned_ms) <= retention_ms;
        let skipped = ring.layouts().count().saturating_sub(FEED_LAYOUT_BYTES / ring.newest().encode().len());
        // A forced removal resets consumers even if it moves nothing.
        let moves = |layout: &&Arc<Layout>| {
            layout.spans.runs().iter().any(|run| run.span.since == layout.epoch)
                || layout.members.iter().any(|member| member.state == MemberState::Lost)
        };
        let mut epochs = ring.layouts().skip(skipped).filter(moves).map(|layout| layout.epoch);
        let oldest = epochs.find(|epoch| self.store.learned_ms(*epoch).is_ok_and(|at| at.is_some_and(is_recent)));
        oldest.map_or(u64::MAX, |epoch| epoch - 1)
    }

    fn keep_layout(&self, layout: &Layout) -> Result<(), Failure> {
        self.store.put_layout(layout.epoch, &layout.encode(), wall_ms()).map_err(|error| unsaved(&error))
    }

    /// Makes the store take in the partitions that the newest layout assigns to this node.
    pub fn adopt(&self, known: &RingSnapshot) -> Result<(), Failure> {
        known.me.map_or(Ok(()), |me| self.store.adopt(&known.ring, me).map(drop))
    }

    /// Whether this node has all data of a partition, so that a single replica may answer for it: see [`PartitionStatus::is_complete`].
    pub fn is_complete(&self, known: &RingSnapshot, partition: u32) -> bool {
        let row = self.store.partition_state(known.layout().partition_bits, partition);
        known.me.zip(row).is_some_and(|(me, row)| row.is_complete(me, &known.ring))
    }

    /// Whether this node still lacks partitions that it got when it joined. Later gains do not count: they may concern all nodes at once.
    pub fn is_filling(&self) -> bool {
        let known = self.ring_snapshot();
        let joined = known.ring.layouts().find(|layout| layout.index_of(self.id).is_some()).map(|layout| layout.epoch);
        known.owned_partitions().any(|partition| {
            let span = known.layout().spans.of(partition);
            !span.is_stable() && Some(span.since) <= joined && !self.is_complete(&known, partition)
        })
    }

    /// Whether a layout in this node's store lists it as a member. If the newest one does not, it has left or was replaced, and can't
    /// return under the same identity. Reads the disk.
    pub fn was_member(&self) -> bool {
        let layouts = self.store.layouts().unwrap_or_default();
        let mut layouts = layouts.iter().filter_map(|(_, bytes)| Layout::decode(bytes).ok());
        // Its layouts may have been deleted since, but only members get partitions.
        layouts.any(|layout| layout.index_of(self.id).is_some()) || !self.partition_statuses().is_empty()
    }

    /// The former members among the nodes that these changes add. The planner would take them for new nodes, because the
    /// layout no longer lists them, and their old records would undo deletes.
    pub fn former_members(&self, changes: &[Change]) -> Vec<NodeId> {
        let known = self.ring_snapshot();
        let joining = |change: &Change| if let Change::Join(member) = change { Some(member.id) } else { None };
        let gone = LazyCell::new(|| gone(&known.ring));
        let is_former = |id: &NodeId| gone.contains(id) || self.known_peers.is_removed(*id);
        changes.iter().filter_map(joining).filter(|id| is_former(id) && known.index_of(*id).is_none()).collect()
    }

    fn publish(&self, known: RingSnapshot) {
        let record_bytes_max = record_bytes_max(&self.config, &known);
        self.record_bytes_max.store(record_bytes_max, std::sync::atomic::Ordering::Relaxed);
        self.epoch.store(known.ring.epoch(), std::sync::atomic::Ordering::Release);
        self.clock.follow(&known);
        self.ring_snapshot.send_replace(Arc::new(known));
    }

    /// Logs if this node is not an active member of the ring.
    pub fn warn_if_not_active(&self) {
        match self.layout().member_with_id(self.id).map(|member| member.state) {
            Some(MemberState::Active) => {}
            Some(MemberState::Leaving) => {
                tracing::warn!("this node is leaving the ring: its data is moving to the new owners")
            }
            Some(MemberState::Lost) => tracing::warn!(
                "this node was force-removed: it no longer counts toward quorums or acknowledges writes; start a \
                 new node on an empty directory"
            ),
            Some(MemberState::Gone) => {
                tracing::warn!("this node has left the ring and may be stopped");
            }
            None if self.was_member() => tracing::warn!(
                "this node is no longer a member of the ring: it may be stopped. To join again, run `quorate node join`, or \
                 start it on an empty directory"
            ),
            None => tracing::info!("this node is not a member of the ring yet; waiting for `quorate ring commit`"),
        }
    }
}

/// The layouts in a store: the newest, and those before it without a gap.
pub fn recall(store: &Store) -> Result<Ring, String> {
    let mut ring: Option<Ring> = None;
    for (_, bytes) in store.layouts().map_err(|error| error.to_string())? {
        let layout = Arc::new(Layout::decode(&bytes).map_err(|error| error.to_string())?);
        let follows = ring.as_mut().is_some_and(|ring| ring.push(Arc::clone(&layout)).is_ok());
        if !follows {
            ring = Some(Ring::new(layout));
        }
    }
    ring.ok_or_else(|| "there is none".to_owned())
}

/// The nodes that are gone in any layout. Every member is, before its entry is dropped.
fn gone(ring: &Ring) -> BTreeSet<NodeId> {
    let members = ring.layouts().flat_map(|layout| &layout.members);
    members.filter(|member| member.state == MemberState::Gone).map(|member| member.id).collect()
}

/// Checks that a layout equals the one that was decided earlier for its epoch.
fn same_history(ring: &Ring, layout: &Layout) -> Result<(), Failure> {
    match ring.layout(layout.epoch) {
        Some(here) if here.hash() != layout.hash() => Err(Failure::new(
            ErrorCode::Internal,
            format!(
                "two different layouts were committed for epoch {}; this one was not applied. Please report this bug",
                layout.epoch
            ),
        )),
        Some(_) | None => Ok(()),
    }
}

fn misfitting(layout: &Layout, misfit: LayoutMismatch) -> Failure {
    let why = match misfit {
        LayoutMismatch::OtherHistory => "it is not a successor of this node's previous layout".to_owned(),
        LayoutMismatch::Gap { wanted } => format!("this node is missing layout {wanted}"),
        LayoutMismatch::Old => "this node has a newer one".to_owned(),
    };
    Failure::new(ErrorCode::StaleView, format!("cannot apply layout {} on this node: {why}", layout.epoch))
}

fn unsaved(error: &OpenError) -> Failure {
    Failure::new(
        ErrorCode::Internal,
        format!("could not persist the layout on this node: {error}; it will be fetched again"),
    )
}
