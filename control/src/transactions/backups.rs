//! Reads and changes the [list of running backups](dynamo::transaction::backups), for coordinators and for backups.

use dynamo::{
    bug::{self, Bug},
    hlc,
    operation::{Address, Answer, Consistency, ErrorCode, Failure, Step},
    tick::Tick,
    transaction::backups::{BackupList, COPIES, Exclusions, LEASE_MS, ListChange},
};
use futures_util::future::join_all;

use super::{
    Host,
    steps::{ask, background_deadline, for_client},
};

/// How long a backup waits for the leases of coordinators. The margin is for clocks that run at different rates.
const LEASES_END_MS: u64 = LEASE_MS + LEASE_MS / 4;

/// A list that a coordinator has read, and both of its clocks before it asked. Either may be wrong: the monotonic one
/// stands still while a machine is suspended, and the other can be set back.
pub(super) struct Lease {
    asked: Tick,
    asked_ms: u64,
    exclusions: Exclusions,
}

/// Adds a backup to the list, and waits until every transaction is either prepared or excluded from it. Returns its ID.
/// The backup must then read strong keys by [`super::read`], unless they have neither intents nor saved values.
pub async fn begin(host: &impl Host) -> Result<u64, Failure> {
    let lists = change_all(host, ListChange::Read).await?;
    let latest = lists.iter().map(|list| list.latest).fold(hlc::clock_of(host.wall_ms()), u64::max);
    let id = latest + 1 + host.random() % hlc::clock_of(1);
    let begun =
        if lists.iter().any(BackupList::is_full) { Ok(lists) } else { change_all(host, ListChange::Begin(id)).await };
    let message = "two other backups are running, or have stopped less than a minute ago; nothing was done";
    match begun {
        Ok(lists) if lists.iter().all(|list| list.is_running(id)) => {
            if lists.iter().any(|list| list.is_used) && !bug::is_on(Bug::TxnBackupSkipsLease) {
                host.sleep(LEASES_END_MS).await;
            }
            Ok(id)
        }
        refused => {
            end(host, id).await;
            Err(refused.err().unwrap_or_else(|| Failure::new(ErrorCode::Unavailable, message)))
        }
    }
}

/// Keeps a backup in the list. Returns whether it has been there ever since it began, without which it may have parts of
/// transactions. So a backup must also renew itself after its last read.
pub async fn renew(host: &impl Host, id: u64) -> Result<bool, Failure> {
    Ok(change_all(host, ListChange::Renew(id)).await?.iter().all(|list| list.is_running(id)))
}

/// A copy that this does not reach drops the backup a minute later.
pub async fn end(host: &impl Host, id: u64) {
    drop(change_all(host, ListChange::End(id)).await);
}

/// Whether any transaction may have committed.
pub async fn is_used(host: &impl Host) -> Result<bool, Failure> {
    Ok(change_all(host, ListChange::Read).await?.iter().any(|list| list.is_used))
}

/// The register with one of the [`COPIES`] of the list.
pub fn address(copy: u8) -> Address {
    Address::reserved(format!("backups-{copy}").as_bytes())
}

/// The backups that exclude a transaction whose intents are all set.
pub(super) async fn exclusions(host: &impl Host, deadline: Tick) -> Result<Exclusions, Failure> {
    match leased(host, LEASE_MS) {
        Some(exclusions) => Ok(exclusions),
        None => renew_lease(host, deadline).await,
    }
}

/// Reads the list in the background once half of the lease is over, so that a steady flow of commits never waits for it.
pub(super) fn renew_lease_early(host: &impl Host) {
    if leased(host, LEASE_MS / 2).is_none() && !host.shared().is_renewing_lease.replace(true) {
        let task = host.clone();
        host.spawn(async move {
            drop(renew_lease(&task, task.now().after(LEASE_MS)).await);
            task.shared().is_renewing_lease.set(false);
        });
    }
}

fn leased(host: &impl Host, age_max_ms: u64) -> Option<Exclusions> {
    let lease = host.shared().lease.borrow();
    let age_ms = |lease: &Lease| host.now().since(lease.asked).max(host.wall_ms().abs_diff(lease.asked_ms));
    lease.as_ref().filter(|lease| age_ms(lease) < age_max_ms).map(|lease| lease.exclusions.clone())
}

async fn renew_lease(host: &impl Host, deadline: Tick) -> Result<Exclusions, Failure> {
    let (asked, asked_ms) = (host.now(), host.wall_ms());
    let exclusions = change_any(host, ListChange::Use, deadline).await?.exclusions();
    host.shared().lease.replace(Some(Lease { asked, asked_ms, exclusions: exclusions.clone() }));
    Ok(exclusions)
}

/// Tries the copies in turn, from a random one on.
pub(super) async fn change_any(host: &impl Host, asked: ListChange, deadline: Tick) -> Result<BackupList, Failure> {
    let first = (host.random() % u64::from(COPIES)) as u8;
    let mut result = change(host, first, asked, deadline).await;
    for offset in 1..COPIES {
        if result.is_err() && host.now() < deadline {
            result = change(host, (first + offset) % COPIES, asked, deadline).await;
        }
    }
    result
}

async fn change_all(host: &impl Host, asked: ListChange) -> Result<Vec<BackupList>, Failure> {
    let results = join_all((0..COPIES).map(|copy| change(host, copy, asked, background_deadline(host)))).await;
    let lists: Result<_, _> = results.into_iter().collect();
    lists.map_err(|failure| for_client(failure, "the list of running backups is unavailable"))
}

async fn change(host: &impl Host, copy: u8, asked: ListChange, deadline: Tick) -> Result<BackupList, Failure> {
    match ask(host, Step::Backups(asked).on(address(copy), Consistency::default()), deadline).await? {
        Answer::Backups(list) => Ok(list),
        Answer::Done | Answer::Status(_) | Answer::Prepared { .. } => Err(Answer::unexpected()),
    }
}
