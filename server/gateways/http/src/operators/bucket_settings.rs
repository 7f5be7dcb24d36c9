//! The HTTP routes for the properties and limits of buckets. They mirror `quorate bucket create`, `ensure`, `set` and
//! `limit`.

use admin::{
    AdminError,
    bucket::{Compression, OptionChange, WhenFull, create, settings},
    client::{Limits, parse_conflict_rule},
    users,
};
use axum::{body::Body, extract::Path};
use dynamo::layout::{BucketProperties, ConflictRule, Level, REPLICAS_MAX};
use serde::Deserialize;
use serde_json::json;

use super::{
    Answer, Call,
    fields::{LimitFields, Size, invalid, retention_ms, size},
};
use crate::{
    parameters::{self, bucket_of},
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

pub(crate) async fn list(call: Call) -> Answer {
    call.query(settings::list).await
}

pub(crate) async fn create(call: Call, body: Body) -> Answer {
    let NewBucket { bucket, properties, limits } = call.read(body).await?;
    let options = properties.options()?;
    let (name, apply, limits) = (bucket_of(&bucket)?, properties.parse()?, limits.parse()?.apply(Limits::default()));
    call.ask(async move |connection| {
        let properties = create::checked(apply(BucketProperties::default()))?;
        create::check_absent(connection, &name).await?;
        create::create(connection, &name, &properties, limits, options).await
    })
    .await
}

/// Creates a bucket unless it exists, and checks the properties that are given.
pub(crate) async fn ensure(call: Call, Path(name): Path<String>, body: Body) -> Answer {
    let name = bucket_of(&name)?;
    let properties: PropertyFields = call.read(body).await?;
    if properties.r.or(properties.w).is_some() {
        return Err(invalid("r and w", "only POST and PATCH accept them"));
    }
    let options = properties.options()?;
    let rule = properties.rule()?;
    let level = properties.level()?;
    call.ask(async move |connection| create::ensure(connection, &name, rule, level, options).await).await
}

pub(crate) async fn set(mut call: Call, Path(name): Path<String>, body: Body) -> Answer {
    let properties: PropertyFields = call.read(body).await?;
    let options = properties.options()?;
    let is_named = !matches!(properties, PropertyFields { conflict_rule: None, level: None, r: None, w: None, .. });
    let names_rule = properties.conflict_rule.is_some();
    let (name, apply) = (bucket_of(&name)?, properties.parse()?);
    let is_confirmed = call.take_parameters(&["confirm"])?.confirm.as_ref() == Some(&name);
    call.ask(async move |connection| {
        if names_rule && !is_confirmed {
            create::check_rule_change(connection, &name, &apply, &format!("add ?confirm={name}")).await?;
        }
        let change = |before| match settings::changed(before, &apply)? {
            (_, true) if !is_confirmed => Err(AdminError::invalid(format!(
                "making {name} strong can't be undone; nothing was done. Add ?confirm={name}"
            ))),
            (properties, _) => Ok(properties),
        };
        Ok(create::set(connection, &name, change, is_named, options).await?.as_json())
    })
    .await
}

pub(crate) async fn limit(call: Call, Path(name): Path<String>, body: Body) -> Answer {
    let limits: LimitFields = call.read(body).await?;
    let (name, limits) = (bucket_of(&name)?, limits.parse()?);
    call.ask(async move |connection| {
        let limits = limits.limit_bucket(connection, &name).await?;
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

    fn rule(&self) -> Result<Option<ConflictRule>, Problem> {
        Ok(self.conflict_rule.as_deref().map(parse_conflict_rule).transpose()?)
    }

    fn level(&self) -> Result<Option<Level>, Problem> {
        let level = self.level.as_deref().map(parameters::level).transpose();
        level.map_err(|_| invalid("level", "expected one, available, quorum or all"))
    }

    /// A function that changes the given properties and keeps the others.
    fn parse(self) -> Result<impl Fn(BucketProperties) -> BucketProperties, Problem> {
        let Self { r, w, .. } = self;
        let rule = self.rule()?;
        let level = self.level()?;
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
