//! Every owner's search for what transactions have left behind: attempts whose coordinators have died, and values that
//! were saved for backups that have ended.

use dynamo::{
    hlc,
    ident::StoreKey,
    operation::{Address, Consistency, RecordStep, Step},
    reap::{Filter, Horizon, Purpose, Scope},
    record::{self, Record},
    transaction::{AttemptId, KEPT_WITH_KEY_MS, RecordKey, State, Status, backups::ListChange},
};
use futures_util::future::join_all;

use super::{
    Event, Host, backups,
    resolution::{self, Attempt},
    steps::{ask, ask_record, background_deadline, on_record},
};

/// The mean time between two searches for attempts, and the age from which one counts as left behind. A watch sees the
/// writes of a dead coordinator about twice this much later.
const INTERVAL_MS: u64 = 1_000;

/// Saved values only take space, so they are searched for in one of this many rounds.
const ROUNDS_PER_RELEASE: u64 = 10;

/// The pause is at least this many times as long as the store took, which reads all records while it lacks its index.
const PAUSE_PER_SEARCH: u64 = 20;

const KEYS_IN_FLIGHT: usize = 32;

/// Never returns.
pub async fn sweep(host: &impl Host) {
    let (mut round, mut searched_ms) = (0_u64, 0);
    loop {
        round += 1;
        // At random, so that one owner usually does the work alone.
        host.sleep((INTERVAL_MS / 2 + host.random() % INTERVAL_MS).max(PAUSE_PER_SEARCH * searched_ms)).await;
        searched_ms = 0;
        if !host.decides() || !host.layout().has_strong_bucket() && !round.is_multiple_of(ROUNDS_PER_RELEASE.pow(3)) {
            continue;
        }
        searched_ms += search(host, Purpose::Finish, async |keys| {
            drop(join_all(keys.iter().map(|key| recover(host, *key))).await)
        })
        .await;
        if round.is_multiple_of(ROUNDS_PER_RELEASE) {
            searched_ms += search(host, Purpose::Release, async |keys| release(host, keys).await).await;
        }
    }
}

/// Returns how long the store took.
async fn search(host: &impl Host, purpose: Purpose, visit: impl AsyncFn(&[StoreKey])) -> u64 {
    let filter = Filter::new(Scope::All, Horizon { expired: 0, written: 0 }, purpose);
    let (mut after, mut searched_ms) = (None, 0);
    loop {
        let began = host.now();
        let Ok((mut keys, next)) = host.select(&filter, after).await else { return searched_ms };
        searched_ms += host.now().since(began);
        // No round updates a former owner's copy, so it would look unfinished forever.
        let (layout, me) = (host.layout(), host.me());
        keys.retain(|key| layout.owners(layout.partition(&key.id())).any(|owner| Some(owner) == me));
        for keys in keys.chunks(KEYS_IN_FLIGHT) {
            visit(keys).await;
        }
        after = next;
        if after.is_none() {
            return searched_ms;
        }
    }
}

/// This node's copy of the record may be stale. The round that inspects it also brings that up to date.
async fn recover(host: &impl Host, store_key: StoreKey) -> Option<()> {
    let Record { key, object, .. } = stored(host, store_key)?;
    let written_ms = hlc::wall_ms_of(object.versions.first()?.clock);
    let record: RecordKey = key[..].try_into().ok().filter(|_| host.wall_ms().abs_diff(written_ms) >= INTERVAL_MS)?;
    let status = inspect(host, &record, false).await.filter(|it| it.state != State::Pending && !it.is_finished())?;
    if status.terms.is_each_quorum && matches!(status.state, State::Committed(_)) {
        // A region that is down must not hold up the sweep.
        let task = host.clone();
        host.spawn(async move {
            if inspect(&task, &record, true).await.is_some() {
                finish(&task, record, status).await;
            }
        });
    } else {
        finish(host, record, status).await;
    }
    Some(())
}

async fn inspect(host: &impl Host, record: &RecordKey, is_each_quorum: bool) -> Option<Status> {
    ask_record(host, on_record(record, RecordStep::Inspect, is_each_quorum), background_deadline(host)).await.ok()?.0
}

async fn finish(host: &impl Host, record: RecordKey, status: Status) {
    let (layout, is_old) = (host.layout(), host.wall_ms().saturating_sub(status.began_ms) > KEPT_WITH_KEY_MS);
    let addresses = status.terms.keys.into_iter().map(|(bucket, key)| Address::new(bucket, key));
    // A bucket that is not strong here was dropped, unless this node has not heard of it yet.
    let keys = addresses.filter(|address| !is_old || layout.is_strong(address.name().bucket)).collect();
    let (id, is_each_quorum) = (AttemptId { record, number: status.number }, status.terms.is_each_quorum);
    host.observe(Event::Recovered);
    resolution::finish(host.clone(), Attempt { id, keys, is_each_quorum }, status.state).await;
}

async fn release(host: &impl Host, keys: &[StoreKey]) {
    let Ok(list) = backups::change_any(host, ListChange::Read, background_deadline(host)).await else { return };
    let exclusions = list.exclusions();
    let releases = keys.iter().filter_map(|store_key| {
        let Record { bucket, key, object, .. } = stored(host, *store_key)?;
        object.pending()?.saved.iter().find(|saved| exclusions.has_ended(saved.backup))?;
        // Copied, so that the records need not stay in memory.
        let address = Address { store_key: *store_key, bucket: bucket.to_vec().into(), key: key.to_vec().into() };
        Some(ask(
            host,
            Step::Release(exclusions.clone()).on(address, Consistency::default()),
            background_deadline(host),
        ))
    });
    join_all(releases).await;
}

fn stored(host: &impl Host, store_key: StoreKey) -> Option<Record> {
    record::decode(&store_key, &host.record(store_key)?).ok()
}
