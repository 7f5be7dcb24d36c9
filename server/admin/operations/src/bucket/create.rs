//! Creates buckets, and changes their properties, storage options and limits. Properties are part of the ring's layout,
//! so setting them is a ring change, which is committed separately from any staged ones.

use std::time::{Duration, Instant};

use dynamo::layout::{BucketProperties, ConflictRule, Level};
use quorate::buckets::{self, EnsureBucket, OptionChange, Options, WhenFull};
use serde_json::{Value, json};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, CommitResult, Limits, UsersRequest},
};

/// How long new limits may take to reach another node.
const QUOTA_WAIT: Duration = Duration::from_secs(10);

const QUOTA_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fails if the bucket has properties or keys, or if it evicts or compresses.
pub async fn check_absent(connection: &ClusterConnection, name: &str) -> Result<(), AdminError> {
    let options = buckets::list_options(connection.client(), false).await?.remove(name).unwrap_or_default();
    if connection.layout().buckets.contains_key(name) || !options.is_plain() || !is_empty(connection, name).await? {
        return Err(exists(name));
    }
    Ok(())
}

pub async fn is_empty(connection: &ClusterConnection, name: &str) -> Result<bool, AdminError> {
    Ok(buckets::count(connection.client(), Some(name), |_, _| ()).await?.keys() == 0)
}

/// Creates a bucket for which [`check_absent`] has succeeded.
pub async fn create(
    connection: &ClusterConnection,
    name: &str,
    properties: &BucketProperties,
    limits: Limits,
    options: OptionChange,
) -> Result<CommitResult, AdminError> {
    // Eviction needs a quota, and the quota in `limits` has not been applied yet.
    let quota = Some(limits.stored_bytes).filter(|bytes| *bytes > 0 && options.when_full == Some(WhenFull::Evict));
    let mut with_quota = options;
    with_quota.max_bytes = options.max_bytes.or(quota);
    buckets::check_options(connection.client(), name, with_quota).await?;
    // Set limits first, because a bucket's owner may not set them. Limits that an operator has set beforehand stay.
    let replaced = if limits == Limits::default() { None } else { replace_limits(connection, name, limits).await? };
    let first = |before| if before == BucketProperties::default() { Ok(properties.clone()) } else { Err(exists(name)) };
    let set = set_properties(connection, name, first).await;
    if let (Err(error), Some(replaced)) = (&set, replaced)
        && error.kind != ErrorKind::MaybeApplied
    {
        replace_limits(connection, name, replaced).await?;
    }
    // With a node down, a strong bucket is created but not confirmed.
    let is_unconfirmed = |error: &AdminError| error.kind == ErrorKind::MaybeApplied;
    if !options.is_empty() && set.as_ref().err().is_none_or(is_unconfirmed) {
        if quota.is_some() {
            await_quota(connection, name).await?;
        }
        buckets::set_options(connection.client(), name, options).await?;
    }
    set
}

/// Fails if a change between `siblings` and `lww` could hide or discard values. `confirmation` tells the user how to make
/// the change anyway.
pub async fn check_rule_change(
    connection: &ClusterConnection,
    name: &str,
    apply: impl Fn(BucketProperties) -> BucketProperties,
    confirmation: &str,
) -> Result<(), AdminError> {
    let epoch = connection.overview(&[]).await.map_or(0, |overview| overview.epoch);
    let before = connection.layout_since(epoch).await.bucket(name);
    let effect = match (before.conflict_rule, apply(before).conflict_rule) {
        (ConflictRule::Siblings, ConflictRule::LastWriterWins) => {
            "lww would hide all but one of each key's siblings, and refuse changes to counters, sets and maps"
        }
        (ConflictRule::LastWriterWins, ConflictRule::Siblings) => {
            "siblings would discard the values that lww has hidden"
        }
        (ConflictRule::Siblings, ConflictRule::Siblings)
        | (ConflictRule::LastWriterWins, ConflictRule::LastWriterWins)
        | (ConflictRule::Strong, _)
        | (_, ConflictRule::Strong) => return Ok(()),
    };
    let keys = buckets::count_all_keys(connection.client(), name, |_, _| ()).await;
    if keys.map_err(|error| AdminError::from(error).next(format!("to skip the check for keys, {confirmation}")))? == 0 {
        return Ok(());
    }
    Err(AdminError::invalid(format!("{name} has keys, and the rule {effect}; nothing was changed")).next(confirmation))
}

/// The result of [`set`].
pub struct Changed {
    /// The committed ring change; `None` if only options were given.
    pub decision: Option<CommitResult>,
    /// The options in effect, if any were given.
    pub options: Option<Options>,
}

/// Changes the properties and then the options of a bucket. Options alone need no change of the ring.
pub async fn set(
    connection: &ClusterConnection,
    name: &str,
    change: impl Fn(BucketProperties) -> Result<BucketProperties, AdminError>,
    names_properties: bool,
    options: OptionChange,
) -> Result<Changed, AdminError> {
    let mut changed = Changed { decision: None, options: None };
    if names_properties || options.is_empty() {
        buckets::check_options(connection.client(), name, options).await?;
        changed.decision = Some(set_properties(connection, name, change).await?);
    }
    if !options.is_empty() {
        changed.options = Some(buckets::set_options(connection.client(), name, options).await?);
    }
    Ok(changed)
}

impl Changed {
    /// The report of the ring change, if there was one, with the options.
    pub fn as_json(&self) -> Value {
        let mut report = self.decision.as_ref().map_or_else(|| json!({}), |decision| json!(decision));
        if let Some(Options { max_bytes, when_full, compression, feed_ms, deletion_protection, .. }) = self.options {
            report["options"] = json!({
                "max_bytes": max_bytes, "when_full": when_full, "compression": compression, "feed_ms": feed_ms,
                "deletion_protection": deletion_protection,
            });
        }
        report
    }
}

fn exists(name: &str) -> AdminError {
    let message = format!("bucket {name} already exists; nothing was changed");
    AdminError::new(ErrorKind::Refused, message).next("use `quorate bucket set` to change its properties")
}

/// Rejects a strong bucket with a level or replica counts of its own.
pub fn checked(properties: BucketProperties) -> Result<BucketProperties, AdminError> {
    let plain = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
    if properties.conflict_rule == ConflictRule::Strong && properties != plain {
        let message = "a strong bucket always uses a majority, so --level, -r and -w do not apply; nothing was changed";
        return Err(AdminError::invalid(message));
    }
    Ok(properties)
}

/// Sets a bucket's limits, and returns the previous ones if they differed.
pub async fn replace_limits(
    connection: &ClusterConnection,
    name: &str,
    limits: Limits,
) -> Result<Option<Limits>, AdminError> {
    let known = connection.ask_in_turn(async |node| node.users(UsersRequest::List).await).await?.buckets;
    let before = known.into_iter().find(|(bucket, _)| bucket == name).map(|(_, limits)| limits).unwrap_or_default();
    if before == limits {
        return Ok(None);
    }
    let request = UsersRequest::Bucket { bucket: name.to_owned(), limits };
    connection.ask_in_turn(async |node| node.users(request.clone()).await).await?;
    Ok(Some(before))
}

/// Waits for a new quota to reach the node that takes options, which refuses eviction until then.
pub async fn await_quota(connection: &ClusterConnection, name: &str) -> Result<(), AdminError> {
    let began = Instant::now();
    loop {
        let options = buckets::list_options(connection.client(), false).await?.remove(name).unwrap_or_default();
        if options.max_bytes > 0 || began.elapsed() >= QUOTA_WAIT {
            return Ok(());
        }
        tokio::time::sleep(QUOTA_POLL_INTERVAL).await;
    }
}

/// Commits the properties that `change` derives from the bucket's current ones.
pub async fn set_properties(
    connection: &ClusterConnection,
    name: &str,
    change: impl Fn(BucketProperties) -> Result<BucketProperties, AdminError>,
) -> Result<CommitResult, AdminError> {
    buckets::set_properties(connection.client(), name, change).await.map_err(|error| match error.code {
        // `change` has refused, and said what to do.
        "" => error,
        "unsupported" => error.next("quorate upgrade status"),
        _ => error.next(format!("quorate bucket describe {name}")),
    })
}

/// See [`quorate::Client::ensure_bucket`]. Returns the bucket's properties as JSON.
pub async fn ensure(
    connection: &ClusterConnection,
    name: &str,
    rule: Option<ConflictRule>,
    level: Option<Level>,
    options: OptionChange,
) -> Result<Value, AdminError> {
    let request = rule.into_iter().fold(connection.client().ensure_bucket(name), EnsureBucket::conflict_rule);
    let request = options.max_bytes.into_iter().fold(request, EnsureBucket::max_bytes);
    let request = options.when_full.into_iter().fold(request, EnsureBucket::when_full);
    let request = options.compression.into_iter().fold(request, EnsureBucket::compression);
    let request = options.feed_ms.map(Duration::from_millis).into_iter().fold(request, EnsureBucket::feed);
    let request = options.deletion_protection.into_iter().fold(request, EnsureBucket::deletion_protection);
    let ensured = level.into_iter().fold(request, EnsureBucket::level).await;
    ensured.map_err(|error| AdminError::from(error).next(format!("quorate bucket describe {name}")))?;
    let BucketProperties { level, r, w, conflict_rule } = buckets::effective(&connection.layout(), name);
    let (level, rule) = (buckets::level_name(level), buckets::rule_name(conflict_rule));
    Ok(json!({"bucket": name, "level": level, "r": r, "w": w, "conflict_rule": rule}))
}
