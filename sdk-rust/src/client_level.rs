//! Applies the client's default consistency level to an operation. A level set on the request, the handle or the bucket
//! takes precedence. The default is resolved when the operation is submitted, because a lazy client does not know the
//! buckets' properties before then.
//!
//! The defaults `atomic` and `each_quorum` are exceptions. No bucket's level implies them, so they are combined with
//! the bucket's level instead of being overridden by it.

use dynamo::{
    layout::{BucketProperties, ConflictRule, Layout, Level, bucket_of},
    operation::Consistency,
};

/// Returns the effective consistency of a read in one bucket.
pub(crate) fn of_read(asked: Consistency, client: Consistency, layout: &Layout, bucket: &[u8]) -> Consistency {
    match overriding_bucket(client, layout, bucket) {
        None => filled(asked, client),
        Some(bucket) if client.is_atomic() && bucket.conflict_rule != ConflictRule::Strong => {
            filled(asked, Consistency { level: Some(covering_level(bucket.level, bucket.r, layout)), ..client })
        }
        Some(_) => asked,
    }
}

/// Returns the effective consistency of a write in one bucket.
pub(crate) fn of_write(
    asked: Consistency,
    client: Consistency,
    layout: &Layout,
    bucket: &[u8],
    has_regions: impl FnOnce() -> bool,
) -> Consistency {
    if str::from_utf8(bucket).is_ok_and(|name| layout.is_strong(name)) {
        let applies = client.is_each_quorum() && has_regions();
        return if applies { filled(asked, Consistency::EACH_QUORUM) } else { asked };
    }
    match overriding_bucket(client, layout, bucket) {
        None => filled(asked, client),
        Some(_) if !client.is_each_quorum() => asked,
        Some(bucket) => {
            filled(asked, Consistency { level: Some(covering_level(bucket.level, bucket.w, layout)), ..client })
        }
    }
}

/// Returns the effective consistency of a scan of all buckets, which uses a single level. The client's default applies,
/// unless it would weaken some bucket's level.
pub(crate) fn in_all_buckets(asked: Consistency, client: Consistency, layout: &Layout) -> Consistency {
    let is_weak = matches!(client.level, Some(Level::One | Level::Available));
    let applies = !is_weak || layout.buckets.values().all(|properties| leaves_level_to(properties, client));
    if applies { filled(asked, client) } else { asked }
}

fn filled(asked: Consistency, mut client: Consistency) -> Consistency {
    if asked.level.is_some() {
        return asked;
    }
    client.override_with(asked);
    Consistency { n: asked.n, is_for_update: asked.is_for_update, ..client }
}

/// The properties of a bucket, if they take precedence over the client's level.
fn overriding_bucket<'l>(client: Consistency, layout: &'l Layout, bucket: &[u8]) -> Option<&'l BucketProperties> {
    let properties = layout.buckets.get(str::from_utf8(bucket_of(bucket)).ok()?)?;
    (!leaves_level_to(properties, client)).then_some(properties)
}

/// `quorum`, or `all` if a bucket's level or count needs more than a majority.
fn covering_level(level: Level, count: u8, layout: &Layout) -> Level {
    let needs_more = if count == 0 { level == Level::All } else { count > layout.replicas / 2 + 1 };
    if needs_more { Level::All } else { Level::Quorum }
}

/// Whether a client's default level applies to a bucket that was created with these properties.
///
/// The layout does not record whether `available` was chosen or is the default, so a client may raise it, but not lower
/// it. `atomic` and `each_quorum` can't be a bucket's level, and only add to `quorum`.
fn leaves_level_to(properties: &BucketProperties, client: Consistency) -> bool {
    let is_plain = properties.conflict_rule != ConflictRule::Strong && (properties.r, properties.w) == (0, 0);
    is_plain
        && match properties.level {
            Level::Available => client.level != Some(Level::One),
            Level::Quorum => client.is_atomic() || client.is_each_quorum(),
            Level::One | Level::All => false,
        }
}
