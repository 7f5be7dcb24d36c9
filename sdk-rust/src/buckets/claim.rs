//! Claims a bucket for a cache or a session store, so that the two never share one and a cache takes over no bucket
//! that holds other data. [`Claim`] defines the record, and which keys it covers.

use dynamo::{
    layout::{ConflictRule, Level},
    reap::{CLAIM_KEY, Claim, Keyspace},
};
use futures_util::TryStreamExt;
use tokio::time::sleep;

use super::{OptionChange, Wanted, WhenFull, check_name, ensure, list_options, set_options, timeout};
use crate::{Bucket, Client, Context, Error, deadline, update::pause_after};

/// How many keys of an unclaimed bucket a cache checks, since a request is waiting. Other data that it misses is safe,
/// because the claim does not cover it.
const SAMPLE_KEYS: usize = 1_000;

/// Who claims a bucket.
pub(crate) enum Claimant {
    Sessions,
    /// A cache, with the storage options that it asks for.
    Cache(Keyspace, OptionChange),
    /// An operator, who lets caches use the bucket whatever it holds.
    Operator,
}

/// Lets caches use a bucket although it has keys that they do not recognize. Fails if a session store has claimed it.
pub async fn claim_for_caches(client: &Client, name: &str) -> Result<(), Error> {
    check_name(name)?;
    record(client, name, &Claimant::Operator).await
}

/// Creates and claims an adapter's bucket, and applies a cache's options. Returns the reason if it may not apply them.
pub(crate) async fn open(
    client: &Client,
    name: &str,
    rule: ConflictRule,
    claimant: &Claimant,
) -> Result<Option<Error>, Error> {
    ensure(client, name, Wanted { conflict_rule: Some(rule), ..Wanted::default() }).await?;
    let is_recorded = try_record(client, name, claimant).await?;
    let options = match claimant {
        Claimant::Cache(_, options) if !options.is_empty() => *options,
        Claimant::Cache(..) | Claimant::Sessions | Claimant::Operator => return Ok(None),
    };
    match set_options(client, name, options).await {
        // The options may have made room.
        Ok(_) if !is_recorded => try_record(client, name, claimant).await.map(|_| None),
        Ok(_) => Ok(None),
        Err(error) if matches!(error.code(), "unsupported" | "forbidden") => Ok(Some(error)),
        Err(error) => Err(error),
    }
}

/// An adapter that has passed the checks must be able to read from a full bucket, and as a user who may not write.
async fn try_record(client: &Client, name: &str, claimant: &Claimant) -> Result<bool, Error> {
    match record(client, name, claimant).await {
        Err(error) if matches!(error.code(), "storage_full" | "forbidden") => Ok(false),
        result => result.map(|()| true),
    }
}

/// Writes the claim until a read shows it. That also detects a concurrent claim in a bucket that is not strong.
async fn record(client: &Client, name: &str, claimant: &Claimant) -> Result<(), Error> {
    let (bucket, until) = (client.bucket(name).level(Level::Quorum), deadline::after(timeout(client)));
    let mut writes = 0;
    loop {
        let found = bucket.get(CLAIM_KEY).await?;
        let held = found.as_ref().map(|found| Claim::decode(found.siblings().iter().map(|it| &it.value[..])));
        let wanted = claimant.joining(held.clone(), name)?;
        if held.as_ref() == Some(&wanted) {
            return Ok(());
        }
        if writes > 0 && deadline::after(pause_after(writes)) >= until {
            return Err(Error::timeout(format!("other clients keep changing the claim on bucket {name}; try again")));
        }
        if held.is_none()
            && let Err(refusal) = check_unclaimed(client, &bucket, claimant).await
        {
            // Another process may have claimed the bucket meanwhile, and written what the check has found.
            if !bucket.exists(CLAIM_KEY).await? {
                return Err(refusal);
            }
            continue;
        }
        let absent = if bucket.is_strong() { Context::ABSENT } else { Context::EMPTY };
        let context = found.map_or(absent, |found| found.context().clone());
        writes += 1;
        match bucket.put(CLAIM_KEY, wanted.encode()).context(context).await {
            Ok(_) => {}
            Err(Error::Conflict(_)) => sleep(pause_after(writes)).await,
            Err(error) => return Err(error),
        }
    }
}

async fn check_unclaimed(client: &Client, bucket: &Bucket, claimant: &Claimant) -> Result<(), Error> {
    let name = bucket.name();
    let evicts = list_options(client, false).await?.get(name).is_some_and(|it| it.when_full == WhenFull::Evict);
    match claimant {
        Claimant::Sessions if evicts => Err(Error::conflict(format!(
            "bucket {name} evicts keys, which would end sessions; nothing was changed. Give the session store its own \
             bucket, or run `quorate bucket set {name} --when-full reject`"
        ))),
        // A bucket that already evicts is a cache, and the claim only makes its other data safer.
        Claimant::Cache(keyspace, options) if !evicts => {
            // Nodes of release 0.4.0 ignore claims, so eviction starts only after all keys have been checked.
            let limit = if options.when_full == Some(WhenFull::Evict) { usize::MAX } else { SAMPLE_KEYS };
            check_keys(bucket, keyspace, limit).await
        }
        Claimant::Sessions | Claimant::Cache(..) | Claimant::Operator => Ok(()),
    }
}

async fn check_keys(bucket: &Bucket, keyspace: &Keyspace, limit: usize) -> Result<(), Error> {
    let (name, mut scan) = (bucket.name(), bucket.scan().with_groups().values().limit(limit));
    while let Some(scanned) = scan.try_next().await? {
        let mut values = scanned.found.iter().flat_map(|found| found.siblings());
        if !values.all(|it| keyspace.may_adopt(&scanned.key, &it.value)) {
            // The message leaves out the key, which may be a session ID.
            return Err(Error::conflict(format!(
                "bucket {name} holds data that is not a cache's; nothing was changed. Give the cache its own bucket, \
                 or, if this one is the cache's, run `quorate bucket claim {name}`"
            )));
        }
    }
    Ok(())
}

impl Claimant {
    /// The claim that includes this claimant. Fails if the bucket is claimed for the other purpose.
    fn joining(&self, held: Option<Claim>, name: &str) -> Result<Claim, Error> {
        match (self, held) {
            (Self::Sessions, None | Some(Claim::Sessions)) => Ok(Claim::Sessions),
            (Self::Sessions, Some(Claim::Cache(_))) => Err(Error::conflict(format!(
                "a cache has claimed bucket {name}, so it can't hold sessions; nothing was changed. Give the session \
                 store its own bucket"
            ))),
            (Self::Cache(..) | Self::Operator, Some(Claim::Sessions)) => Err(Error::conflict(format!(
                "a session store has claimed bucket {name}, so it can't hold a cache; nothing was changed. Give the \
                 cache its own bucket"
            ))),
            (Self::Cache(keyspace, _), held) => {
                let mut claim = held.unwrap_or(Claim::Cache(Vec::new()));
                claim.add(keyspace.clone());
                Ok(claim)
            }
            (Self::Operator, held) => Ok(held.unwrap_or(Claim::Cache(Vec::new()))),
        }
    }
}
