//! Commits the planned layout for the staged ring changes, and lists past commits.

use dynamo::{layout::ConflictRule, staging::Change};
use quorate::buckets::prepare_change;

use super::staged_plan::hash_text;
use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, CommitRequest, CommitResult, HistoryEntry, RingRequestError},
};

/// Proposes a plan, and returns the layout that consensus chose for its epoch (layout version). That may be another
/// plan: see [`conflict`].
pub async fn propose(connection: &ClusterConnection, commit: CommitRequest) -> Result<CommitResult, AdminError> {
    prepare_buckets(connection, commit).await?;
    connection.ask_in_turn(async |node| node.commit(commit).await).await.map_err(undecided)
}

async fn prepare_buckets(connection: &ClusterConnection, commit: CommitRequest) -> Result<(), AdminError> {
    let layout = connection.layout_since(commit.epoch.saturating_sub(1)).await;
    if layout.epoch < commit.epoch
        && layout.buckets.values().any(|bucket| bucket.conflict_rule == ConflictRule::LastWriterWins)
    {
        let staging = connection.staging().await?;
        let is_planned = staging.plan.is_some_and(|plan| plan.hash == commit.plan);
        for change in staging.staged.into_iter().filter(|_| is_planned) {
            if let Change::Bucket { name, properties } = change {
                prepare_change(connection.client(), &name, &properties).await?;
            }
        }
    }
    Ok(())
}

/// Like [`propose`], but it is an error if another plan was decided.
pub async fn decide(connection: &ClusterConnection, commit: CommitRequest) -> Result<CommitResult, AdminError> {
    let decision = propose(connection, commit).await?;
    if decision.is_conflict { Err(conflict(&decision)) } else { Ok(decision) }
}

/// The committed changes, the oldest first.
pub async fn history(connection: &ClusterConnection) -> Result<Vec<HistoryEntry>, AdminError> {
    Ok(connection.ask_in_turn(async |node| node.history().await).await?)
}

/// The error for a commit that lost to a concurrent change.
pub fn conflict(decision: &CommitResult) -> AdminError {
    let mut message = format!(
        "conflict: a different change was committed for epoch {}, with hash {}; this plan was not applied",
        decision.epoch,
        hash_text(&decision.hash)
    );
    for change in &decision.changes {
        message.push_str(&format!("\n  {change}"));
    }
    AdminError::new(ErrorKind::Refused, message).next("quorate ring plan, then commit the new plan")
}

/// The error for a commit that failed, or whose outcome is unknown.
fn undecided(failure: RingRequestError) -> AdminError {
    let is_unclear = failure.maybe_applied;
    let error = AdminError::from(failure);
    if is_unclear {
        return AdminError { kind: ErrorKind::MaybeApplied, ..error }
            .next("repeat the command (it is idempotent), or check quorate ring history");
    }
    error.next("quorate ring plan; quorate status shows which nodes are up")
}

pub fn hash(text: &str) -> Result<[u8; 16], String> {
    let hash = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
    let hash = hash.ok_or("a plan hash is 32 hexadecimal digits (0-9, a-f); quorate ring plan prints it")?;
    Ok(hash.to_be_bytes())
}
