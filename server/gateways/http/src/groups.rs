//! The HTTP routes that act on a whole group: `count`, `trim` and `clear`. Also those of a *ranking*, a group ordered
//! by score, whose members are written as counters.
//!
//! They use a cluster client with the caller's identity, so the nodes apply the caller's rights and limits to every
//! page. Deleting takes a `POST` to a separate path: with `DELETE`, a request for one item with an accidentally empty
//! key would delete the whole group.

use axum::{body::Body, http::Response};
use bytes::Bytes;
use dynamo::{
    access::Role,
    operation::{Address, Failure},
};
use serde_json::json;

use super::{
    call::Call,
    operators,
    parameters::{Parameters, Scope},
    problem::Problem,
};
use admin::{client::Bucket, kv::top_as_json};

const TOP_DEFAULT: usize = 10;

#[derive(Clone, Copy, Debug)]
pub(super) enum GroupCall {
    Count,
    Trim,
    Clear,
    Top,
    Score,
    Rank,
    MemberCount,
    ClearMembers,
}

impl GroupCall {
    pub(super) fn of(path: &str) -> Option<Self> {
        Some(match Scope::of(path).filter(|scope| scope.group().is_some())?.rest {
            "count" => Self::Count,
            "trim" => Self::Trim,
            "clear" => Self::Clear,
            "ranking/top" => Self::Top,
            "ranking/score" => Self::Score,
            "ranking/rank" => Self::Rank,
            "ranking/count" => Self::MemberCount,
            "ranking/clear" => Self::ClearMembers,
            _ => return None,
        })
    }

    pub(super) fn deletes(self) -> bool {
        matches!(self, Self::Trim | Self::Clear | Self::ClearMembers)
    }

    /// The roles that the operation requires. Deleting also needs read access, because items are listed first.
    pub(super) fn roles(self) -> &'static [Role] {
        if self.deletes() { &[Role::Read, Role::Write] } else { &[Role::Read] }
    }

    pub(super) fn parameters(self) -> &'static [&'static str] {
        match self {
            Self::Count | Self::MemberCount => &["level", "r", "timeout"],
            Self::Trim => &["level", "r", "w", "timeout", "keep_last"],
            Self::Clear | Self::ClearMembers => &["level", "r", "w", "timeout"],
            Self::Top => &["level", "r", "timeout", "limit", "after"],
            Self::Score | Self::Rank => &["level", "r", "timeout", "member"],
        }
    }
}

pub(super) async fn serve(call: Call) -> Result<Response<Body>, Problem> {
    let operation = required("group", GroupCall::of(call.head.uri.path()))?;
    let Parameters { consistency, timeout, keep_last, member, limit, after, .. } =
        call.parameters(operation.parameters())?;
    let scope = Scope::routed(&call.head.uri)?;
    let (bucket, name) = (scope.bucket()?, scope.group().unwrap_or_default());
    // A group's name is valid if the group can have an item.
    Address::named(&bucket, Some(&name[..]), Bytes::from_static(b"k")).check().map_err(Failure::from)?;
    let session = call.session().await?;
    let bucket = timeout.into_iter().fold(session.whole_bucket(&bucket), Bucket::timeout).consistency(consistency);
    let (group, ranking) = (bucket.group(name.clone()), bucket.ranking(name));
    let answer = match operation {
        GroupCall::Count => json!({"count": group.count().await?}),
        GroupCall::Trim => json!({"deleted": group.trim(required("keep_last", keep_last)?).await?}),
        GroupCall::Clear => json!({"deleted": group.clear().await?}),
        GroupCall::Top => {
            top_as_json(&ranking.top_after(limit.unwrap_or(TOP_DEFAULT), &after.unwrap_or_default()).await?)
        }
        GroupCall::Score => json!({"score": ranking.score(required("member", member.as_deref())?).await?}),
        GroupCall::Rank => json!({"rank": ranking.rank(required("member", member.as_deref())?).await?}),
        GroupCall::MemberCount => json!({"count": ranking.count().await?}),
        GroupCall::ClearMembers => json!({"deleted": ranking.clear().await?}),
    };
    Ok(operators::answer(&answer))
}

fn required<T>(name: &str, value: Option<T>) -> Result<T, Problem> {
    value.ok_or_else(|| Problem::invalid(format!("{name}: this parameter is required; nothing was done")))
}
