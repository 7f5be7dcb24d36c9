//! Counts and deletes a bucket's keys in this node's own replicas, one page at a time. That includes the keys in its
//! groups (keys stored together in sorted order, like a Cassandra partition). The caller asks enough owners of each
//! partition to cover every acknowledged write, so nodes need not exchange lists of keys.

mod prune;

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use control::listing::{self, Deletion};
use dynamo::{
    access::Role,
    command::Command,
    hlc,
    ident::{RECORDS_BUCKET, StoreKey, is_bucket_name},
    layout::bucket_of,
    operation::{Action, Address, Consistency, ErrorCode, Failure, Operation},
    reap::CLAIM_KEY,
    record::{self, Record},
};
use schema::bucket_report::{Cursor, DropKeys, DropPage, DropRequest, Usage, UsagePage, UsageRequest};
use server::{
    access::{Caller, audit},
    membership::unblocked,
    process::clock::wall_ms,
    worker::{Driver, Kind, OwnOperations, RangeRead, Target, region_handle::Message},
};
use store::Store;
use tokio::sync::Mutex;

/// The time limit for reading one page, so that the calls queued behind it do not time out.
const PAGE_TIME: Duration = Duration::from_millis(50);

/// Maximum number of buckets per page: about 200 KB of JSON.
const PAGE_BUCKETS_MAX: usize = 1_000;

/// Maximum number of deletes or reads per page. They run concurrently and share commits.
const PAGE_OPERATIONS_MAX: usize = 256;

/// How long a count waits for the transactions that are writing the keys of a page. After that, it counts those keys as
/// they were before.
const INTENTS_WAIT_MS: u32 = 1_000;

/// The counts of a page, by partition and bucket.
#[derive(Default)]
struct Tally {
    buckets: BTreeMap<(u32, String), Usage>,
    /// Reads of the keys with intents.
    waits: Vec<Operation>,
}

/// Serves the page requests of one connection.
pub(crate) struct BucketPages {
    driver: Rc<Driver>,
    /// The authenticated client; `None` if the caller is another node.
    caller: Option<Rc<Caller>>,
    operations: OwnOperations,
    /// Held while a page is processed, so that a connection occupies at most one thread and one batch. Contains the
    /// name of the bucket whose deletion was last written to the audit log.
    turn: Mutex<String>,
}

impl BucketPages {
    pub(crate) fn new(driver: &Rc<Driver>, caller: Option<Rc<Caller>>) -> Self {
        Self {
            driver: Rc::clone(driver),
            caller,
            operations: OwnOperations::for_client(driver),
            turn: Mutex::default(),
        }
    }

    /// Counts the records of a page by bucket.
    pub(crate) async fn count(&self, request: UsageRequest) -> Result<UsagePage, Failure> {
        let UsageRequest { bucket: only, cursor } = request;
        if let Some(name) = &only {
            self.check(Role::Read, name)?;
        }
        let is_restricted = only.is_none() && !self.may_read("*");
        let _turn = self.turn.lock().await;
        let (layout, now) = (self.driver.node.membership.layout(), hlc::clock_of(wall_ms()));
        let scanned = only.clone();
        let tally = move |Tally { buckets, waits }: &mut Tally, partition: u32, record: Record, stored: &Bytes| {
            let name = String::from_utf8_lossy(bucket_of(&record.bucket));
            if name == RECORDS_BUCKET || only.as_deref().is_some_and(|only| only != name) {
                return ControlFlow::Continue(());
            }
            if record.object.has_intents() {
                // Copies, so that the value is not kept in memory.
                let address = Address::new(record.bucket.to_vec().into(), record.key.to_vec().into());
                let action = Action::Get { without_values: true };
                waits.push(Operation { address, consistency: Consistency::default(), action });
            }
            let versions = record.object.present(layout.bucket(&name).conflict_rule, now);
            let sizes = versions.filter_map(|version| version.content.bytes()).map(|value| value.len() as u64);
            let usage = buckets.entry((partition, name.into_owned())).or_default();
            match sizes.reduce(|sum, size| sum + size) {
                Some(value_bytes) => {
                    usage.keys += 1;
                    usage.value_bytes += value_bytes;
                    usage.live_bytes += stored.len() as u64;
                }
                None => {
                    usage.dead_records += 1;
                    usage.dead_bytes += stored.len() as u64;
                }
            }
            let latest = record.object.versions.iter().map(|version| version.clock).max();
            usage.clock_sum += u128::from(latest.or_else(|| record::dead_since(stored)).unwrap_or(0));
            continue_if(buckets.len() < PAGE_BUCKETS_MAX && waits.len() < PAGE_OPERATIONS_MAX)
        };
        let (Tally { mut buckets, waits }, mut next) = self.read_page(scanned.clone(), &cursor, tally.clone()).await?;
        // A commit is acknowledged before its intents are resolved, and a get waits for that.
        if !waits.is_empty() {
            self.operations.attempt(waits, self.driver.deadline(INTENTS_WAIT_MS), true).await;
            (Tally { buckets, .. }, next) = self.read_page(scanned, &cursor, tally).await?;
        }
        buckets.retain(|(_, name), _| self.may_read(name));
        Ok(UsagePage { buckets: buckets.into_iter().collect(), is_restricted, next })
    }

    pub(crate) async fn delete(&self, request: DropRequest) -> Result<DropPage, Failure> {
        match request {
            DropRequest::Keys(request) => self.delete_keys(request).await,
            DropRequest::Merge { merge, cursor } => self.merge(merge, &cursor).await,
            DropRequest::Losers { prune, cursor } => self.prune(prune, &cursor).await,
            DropRequest::Flush { flush } => {
                self.check(Role::Owner, &flush)?;
                self.driver.node.regions.ask(Message::AwaitQueues).await?;
                Ok(DropPage { deleted: 0, covers_losers: true, pause_ms: 0, next: None })
            }
        }
    }

    /// Deletes the keys of a page that have a value here. Like a scan followed by deletes, it needs both rights.
    async fn delete_keys(&self, request: DropKeys) -> Result<DropPage, Failure> {
        let DropKeys { bucket, needs_all, is_each_quorum, cursor } = request;
        self.check(Role::Read, &bucket)?;
        self.check(Role::Write, &bucket)?;
        // Checked for every page, so that it also stops a deletion in progress.
        let storage = self.driver.node.access.snapshot().table.bucket_storage(&bucket);
        if storage.is_protected {
            let message = format!(
                "bucket {bucket} has deletion protection; nothing was done. Its owner can turn that off: quorate bucket \
                 set {bucket} --deletion-protection off"
            );
            return Err(Failure::new(ErrorCode::Forbidden, message));
        }
        self.driver.node.membership.check_listable(&bucket)?;
        let mut audited = self.turn.lock().await;
        self.driver.node.lifecycle.check_welcome()?;
        if let Some(caller) = self.caller.as_ref().filter(|_| *audited != bucket) {
            audit(caller, &format!("dropBucket: delete all keys of {bucket}"));
            audited.clone_from(&bucket);
        }
        let (layout, now) = (self.driver.node.membership.layout(), hlc::clock_of(wall_ms()));
        let is_each_quorum = is_each_quorum && self.driver.node.membership.regions.role().is_linked;
        let deletion = Deletion::new(&layout, &bucket, needs_all, is_each_quorum);
        let scanned = Some(bucket.clone());
        let list = move |deletes: &mut Vec<Result<Operation, Failure>>, _: u32, record: Record, _: &Bytes| {
            // Without its claim, the bucket would evict whatever the application writes next.
            if !(storage.evicts && record.key == CLAIM_KEY) {
                deletes.extend(deletion.select(&bucket, &record, now).map(Ok));
            }
            continue_if(deletes.len() < PAGE_OPERATIONS_MAX)
        };
        let (deletes, next) = self.read_page(scanned, &cursor, list).await?;
        let deletes = match self.admit(deletes) {
            Err(failure) if failure.code == ErrorCode::Overloaded => {
                return Ok(DropPage {
                    deleted: 0,
                    covers_losers: true,
                    pause_ms: failure.retry_after_ms.max(1),
                    next: Some(cursor),
                });
            }
            admitted => admitted?,
        };
        let deleted = deletion.run(deletes, |operations| self.operations.execute(operations)).await?;
        Ok(DropPage { deleted, covers_losers: true, pause_ms: 0, next })
    }

    /// Charges the deletes to the rate limits of the caller and the bucket.
    fn admit(&self, deletes: Vec<Result<Operation, Failure>>) -> Result<Vec<Operation>, Failure> {
        let mut deletes: Vec<_> = deletes.into_iter().map(|delete| delete.map(Command::from)).collect();
        if let Some(caller) = self.caller.as_ref().filter(|_| !deletes.is_empty()) {
            caller.admit(&mut deletes)?;
        }
        deletes.into_iter().map(|delete| Ok(delete?.operation)).collect()
    }

    fn check(&self, role: Role, bucket: &str) -> Result<(), Failure> {
        if !is_bucket_name(bucket.as_bytes()) {
            let message = "bucket: a name must be 1 to 64 bytes from [A-Za-z0-9._-]";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        self.caller.as_ref().map_or(Ok(()), |caller| caller.check(role, bucket))
    }

    fn may_read(&self, bucket: &str) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.may(Role::Read, bucket))
    }

    /// Folds the records of a page on another thread, perhaps only those of `bucket`. Returns the result and where the next page begins.
    async fn read_page<T: Default + Send + 'static>(
        &self,
        bucket: Option<String>,
        cursor: &Cursor,
        mut fold: impl FnMut(&mut T, u32, Record, &Bytes) -> ControlFlow<()> + Send + 'static,
    ) -> Result<(T, Option<Cursor>), Failure> {
        let (store, start, scanned) = (Arc::clone(&self.driver.node.store), cursor.clone(), bucket.clone());
        let serve = async {
            self.check_complete(cursor)?;
            let mut records = 0;
            let page = unblocked(move || {
                let counting = |folded: &mut T, partition, record, stored: &Bytes| {
                    records += 1;
                    fold(folded, partition, record, stored)
                };
                fold_page(&store, scanned.as_deref(), start, counting).map(|page| (page, records))
            });
            let page = page.await?;
            // A partition may have been handed off and removed during the read.
            self.check_complete(cursor).map(|()| page)
        };
        let read = RangeRead::new(Kind::Scan, Target::Keys { bucket: bucket.as_deref(), prefix: &[] }, Instant::now());
        let (page, _) = self.driver.read_range(&read, self.caller.as_deref(), serve, |(_, records)| *records).await?;
        Ok(page)
    }

    /// Fails unless this node owns the partitions and has received all of them.
    fn check_complete(&self, cursor: &Cursor) -> Result<(), Failure> {
        let (known, node) = (self.driver.ring_snapshot(), &self.driver.node);
        listing::check_cursor(&known, &node.config.name, cursor, |partition| {
            node.membership.is_complete(&known, partition)
        })
    }
}

/// Returns the result and where the next page begins. A damaged record fails the page, because it may belong to any
/// bucket.
fn fold_page<T: Default>(
    store: &Store,
    bucket: Option<&str>,
    mut cursor: Cursor,
    mut fold: impl FnMut(&mut T, u32, Record, &Bytes) -> ControlFlow<()>,
) -> Result<(T, Option<Cursor>), Failure> {
    let (began, mut folded) = (Instant::now(), T::default());
    // Without an index, a chunk has the records of all buckets. They are verified, and need not be decoded.
    let is_foreign = |stored: &Bytes| {
        bucket.zip(record::bucket(stored)).is_some_and(|(own, name)| bucket_of(own.as_bytes()) != bucket_of(name))
    };
    while let Some(&partition) = cursor.partitions.first() {
        if began.elapsed() >= PAGE_TIME {
            return Ok((folded, Some(cursor)));
        }
        let damaged = || Failure::new(ErrorCode::Corrupt, format!("partition {partition} has damaged records"));
        let chunk = store.snapshot().scan_bucket(bucket, (partition, cursor.bits), cursor.after.map(StoreKey));
        let chunk = chunk.map_err(|error| Failure::new(ErrorCode::Corrupt, error.to_string()))?;
        if !chunk.unreadable.is_empty() {
            return Err(damaged());
        }
        for (key, stored) in chunk.records.iter().filter(|(_, stored)| !is_foreign(stored)) {
            let record = record::decode(key, stored).map_err(|_| damaged())?;
            if fold(&mut folded, partition, record, stored).is_break() {
                return Ok((folded, Some(Cursor { after: Some(key.0), ..cursor })));
            }
        }
        cursor.after = chunk.next.map(|next| next.0);
        if cursor.after.is_none() {
            cursor.partitions.remove(0);
        }
    }
    Ok((folded, None))
}

fn continue_if(has_room: bool) -> ControlFlow<()> {
    if has_room { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}
