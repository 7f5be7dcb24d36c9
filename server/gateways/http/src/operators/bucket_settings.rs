//! The HTTP routes for the properties and limits of buckets. They mirror `quorate bucket create`, `set` and `limit`.

use admin::{
    AdminError,
    bucket::{Compression, OptionChange, WhenFull, create, settings},
    client::{Limits, parse_conflict_rule},
    users,
};
use axum::{
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, Request, Uri},
};
use dynamo::layout::{BucketProperties, REPLICAS_MAX};
use serde::Deserialize;
use serde_json::json;

use super::{
    Answer, Caller, Node, ask,
    fields::{LimitFields, Size, invalid, retention_ms, size},
    query, read,
};
use crate::{
    parameters::{self, Parameters, bucket_of},
    problem::Problem,
};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewBucket {
    bucket: String,
    #[serde(default)]
    properties: PropertyFields,
    #[serde(default)]
    limits: LimitFields,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct PropertyFields {
    conflict_rule: Option<String>,
    level: Option<String>,
    r: Option<u8>,
    w: Option<u8>,
    max_bytes: Option<Size>,
    when_full: Option<WhenFull>,
    compression: Option<Compression>,
    feed: Option<String>,
    deletion_protection: Option<bool>,
}

pub(crate) async fn list(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    query(&gateway, &origin, (&uri, &headers), |connection| async move { settings::list(&connection).await }).await
}

pub(crate) async fn create(State(gateway): Node, origin: Caller, request: Request<Body>) -> Answer {
    let (head, NewBucket { bucket, properties, limits }) = read(&gateway, &origin, request).await?;
    let options = properties.options()?;
    let (name, apply, limits) = (bucket_of(&bucket)?, properties.parse()?, limits.parse()?.apply(Limits::default()));
    ask(&gateway, &origin, (&head.uri, &head.headers), move |connection| async move {
        let properties = create::checked(apply(BucketProperties::default()))?;
        create::check_absent(&connection, &name).await?;
        Ok(json!(create::create(&connection, &name, &properties, limits, options).await?))
    })
    .await
}

pub(crate) async fn set(
    State(gateway): Node,
    origin: Caller,
    Path(name): Path<String>,
    request: Request<Body>,
) -> Answer {
    let (head, properties): (_, PropertyFields) = read(&gateway, &origin, request).await?;
    let options = properties.options()?;
    let is_named = !matches!(properties, PropertyFields { conflict_rule: None, level: None, r: None, w: None, .. });
    let names_rule = properties.conflict_rule.is_some();
    let (name, apply) = (bucket_of(&name)?, properties.parse()?);
    let is_confirmed = Parameters::of(&head.uri, &["confirm"])?.confirm.as_ref() == Some(&name);
    ask(&gateway, &origin, (&Uri::default(), &head.headers), move |connection| async move {
        if names_rule && !is_confirmed {
            create::check_rule_change(&connection, &name, &apply, &format!("add ?confirm={name}")).await?;
        }
        let change = |before| match settings::changed(before, &apply)? {
            (_, true) if !is_confirmed => Err(AdminError::invalid(format!(
                "making {name} strong can't be undone; nothing was done. Add ?confirm={name}"
            ))),
            (properties, _) => Ok(properties),
        };
        Ok(create::set(&connection, &name, change, is_named, options).await?.as_json())
    })
    .await
}

pub(crate) async fn limit(
    State(gateway): Node,
    origin: Caller,
    Path(name): Path<String>,
    request: Request<Body>,
) -> Answer {
    let (head, limits): (_, LimitFields) = read(&gateway, &origin, request).await?;
    let (name, limits) = (bucket_of(&name)?, limits.parse()?);
    ask(&gateway, &origin, (&head.uri, &head.headers), move |connection| async move {
        let limits = limits.limit_bucket(&connection, &name).await?;
        Ok(json!({"bucket": name, "limits": users::limits_as_json(&limits)}))
    })
    .await
}

impl PropertyFields {
    fn options(&self) -> Result<OptionChange, Problem> {
        Ok(OptionChange::new(size("max_bytes", self.max_bytes.clone())?, self.when_full, self.compression)
            .with_feed(retention_ms(self.feed.as_deref())?)
            .with_deletion_protection(self.deletion_protection))
    }

    /// A function that changes the given properties and keeps the others.
    fn parse(self) -> Result<impl Fn(BucketProperties) -> BucketProperties, Problem> {
        let Self { conflict_rule, level, r, w, .. } = self;
        let rule = conflict_rule.as_deref().map(parse_conflict_rule).transpose()?;
        let level = level.as_deref().map(parameters::level).transpose();
        let level = level.map_err(|_| invalid("level", "expected one, available, quorum or all"))?;
        if r.max(w) > Some(REPLICAS_MAX) {
            return Err(invalid("r and w", format!("must be 0 to {REPLICAS_MAX}")));
        }
        Ok(move |before: BucketProperties| BucketProperties {
            level: level.unwrap_or(before.level),
            r: r.unwrap_or(before.r),
            w: w.unwrap_or(before.w),
            conflict_rule: rule.unwrap_or(before.conflict_rule),
        })
    }
}
