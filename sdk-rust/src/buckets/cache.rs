//! The deletes that cache adapters make on their own account: clearing a cache, and discarding an entry that a refused
//! write has left stale.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dynamo::{
    operation::{ErrorCode, Failure},
    reap::{CLAIM_KEY, Claim, EntryFormat, Keyspace},
};
use futures_util::TryStreamExt;

use super::{Options, WhenFull, list_options};
use crate::{Bucket, Client, Error, Scanned};

/// Enough to hide the round trips, and few enough to leave room for the application's calls.
const DELETES_IN_FLIGHT: usize = 256;

/// A TTL of more than 50 years stands for none: see [`Keyspace::holds`].
const TTL_MAX: Duration = Duration::from_secs(50 * 365 * 24 * 3600);

/// Deletes a cache's entries, and nothing else in its bucket.
pub(crate) async fn clear(bucket: &Bucket, keyspace: &Keyspace) -> Result<(), Error> {
    if options(bucket).await?.deletion_protection {
        let name = bucket.name();
        return Err(Error::from_failure(Failure::new(
            ErrorCode::Forbidden,
            format!(
                "bucket {name} has deletion protection; nothing was cleared. Its owner can turn that off: quorate \
                 bucket set {name} --deletion-protection off"
            ),
        )));
    }
    // The application may have changed its serializer, and the entries of the previous one are still under its keys.
    let mut keyspaces = vec![keyspace.clone()];
    if let Some(found) = bucket.get(CLAIM_KEY).await?
        && let Claim::Cache(claimed) = Claim::decode(found.siblings().iter().map(|it| &it.value[..]))
    {
        keyspaces.extend(claimed.into_iter().filter(|it| it.format != EntryFormat::Text));
    }
    let scan = bucket.scan().prefix(keyspace.prefix.clone());
    let scan = if keyspace.format == EntryFormat::Text { scan } else { scan.values() };
    let delete = async |Scanned { key, found, .. }| {
        let mut values = found.iter().flat_map(|found| found.siblings());
        if values.all(|it| keyspaces.iter().any(|one| one.holds(&key, &it.value, it.expires > 0))) {
            bucket.delete(key).await?;
        }
        Ok(())
    };
    scan.try_for_each_concurrent(DELETES_IN_FLIGHT, delete).await
}

/// Deletes an entry that a refused write should have replaced, if the application expects to lose it anyway: it has a
/// TTL, or the bucket evicts. Returns whether the old value stays.
pub(crate) async fn discard(bucket: &Bucket, key: Bytes) -> Result<bool, Error> {
    let Some(found) = bucket.get(key.clone()).without_values().await? else { return Ok(false) };
    let expires = found.expires_at().is_some_and(|time| time < SystemTime::now() + TTL_MAX);
    if !expires && options(bucket).await?.when_full != WhenFull::Evict {
        return Ok(true);
    }
    match bucket.delete(key).context(found.context().clone()).await {
        // A conflict means that a later write has replaced the entry.
        Ok(_) | Err(Error::Conflict(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn options(bucket: &Bucket) -> Result<Options, Error> {
    Ok(list_options(&Client::of(bucket), false).await?.remove(bucket.name()).unwrap_or_default())
}
