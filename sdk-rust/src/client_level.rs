//! The client's default consistency level, which yields to the levels of requests, handles and buckets. It is applied
//! when an operation is submitted, because a lazy client has no layout before then.

use dynamo::{
    layout::{BucketProperties, ConflictRule, Layout, Level, bucket_of},
    operation::Consistency,
};

/// The consistency of a request in one bucket.
pub(crate) fn in_bucket(asked: Consistency, client: Consistency, layout: &Layout, bucket: &[u8]) -> Consistency {
    let properties = str::from_utf8(bucket_of(bucket)).ok().and_then(|name| layout.buckets.get(name));
    if properties.is_none_or(|properties| leaves_level_to(properties, client)) { filled(asked, client) } else { asked }
}

/// The consistency of a scan of all buckets, which has one level for all: the client's, unless that weakens a bucket.
pub(crate) fn in_all_buckets(asked: Consistency, client: Consistency, layout: &Layout) -> Consistency {
    let is_weak = matches!(client.level, Some(Level::One | Level::Available));
    let applies = !is_weak || layout.buckets.values().all(|properties| leaves_level_to(properties, client));
    if applies { filled(asked, client) } else { asked }
}

fn filled(asked: Consistency, client: Consistency) -> Consistency {
    match asked.level {
        Some(_) => asked,
        // `atomic` is `quorum` with a special `r`, and `each_quorum` with a special `w`.
        None => Consistency {
            level: client.level,
            r: if asked.r == 0 { client.r } else { asked.r },
            w: if asked.w == 0 { client.w } else { asked.w },
            ..asked
        },
    }
}

/// Whether a client's default level applies to a bucket that was created with these properties.
///
/// The layout does not say whether `available` was chosen or is the default, so a client may raise it, but not lower it.
/// `atomic` and `each_quorum` can't be a bucket's level, and only add to `quorum`.
fn leaves_level_to(properties: &BucketProperties, client: Consistency) -> bool {
    let is_plain = properties.conflict_rule != ConflictRule::Strong && (properties.r, properties.w) == (0, 0);
    is_plain
        && match properties.level {
            Level::Available => client.level != Some(Level::One),
            Level::Quorum => client.is_atomic() || client.is_each_quorum(),
            Level::One | Level::All => false,
        }
}
