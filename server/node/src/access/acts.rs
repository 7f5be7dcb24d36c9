//! Describes changes to users and limits as text, for the audit log.

use dynamo::access::{Limits, Right, UserChange};
use schema::convert::UsersRequest;

/// Describes the change that a request makes; `None` if it is read-only.
pub fn describe(request: &UsersRequest) -> Option<String> {
    match request {
        UsersRequest::List => None,
        UsersRequest::User(change) if change.removes_all() => Some("delete all users".to_owned()),
        UsersRequest::User(change) if change.is_removal => Some(format!("delete user {}", change.name)),
        UsersRequest::User(change) => Some(format!("change user {}: {}", change.name, parts(change).join(", "))),
        UsersRequest::Bucket { bucket, limits } => Some(format!("change bucket {bucket}: {}", limit(limits))),
        UsersRequest::TokenOnly { user, is_token_only } => {
            Some(format!("change user {user}: method {}", if *is_token_only { "token" } else { "any" }))
        }
    }
}

fn parts(change: &UserChange) -> Vec<String> {
    let right =
        |verb: &str, right: &Right| format!("{verb} {} {}", format!("{:?}", right.role).to_lowercase(), right.buckets);
    (change.grant.iter().map(|one| right("grant", one)))
        .chain(change.revoke.iter().map(|one| right("revoke", one)))
        .chain(change.add_token.iter().map(|token| format!("add token {}", token.name())))
        .chain(change.remove_tokens.iter().map(|name| format!("remove token {name}")))
        .chain(change.limits.iter().map(limit))
        .collect()
}

fn limit(Limits { operations, bytes, stored_bytes }: &Limits) -> String {
    format!("limit to operations={operations} bytes={bytes} stored={stored_bytes}")
}
