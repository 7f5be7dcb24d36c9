//! Manages a cluster's users, with their permissions, tokens and limits.

use std::time::{Duration, Instant};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use dynamo::access::{ALL_USERS, AccessError, User};
use serde_json::{Value, json};

use crate::{
    AdminError, ErrorKind,
    client::{
        ClusterConnection, Limits, Right, Role, Token, UserChange, UserEntry, Users, UsersRequest, cluster_ms, sleep,
    },
};

/// The number of random bytes in a token, which equals the size of its hash.
const TOKEN_BYTES: usize = 32;

/// How long to wait for a new cluster's first user to reach all nodes: two rounds of their anti-entropy.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(10);
const SPREAD_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Changes or lists users at any node.
pub async fn ask(connection: &ClusterConnection, request: UsersRequest) -> Result<Users, AdminError> {
    let asked = connection.ask_in_turn(async |node| node.users(request.clone()).await).await;
    asked.map_err(AdminError::from).map_err(|error| match error.kind {
        ErrorKind::MaybeApplied => error.next("quorate auth list --endpoints ADDRESS, for each node in doubt"),
        ErrorKind::Failed | ErrorKind::Invalid | ErrorKind::Unavailable | ErrorKind::Refused => error,
    })
}

/// Whether the cluster has no users.
pub async fn is_open(connection: &ClusterConnection) -> Result<bool, AdminError> {
    Ok(ask(connection, UsersRequest::List).await?.users.is_empty())
}

/// Adds an operator to a cluster without users, and waits briefly until its nodes accept the token.
pub async fn add_first_operator(connection: &ClusterConnection, name: &str, token: Token) -> Result<(), AdminError> {
    let grant = vec![Right { role: Role::Operator, buckets: "*".to_owned() }];
    let change = UserChange { name: name.to_owned(), grant, add_token: Some(token), ..UserChange::default() };
    ask(connection, UsersRequest::User(change)).await?;
    let (started, mut waiting) = (Instant::now(), connection.present());
    while !waiting.is_empty() && started.elapsed() < SPREAD_TIMEOUT {
        sleep(SPREAD_POLL_INTERVAL).await;
        let mut replies = connection.ask(&waiting, async |node| node.users(UsersRequest::List).await).await;
        replies.retain(|reply| reply.answer.as_ref().is_ok_and(|table| table.users.is_empty()));
        waiting = replies.iter().map(|reply| reply.index).collect();
    }
    Ok(())
}

/// Removes all users, which turns authentication off.
pub async fn disable(connection: &ClusterConnection) -> Result<Users, AdminError> {
    let change = UserChange { name: ALL_USERS.to_owned(), is_removal: true, ..UserChange::default() };
    ask(connection, UsersRequest::User(change)).await
}

/// Returns whether a user must present a token, after setting that to `wanted` if given. For operators.
pub async fn token_only(connection: &ClusterConnection, user: &str, wanted: Option<bool>) -> Result<bool, AdminError> {
    check_name(connection, &UserChange { name: user.to_owned(), ..UserChange::default() }, false).await?;
    let change = wanted.map(|is_token_only| UsersRequest::TokenOnly { user: user.to_owned(), is_token_only });
    Ok(ask(connection, change.unwrap_or_default()).await?.token_only.iter().any(|name| name == user))
}

/// Checks a change for mistyped names, which must neither create a user nor appear to remove a token or a right.
pub async fn check_name(connection: &ClusterConnection, change: &UserChange, is_new: bool) -> Result<(), AdminError> {
    let (name, users) = (&change.name, ask(connection, UsersRequest::List).await?.users);
    let known = users.iter().find(|user| user.name == *name);
    let has_token = |wanted: &String| known.is_some_and(|user| user.tokens.iter().any(|token| token.name == *wanted));
    let problem = match (known, change.remove_tokens.iter().find(|token| !has_token(token))) {
        (Some(_), _) if is_new => format!("user {name} already exists"),
        (None, _) if !is_new => format!("there is no user {name}"),
        // Nodes refuse this too, but do not suggest a next step.
        (Some(_), _) if change.is_removal && users.len() == 1 => AccessError::LastUser.to_string(),
        (Some(_), Some(token)) => format!("user {name} has no token {token}"),
        _ => match known.and_then(|user| futile_revocation(user, change)) {
            Some(problem) => problem,
            None => return Ok(()),
        },
    };
    Err(AdminError::new(ErrorKind::Refused, format!("{problem}; nothing was changed")).next("quorate auth list"))
}

/// Describes a revocation that would take no access away. Rights that the same change grants are deliberate.
fn futile_revocation(user: &UserEntry, change: &UserChange) -> Option<String> {
    let kept = || user.rights.iter().filter(|right| !change.revoke.contains(right) && !change.grant.contains(right));
    let (name, text) = (&user.name, |right: &Right| format!("`{} {}`", word(right.role), right.buckets));
    change.revoke.iter().find_map(|revoked| {
        let covers = |right: &&Right| {
            User { rights: vec![(*right).clone()], ..User::default() }.may(revoked.role, &revoked.buckets)
        };
        match kept().find(covers) {
            Some(wider) => Some(format!(
                "user {name} would keep {} through {}, so revoke that instead or as well",
                text(revoked),
                text(wider)
            )),
            None if user.rights.contains(revoked) => None,
            None => Some(format!("user {name} has no permission {}", text(revoked))),
        }
    })
}

/// Generates a token, and the entry that the cluster stores for it. If it expires, connect first, so that the expiry is
/// based on the cluster's time.
pub fn new_token(user: &str, expires: Option<Duration>) -> Result<(String, Token), AdminError> {
    let mut secret = [0; TOKEN_BYTES];
    getrandom::fill(&mut secret)
        .map_err(|error| AdminError::failed(format!("can't get random numbers from the operating system: {error}")))?;
    let token = format!("{user}.{}", URL_SAFE_NO_PAD.encode(secret));
    let expires_ms = expires.map_or(0, |expires| cluster_ms() + expires.as_millis() as u64);
    let stored = Token { expires_ms, ..stored_token(&token) };
    Ok((token, stored))
}

/// The entry that the cluster stores for a token that never expires.
pub fn stored_token(token: &str) -> Token {
    Token { hash: *blake3::hash(token.as_bytes()).as_bytes(), expires_ms: 0 }
}

/// All users and the limits of buckets, as JSON.
pub fn as_json(users: &Users) -> Value {
    let limits = |(bucket, limits): &(String, Limits)| json!({"bucket": bucket, "limits": limits_as_json(limits)});
    let buckets: Vec<Value> = users.buckets.iter().map(limits).collect();
    let users: Vec<Value> = users.users.iter().map(user_as_json).collect();
    json!({"users": users, "buckets": buckets})
}

pub fn limits_as_json(limits: &Limits) -> Value {
    json!({"operations_per_second": limits.operations, "bytes_per_second": limits.bytes, "stored_bytes": limits.stored_bytes})
}

pub fn user_as_json(user: &UserEntry) -> Value {
    let right = |right: &Right| json!({"role": word(right.role), "buckets": right.buckets});
    json!({
        "name": user.name,
        "rights": user.rights.iter().map(right).collect::<Vec<_>>(),
        "tokens": user.tokens,
        "limits": limits_as_json(&user.limits),
    })
}

pub fn word(role: Role) -> &'static str {
    match role {
        Role::Read => "read",
        Role::Write => "write",
        Role::Owner => "owner",
        Role::Operator => "operator",
    }
}
