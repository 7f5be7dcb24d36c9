//! Brings this node up to date when a request comes from a node with a newer ring. Each request carries a *view*, which
//! identifies the sets of owners that its sender assumes for the partition. If it is newer than this node's, the
//! missing layouts are fetched and the view is stored durably before the request is answered.
//!
//! This is rare: it happens once for each partition that moves, at the first request under the new view. See "Views and
//! configurations" and "Rebalancing" in `docs/design/membership.md`.

use std::{sync::Arc, time::Duration};

use dynamo::{
    ident::StoreKey,
    layout::View,
    operation::{ErrorCode, Failure},
    peer::{MoveAnswer, MoveQuery, MoveRequest, TreeAnswer, TreeQuery, TreeRequest},
    replica::{MoveOperation, Refusal, ReplicaReply, ReplicaRequest, WriteOperation},
    ring::Ring,
};
use store::Store;
use tokio::time::timeout;

use super::Membership;
use crate::range_reads::FOR_PEERS;

/// Maximum number of keys that a worker lists on its own thread, and only if they are in the page cache.
const INLINE_KEYS_MAX: u32 = 128;

/// How long an operation may wait for the layouts of its view: a little less than its sender waits for an answer.
const LAYOUT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Whether a view is newer than a ring: the ring lacks a layout that the view names, or has fewer partitions.
pub fn is_newer_view(view: &View, ring: &Ring) -> bool {
    view.hi > ring.epoch() || view.bits > ring.newest().partition_bits
}

/// Whether a read was refused because its view is newer than this node's. Checked only after the read has failed, so that it costs
/// successful reads nothing.
pub(crate) fn needs_catch_up(node: &Membership, operation: &ReplicaRequest, result: &ReplicaReply) -> bool {
    matches!(result, ReplicaReply::Failed(failure) if failure.code == ErrorCode::StaleView)
        && is_refused_as_behind(node, &operation.view, &operation.store_key)
}

/// Answers a Merkle tree query, after catching up with its view if necessary.
pub(crate) async fn tree(node: &Arc<Membership>, question: &TreeRequest, bytes_read: &mut u64) -> TreeAnswer {
    let answer = read_tree(node, *question, bytes_read).await;
    let TreeAnswer::Failed(failure) = &answer else { return answer };
    let is_behind =
        failure.code == ErrorCode::StaleView && is_refused_as_behind(node, &question.view, &question.path.first_key());
    if !is_behind {
        return answer;
    }
    match adopt_view(node, question.view).await {
        Ok(_) => read_tree(node, *question, bytes_read).await,
        Err(failure) => TreeAnswer::Failed(failure),
    }
}

/// Answers a query about a partition that is being rebalanced.
pub async fn answer(node: &Arc<Membership>, MoveRequest { view, ask }: MoveRequest) -> MoveAnswer {
    match ask {
        MoveQuery::Status => partition_status(node, &view),
        MoveQuery::Range { after, bytes_max } => FOR_PEERS
            .offload(&node.store, move |store| store.read_range(&view, after, bytes_max))
            .await
            .unwrap_or_else(MoveAnswer::Failed),
        MoveQuery::Adopt => adopt_view(node, view).await.unwrap_or_else(MoveAnswer::Failed),
    }
}

/// The status of a partition in this node's store.
pub fn partition_status(node: &Membership, view: &View) -> MoveAnswer {
    node.store.partition_status(view.bits, view.prefix).map_or(MoveAnswer::Unknown, MoveAnswer::Status)
}

/// Makes the stored status of a partition take in a view, durably. If this fails, nothing may be answered under the view.
pub async fn adopt_view(node: &Arc<Membership>, view: View) -> Result<MoveAnswer, Failure> {
    catch_up(node, &view).await?;
    if node.store.partition_status(view.bits, view.prefix).is_none() {
        return Ok(MoveAnswer::Unknown);
    }
    match node.store.write(WriteOperation::Move(MoveOperation::Adopt { view })).await? {
        ReplicaReply::Moved { .. } => Ok(partition_status(node, &view)),
        ReplicaReply::Stale(mine) => Err(Failure::new(
            ErrorCode::StaleView,
            format!(
                "this node has 2^{} partitions, and the request assumes 2^{}; nothing was done. Fetch the ring and \
                 try again",
                mine.bits, view.bits
            ),
        )),
        ReplicaReply::Failed(failure) => Err(failure),
        ReplicaReply::Corrupt
        | ReplicaReply::Stored
        | ReplicaReply::Minted(_)
        | ReplicaReply::NeedsQuorumRead
        | ReplicaReply::Record(_)
        | ReplicaReply::Digest(_)
        | ReplicaReply::Absent => Err(Failure::new(
            ErrorCode::Internal,
            "the store returned the wrong kind of result for a move step; please report this bug",
        )),
    }
}

/// Waits until this node has the layout of an epoch.
pub(crate) async fn reach_epoch(node: &Arc<Membership>, epoch: u64) -> Result<(), Failure> {
    catch_up(node, &View { prefix: 0, bits: 0, lo: epoch, hi: epoch }).await
}

/// Waits until this node has the layouts that a view names.
pub async fn catch_up(node: &Arc<Membership>, view: &View) -> Result<(), Failure> {
    let mut changes = node.changes();
    let ring = Arc::clone(&changes.borrow_and_update().ring);
    if !is_newer_view(view, &ring) {
        return Ok(());
    }
    node.fetch_layout(view.hi.max(ring.epoch() + 1), None);
    let arrived = changes.wait_for(|known| !is_newer_view(view, &known.ring));
    match timeout(LAYOUT_TIMEOUT, arrived).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(Failure::new(
            ErrorCode::StaleView,
            format!("this node is still fetching layout {}; nothing was done. Try again", view.hi),
        )),
    }
}

async fn read_tree(node: &Arc<Membership>, question: TreeRequest, bytes_read: &mut u64) -> TreeAnswer {
    let read = move |store: &Store| {
        let mut bytes = 0;
        (store.answer_tree_metered(&question, &mut bytes), bytes)
    };
    let is_long = matches!(question.ask, TreeQuery::Keys(most) if most > INLINE_KEYS_MAX);
    let result = if is_long || FOR_PEERS.waits.is_cold() && !node.store.has_tree_answer(&question) {
        FOR_PEERS.offload(&node.store, read).await
    } else {
        Ok(FOR_PEERS.waits.observe(|| read(&node.store)).0)
    };
    let (answer, bytes) = result.unwrap_or_else(|failure| (TreeAnswer::Failed(failure), 0));
    *bytes_read += bytes;
    answer
}

fn is_refused_as_behind(node: &Membership, view: &View, store_key: &StoreKey) -> bool {
    matches!(node.store.check(view, store_key), Err(Refusal::Behind(_)))
}
