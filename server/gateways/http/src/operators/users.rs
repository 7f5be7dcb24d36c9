//! The HTTP routes for users and their rights, tokens and limits. They mirror `quorate auth`. Authorization is left to
//! the nodes that execute each request.

use admin::{
    AdminError,
    client::{ClusterConnection, Right, Role, UserChange, UsersRequest},
    users,
};
use axum::{body::Body, extract::Path, http::Uri};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Answer, Call, answer,
    fields::{LimitFields, duration, invalid},
};
use crate::{parameters::Parameters, problem::Problem, router::Connection};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewUser {
    name: String,
    #[serde(default)]
    rights: Vec<RightFields>,
    #[serde(default)]
    no_token: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Changes {
    grant: Vec<RightFields>,
    revoke: Vec<RightFields>,
    limits: Option<LimitFields>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RightFields {
    role: String,
    buckets: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewToken {
    expires: Option<String>,
}

/// Reports who the caller is. It depends on no other node, so the console also uses it to check whether this one
/// responds.
pub(crate) fn whoami(Connection { gateway, caller, .. }: &Connection, token: &[u8], uri: &Uri) -> Answer {
    Parameters::of(uri, &[])?;
    let right = |right: &Right| json!({"role": users::word(right.role), "buckets": right.buckets});
    Ok(answer(&json!({
        "node": gateway.node.config().name,
        "open": gateway.node.is_open(),
        "user": Some(caller.user(token)).filter(|user| !user.is_empty()),
        "rights": caller.rights(token)?.iter().map(right).collect::<Value>(),
    })))
}

pub(crate) async fn list(call: Call) -> Answer {
    call.query(async move |connection| Ok(users::as_json(&users::ask(connection, UsersRequest::List).await?))).await
}

pub(crate) async fn add(call: Call, body: Body) -> Answer {
    let NewUser { name, rights, no_token } = call.read(body).await?;
    let grant = parse_rights(rights)?;
    call.ask(async move |connection| {
        let (token, add_token) = (!no_token).then(|| users::new_token(&name, None)).transpose()?.unzip();
        let change = UserChange { name, grant, add_token, ..UserChange::default() };
        apply(connection, change, true, token).await
    })
    .await
}

pub(crate) async fn change(call: Call, Path(name): Path<String>, body: Body) -> Answer {
    let Changes { grant, revoke, limits } = call.read(body).await?;
    let (grant, revoke, limits) =
        (parse_rights(grant)?, parse_rights(revoke)?, limits.map(LimitFields::parse).transpose()?);
    call.ask(async move |connection| {
        let mut change = UserChange { name, grant, revoke, ..UserChange::default() };
        if let Some(limits) = limits {
            change.limits = Some(limits.for_user(connection, &change.name).await?);
        }
        apply(connection, change, false, None).await
    })
    .await
}

pub(crate) async fn remove(call: Call, Path(name): Path<String>) -> Answer {
    let change = UserChange { name, is_removal: true, ..UserChange::default() };
    call.ask(async move |connection| apply(connection, change, false, None).await).await
}

pub(crate) async fn add_token(call: Call, Path(name): Path<String>, body: Body) -> Answer {
    let NewToken { expires } = call.read(body).await?;
    let expires = duration("expires", expires.as_deref())?;
    call.ask(async move |connection| {
        let (token, hash) = users::new_token(&name, expires)?;
        let change = UserChange { name, add_token: Some(hash), ..UserChange::default() };
        apply(connection, change, false, Some(token)).await
    })
    .await
}

pub(crate) async fn remove_token(call: Call, Path((name, token)): Path<(String, String)>) -> Answer {
    let change = UserChange { name, remove_tokens: vec![token.to_lowercase()], ..UserChange::default() };
    call.ask(async move |connection| apply(connection, change, false, None).await).await
}

async fn apply(
    connection: &ClusterConnection,
    change: UserChange,
    is_new: bool,
    token: Option<String>,
) -> Result<Value, AdminError> {
    users::check_name(connection, &change, is_new).await?;
    let name = change.name.clone();
    let table = users::ask(connection, UsersRequest::User(change)).await?;
    Ok(json!({"user": table.users.iter().find(|user| user.name == name).map(users::user_as_json), "token": token}))
}

fn parse_rights(rights: Vec<RightFields>) -> Result<Vec<Right>, Problem> {
    let parse = |RightFields { role, buckets }| {
        let mut roles = [Role::Read, Role::Write, Role::Owner, Role::Operator].into_iter();
        let role = roles.find(|known| users::word(*known).eq_ignore_ascii_case(role.trim()));
        Ok(Right { role: role.ok_or_else(|| invalid("role", "expected read, write, owner or operator"))?, buckets })
    };
    rights.into_iter().map(parse).collect()
}
