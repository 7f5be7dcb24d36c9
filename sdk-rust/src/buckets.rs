//! Managing buckets: creating, listing, emptying and dropping them.
//!
//! Applications use the methods of [`Client`]. The functions here are public for the `quorate` command, which adds
//! progress reports and limits. They need a Tokio runtime with timers.

pub(crate) mod cache;
pub(crate) mod claim;
mod empty;
mod ensure;
mod indexes;
mod options;
pub(crate) mod partition_scan;
mod properties;
mod survey;
mod usage;

use std::{collections::BTreeSet, pin::Pin, time::Duration};

use dynamo::{
    ident::is_bucket_name,
    layout::{BucketProperties, ConflictRule, Level},
};
use tokio::{sync::oneshot, task::spawn_local, time::sleep};

use crate::{Bucket, Client, Error, IndexSpec, deadline};

pub use claim::claim_for_caches;
pub use empty::{count_all_keys, empty, remove};
pub(crate) use ensure::{Wanted, ensure};
pub use options::{check_options, list_options, options_at, parse_retention, set_options};
pub use properties::{effective, level_name, parse_conflict_rule, prepare_change, rule_name, set_properties};
pub use schema::{
    bucket_options::{Compression, OptionChange, Options, WhenFull},
    bucket_report::Usage,
};
pub use survey::{Survey, overlapping_level};
pub use usage::{Contents, count};

/// The delay before a failed step is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The minimum timeout of a request in which a node waits for other nodes.
const NODE_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// A bucket with its properties, as returned by [`Client::buckets`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketInfo {
    /// The bucket's name.
    pub name: String,
    /// How concurrent writes are resolved.
    pub conflict_rule: ConflictRule,
    /// The default consistency level. For a strong bucket, always [`Level::Quorum`].
    pub level: Level,
    /// How many replicas a read waits for; 0 for the level's count.
    pub r: u8,
    /// How many replicas a write waits for; 0 for the level's count.
    pub w: u8,
    /// The bucket's quota on each node. It is visible only to the users who own the bucket.
    pub max_bytes: Option<u64>,
    /// The bucket's behavior when it reaches its quota. Users who may not read the bucket see the default.
    pub when_full: WhenFull,
    /// How nodes compress its records. Users who may not read the bucket see the default.
    pub compression: Compression,
}

/// A request for a bucket with certain properties, created by [`Client::ensure_bucket`]. Resolves to a handle.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct EnsureBucket {
    bucket: Bucket,
    wanted: Wanted,
    indexes: Vec<IndexSpec>,
}

impl Client {
    /// Creates a bucket unless it exists, and returns a handle that is usable immediately. Any number of clients may
    /// call this concurrently, on every startup.
    ///
    /// Only the properties that you set are compared. If the bucket has them, nothing changes and no permission is
    /// needed. Creating it needs the `owner` permission. If it has other properties, the call fails with
    /// [`Error::Conflict`]; a bucket that has keys but was never created has the default properties.
    ///
    /// The storage options (such as `max_bytes` and `feed`) are applied to an existing bucket too. Changing
    /// them needs the `owner` permission.
    ///
    /// ```no_run
    /// # async fn example(db: quorate::Client) -> Result<(), quorate::Error> {
    /// let names = db.ensure_bucket("names").conflict_rule(quorate::ConflictRule::Strong).await?;
    /// names.put("ann", "taken").if_absent().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn ensure_bucket(&self, name: &str) -> EnsureBucket {
        EnsureBucket { bucket: self.bucket(name), wanted: Wanted::default(), indexes: Vec::new() }
    }

    /// Lists the buckets that have custom properties, eviction or compression, sorted by name. It reads no keys, so
    /// other buckets are not listed.
    pub async fn buckets(&self) -> Result<Vec<BucketInfo>, Error> {
        on_io_thread(self, async |client| list(&client).await).await
    }

    /// Deletes all keys of a bucket and returns how many there were. Needs the `read` and `write` permissions.
    ///
    /// It is not atomic: keys that are written meanwhile may remain. The client's timeout applies to each step, not to
    /// the whole call. Dropping the future stops it, and it is safe to repeat.
    pub async fn empty_bucket(&self, name: &str) -> Result<u64, Error> {
        on_io_thread(&self.bucket(name), async |client| empty(&client, client.name(), |_, _| ()).await).await
    }

    /// Like [`Client::empty_bucket`], and then resets the bucket's properties, storage options and indexes. A strong
    /// bucket stays strong, and an operator's limits are kept. Needs the `owner` permission.
    pub async fn drop_bucket(&self, name: &str) -> Result<(), Error> {
        let work = async |client: Self| remove(&client, client.name(), |_, _| ()).await.map(drop);
        on_io_thread(&self.bucket(name), work).await
    }
}

impl EnsureBucket {
    /// Requires this conflict rule. A new bucket gets [`ConflictRule::Siblings`] by default.
    pub fn conflict_rule(mut self, rule: ConflictRule) -> Self {
        self.wanted.conflict_rule = Some(rule);
        self
    }

    /// Requires this default consistency level. A new bucket gets [`Level::Available`] by default.
    pub fn level(mut self, level: Level) -> Self {
        self.wanted.level = Some(level);
        self
    }

    /// Sets how much the bucket may store on each node; 0 removes this quota. If an operator has set a lower one, that
    /// applies.
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.wanted.options.max_bytes = Some(bytes);
        self
    }

    /// Sets what the bucket does at its quota. [`WhenFull::Evict`] needs a quota, and lets nodes delete any of the
    /// bucket's keys, including those that it already has. A bucket with deletion protection refuses it.
    pub fn when_full(mut self, policy: WhenFull) -> Self {
        self.wanted.options.when_full = Some(policy);
        self
    }

    /// Enables the bucket's change feed, and keeps its changes for this long. Zero disables it.
    pub fn feed(mut self, retention: Duration) -> Self {
        self.wanted.options.feed_ms = Some(u64::try_from(retention.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX));
        self
    }

    /// Sets whether the bucket refuses to be emptied or dropped, and to evict. A bucket that evicts refuses it.
    pub fn deletion_protection(mut self, is_protected: bool) -> Self {
        self.wanted.options.deletion_protection = Some(is_protected);
        self
    }

    /// Sets how nodes compress the bucket's records on disk.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.wanted.options.compression = Some(compression);
        self
    }

    /// Requires a secondary [`Index`](crate::Index) on these fields of the bucket's JSON values, and waits until it is
    /// built. Dots name nested fields. Other indexes are kept.
    pub fn index(self, name: &str, fields: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.with_index(name, fields.into_iter().map(Into::into).collect(), false)
    }

    /// Like [`Self::index`], for queries within one [`Group`](crate::Group). They ask only that group's owners.
    pub fn group_index(self, name: &str, fields: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.with_index(name, fields.into_iter().map(Into::into).collect(), true)
    }

    fn with_index(mut self, name: &str, fields: Vec<String>, is_grouped: bool) -> Self {
        self.indexes.push(IndexSpec { name: name.to_owned(), fields, is_grouped });
        self
    }
}

impl IntoFuture for EnsureBucket {
    type Output = Result<Bucket, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { bucket, wanted, indexes } = self;
        let work = async move |client: Client| ensure(&client, client.name(), wanted).await;
        Box::pin(async move {
            indexes::check(bucket.name(), &indexes)?;
            on_io_thread(&bucket, work).await?;
            bucket.ensure_indexes(indexes).await.map(|()| bucket)
        })
    }
}

pub(crate) async fn list(client: &Client) -> Result<Vec<BucketInfo>, Error> {
    // This also fetches the newest layout.
    let options = list_options(client, false).await?;
    let layout = client.cached_ring();
    let info = |name: &String| {
        let BucketProperties { level, r, w, conflict_rule } = effective(&layout, name);
        let Options { max_bytes, when_full, compression, .. } = options.get(name).copied().unwrap_or_default();
        let max_bytes = (max_bytes > 0).then_some(max_bytes);
        BucketInfo { name: name.clone(), conflict_rule, level, r, w, max_bytes, when_full, compression }
    };
    let with_options = options.iter().filter(|(_, options)| !options.is_plain()).map(|(name, _)| name);
    Ok(layout.buckets.keys().chain(with_options).collect::<BTreeSet<_>>().into_iter().map(info).collect())
}

/// Runs `work` on an I/O thread, which has timers, with `bucket` as its client's default bucket. Dropping the returned
/// future cancels it.
async fn on_io_thread<T: Send + 'static>(
    bucket: &Bucket,
    work: impl AsyncFnOnce(Client) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    bucket.ready().await?;
    let (client, (mut sender, receiver)) = (Client::of(bucket), oneshot::channel());
    // If the thread has exited, the sender is dropped.
    bucket.handle().shared.queues[0].push_job(Box::new(move |_| {
        spawn_local(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = work(client) => drop(sender.send(result)),
            }
        });
    }));
    receiver.await.map_err(|_| Error::closed())?
}

/// Retries a step like an operation: while the error is retryable, until the timeout, and unless the client fails fast.
async fn retrying<T>(client: &Client, mut step: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    let until = deadline::after(timeout(client));
    loop {
        match step().await {
            Err(error)
                if error.retryable() && !client.shared().config.fail_fast && deadline::after(RETRY_PAUSE) < until =>
            {
                sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

fn timeout(client: &Client) -> Duration {
    client.defaults().timeout.min(deadline::TIMEOUT_MAX)
}

fn check_name(name: &str) -> Result<(), Error> {
    match is_bucket_name(name.as_bytes()) {
        true => Ok(()),
        false => Err(Error::invalid("bucket: a name must be 1 to 64 bytes of [A-Za-z0-9._-]; nothing was sent")),
    }
}
