//! Pushes a change that takes rights away to every member, and fails unless all confirm it. Other changes of users
//! spread in the background, because a node that misses them only refuses too much.

use std::time::Duration;

use control::{ClusterState, Host};
use dynamo::{
    layout::Member,
    operation::{ErrorCode, Failure},
    ring::topology::fan_out,
};
use futures_util::{StreamExt, stream};
use reports::names::subject;
use schema::convert::UsersRequest;
use tokio::time::{Instant, timeout_at};

use crate::{background::tables::compare_users, host::NodeHost};

/// How long the members may take. With the change itself, it fits within a command's 10 s timeout.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(7);

/// How many times a member is asked, since one that is merely busy or has just restarted may fail once.
const ATTEMPTS: usize = 2;

pub(super) fn is_revocation(request: &UsersRequest) -> bool {
    match request {
        UsersRequest::User(change) => {
            change.is_removal || !change.revoke.is_empty() || !change.remove_tokens.is_empty()
        }
        UsersRequest::TokenOnly { is_token_only, .. } => *is_token_only,
        UsersRequest::List | UsersRequest::Bucket { .. } => false,
    }
}

/// Succeeds once every member has durably merged this node's user table.
pub(super) async fn confirm(host: &NodeHost) -> Result<(), Failure> {
    let membership = &host.node.membership;
    let layout = membership.layout();
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    let others = membership.counted_members(&layout).into_iter().filter(|member| member.id != membership.id);
    let pushes = stream::iter(others).map(async |member| {
        let has_confirmed = Instant::now() < deadline && timeout_at(deadline, push(host, member)).await == Ok(true);
        (!has_confirmed).then(|| member.name.clone())
    });
    let mut unconfirmed: Vec<String> =
        pushes.buffer_unordered(fan_out(layout.members.len())).filter_map(std::future::ready).collect().await;
    if unconfirmed.is_empty() {
        return Ok(());
    }
    unconfirmed.sort_unstable();
    let message = format!(
        "the change is stored, but {} not confirmed it. Such a node still grants the old access until it reaches the \
         others. If it is running, reconnect it, stop it, or make the same change on it",
        subject(&unconfirmed, "has", "have")
    );
    Err(Failure { retryable: false, maybe_applied: true, ..Failure::new(ErrorCode::Unavailable, message) })
}

async fn push(host: &NodeHost, member: &Member) -> bool {
    for _ in 0..ATTEMPTS {
        if !host.is_skipped(member.id) && compare_users(host, member).await.is_ok() {
            return true;
        }
    }
    false
}
