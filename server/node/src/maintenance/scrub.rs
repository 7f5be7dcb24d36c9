//! The scrub, which periodically reads and verifies all records, like `nodetool verify`. Corruption of records that are
//! never read would otherwise go unnoticed (anti-entropy, in section 4.7 of the Dynamo paper, finds only replicas that
//! differ). Corrupt records are rebuilt from other owners. If records are missing, the store has taken that shard out
//! of service, and the scrub continues with the others.
//!
//! A regular scrub is spread over its whole period, in small steps; a requested one runs as fast as the throttle allows. Both
//! resume after a restart ([`store::ScrubProgress`]).

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::maintenance::Input;
use store::Store;
use tokio::time::sleep;

use super::Driver;

/// Maximum pause between two steps, so that a node with few records still verifies them within the period.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// Maximum pause between two steps of a requested scrub.
const PAUSE_URGENT_MAX: Duration = Duration::from_millis(500);

/// How often to check whether damaged records have been rebuilt.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long the store's writer threads check indexes before they pause.
const INDEX_STEP: Duration = Duration::from_millis(5);

/// The scrub's progress, for `repair status`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScrubStatus {
    /// Whether a requested scrub is running.
    pub(super) is_running: bool,
    /// Partitions that this run, or the last one, has verified.
    pub(super) done: u64,
    pub(super) total: u64,
    /// Checks that have failed in the last run or since. A requested run starts from 0.
    pub(super) failed: u64,
    /// Those of them in the run that is in progress.
    failed_in_run: u64,
}

impl ScrubStatus {
    fn note_failure(&mut self) {
        self.failed += 1;
        self.failed_in_run += 1;
    }
}

/// The speed of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Speed {
    /// Spread over this time.
    Within(Duration),
    /// As fast as the throttle allows.
    Full,
}

/// Scrubs regularly and on request, forever.
pub(super) async fn keep(driver: Rc<Driver>) {
    let hours = u64::from(driver.node.config.background.scrub_every_hours);
    let period = (hours > 0).then(|| Duration::from_secs(3_600 * hours));
    driver.node.membership.clock.settled().await;
    with_store(&driver, |store| store.scrub_progress().start()).await;
    let (mut is_wanted, mut forgotten) = (false, 0);
    loop {
        if is_wanted {
            driver.node.maintenance.show(|seen| (seen.scrub.is_running, seen.scrub.done) = (true, 0));
            with_store(&driver, |store| store.scrub_progress().request()).await;
        }
        let speed = match (driver.node.store.scrub_progress().is_requested(), period) {
            (true, _) => Speed::Full,
            (false, Some(period)) => Speed::Within(period),
            (false, None) => {
                driver.scrub_wanted.notified().await;
                is_wanted = true;
                continue;
            }
        };
        // A request during a regular run starts a fast one from the beginning, because the operator wants to know about all records.
        is_wanted = !run(&driver, speed).await;
        let now_forgotten = driver.node.maintenance.seen().status.unreadable_forgotten;
        if now_forgotten > forgotten {
            // More damaged records were found than the scheduler remembers; the others are found again when some of these are rebuilt.
            forgotten = now_forgotten;
            while driver.node.maintenance.seen().status.unreadable > 0 {
                sleep(POLL_INTERVAL).await;
            }
            is_wanted = true;
        }
    }
}

/// Finishes the current pass; `false` if another run was requested meanwhile.
async fn run(driver: &Rc<Driver>, speed: Speed) -> bool {
    let node = &driver.node;
    let (bits, partitions): (u8, Vec<u32>) = {
        let known = node.membership.ring_snapshot();
        (known.layout().partition_bits, known.owned_partitions().collect())
    };
    let total = partitions.len() as u64;
    let show = |change: &dyn Fn(&mut ScrubStatus)| node.maintenance.show(|seen| change(&mut seen.scrub));
    // A regular run takes a week, so `status` shows it only when it has ended.
    let is_shown = speed == Speed::Full;
    show(&|scrub| scrub.failed_in_run = 0);
    if is_shown {
        show(&|scrub| (scrub.is_running, scrub.done, scrub.total, scrub.failed) = (true, 0, total, 0));
    }
    let mut is_undisturbed = true;
    for partition in partitions {
        is_undisturbed &= verify(driver, partition, bits, speed).await;
        if !is_undisturbed && speed != Speed::Full {
            return false;
        }
        if is_shown {
            show(&|scrub| scrub.done += 1);
        }
    }
    if let Speed::Within(period) = speed
        && node.store.scrub_progress().cursor().is_none()
    {
        // A pass without records takes no time, so the pause is made here.
        if pause(driver, period.min(PAUSE_MAX)).await {
            return false;
        }
        if node.store.status().records() > 0 {
            with_store(driver, |store| store.scrub_progress().note_gap()).await;
        }
    }
    audit_pages(driver).await;
    if !verify_indexes(driver).await {
        return false;
    }
    verify_hints(driver).await;
    show(&|scrub| (scrub.done, scrub.total, scrub.failed) = (total, total, scrub.failed_in_run));
    with_store(driver, |store| store.scrub_progress().complete()).await;
    show(&|scrub| scrub.is_running = false);
    is_undisturbed
}

/// Checks the pages that hold no records, on a thread that may wait for the disk. The store logs what it finds.
async fn audit_pages(driver: &Rc<Driver>) {
    let node = Arc::clone(&driver.node);
    match tokio::task::spawn_blocking(move || node.store.audit_pages()).await {
        Ok(true) => {}
        Ok(false) => driver.node.maintenance.show(|seen| seen.scrub.note_failure()),
        Err(error) => tracing::error!(%error, "the store's page audit panicked"),
    }
}

/// Verifies the indexes; `false` if another run was requested meanwhile. It always runs to its end as fast as the throttle allows, because
/// an index is not pruned while it is being checked.
async fn verify_indexes(driver: &Rc<Driver>) -> bool {
    let mut is_undisturbed = true;
    driver.node.store.scrub_indexes();
    while driver.node.store.continue_index_scrub(INDEX_STEP) {
        if pause(driver, INDEX_STEP + rest(driver, Speed::Full, INDEX_STEP, 0)).await {
            is_undisturbed = false;
            driver.node.maintenance.show(|seen| (seen.scrub.is_running, seen.scrub.done) = (true, 0));
        }
    }
    is_undisturbed
}

/// Verifies the hints, on a thread that may wait for the disk. There are hints only while nodes are down. Damaged ones are set aside, and
/// their owners get the data from the other replicas when they sync.
async fn verify_hints(driver: &Rc<Driver>) {
    let node = Arc::clone(&driver.node);
    match tokio::task::spawn_blocking(move || node.store.hints().verify()).await {
        Ok(report) if report.is_sound() => {}
        Ok(report) => {
            tracing::warn!(?report, "hints are damaged or missing; anti-entropy will deliver the data to its owners");
            driver.node.maintenance.show(|seen| seen.scrub.note_failure());
        }
        Err(error) => tracing::error!(%error, "the hint scrub panicked"),
    }
}

/// Verifies the records of one partition; `false` if another run was requested meanwhile.
async fn verify(driver: &Rc<Driver>, partition: u32, bits: u8, speed: Speed) -> bool {
    let node = &driver.node;
    let mut is_undisturbed = true;
    loop {
        let began = Instant::now();
        let step = match with_store(driver, move |store| store.continue_scrub(partition, bits)).await {
            Ok(step) => step,
            Err(error) => {
                tracing::warn!(partition, %error, "the scrub could not read a partition completely");
                node.maintenance.show(|seen| seen.scrub.note_failure());
                driver.tell(missing(driver, partition, bits));
                return is_undisturbed;
            }
        };
        let took = began.elapsed();
        if !step.unreadable.is_empty() {
            tracing::warn!(
                partition,
                records = step.unreadable.len(),
                "damaged records found; rebuilding them from other replicas"
            );
        }
        let mut inputs: Vec<Input> =
            step.unreadable.iter().map(|store_key| Input::Corrupt { store_key: *store_key }).collect();
        if step.is_missing {
            tracing::warn!(
                partition,
                "records are missing, so this shard is now read-only; restart the node, and replace it if the shard \
                 is still damaged"
            );
            inputs.extend(missing(driver, partition, bits));
        }
        driver.tell(inputs);
        is_undisturbed &= !pause(driver, rest(driver, speed, took, step.records())).await;
        if !is_undisturbed && speed != Speed::Full {
            return false;
        }
        if step.next.is_none() {
            return is_undisturbed;
        }
    }
}

/// Reports missing records in a partition, or in all its parts if it was split during the pass.
fn missing(driver: &Driver, partition: u32, bits: u8) -> impl Iterator<Item = Input> {
    let splits = driver.node.membership.layout().partition_bits.saturating_sub(bits);
    (partition << splits..(partition + 1) << splits).map(|partition| Input::Missing { partition })
}

/// Runs `work` on another thread, so that repairs and moves do not wait for the scrub's disk reads.
async fn with_store<T: Send + 'static>(driver: &Driver, work: impl FnOnce(&Store) -> T + Send + 'static) -> T {
    let store = Arc::clone(&driver.node.store);
    tokio::task::spawn_blocking(move || work(&store)).await.expect("a step of the scrub panicked")
}

/// The pause after a step.
fn rest(driver: &Driver, speed: Speed, took: Duration, records: u64) -> Duration {
    // At a tenth of full speed, the pause is nine times as long as the work.
    let of_share = took * (1_000 / driver.share.get().max(1)).saturating_sub(1);
    match speed {
        Speed::Full => of_share.min(PAUSE_URGENT_MAX),
        // Counting all records visits every partition, which is too much to do for each empty one.
        Speed::Within(_) if records == 0 => of_share.min(PAUSE_MAX),
        Speed::Within(period) => {
            let all = driver.node.store.status().records().max(records).max(1);
            let even = period.mul_f64(records as f64 / all as f64);
            even.saturating_sub(took).max(of_share).min(PAUSE_MAX)
        }
    }
}

/// Pauses; `true` if a scrub was requested meanwhile, which ends the pause.
async fn pause(driver: &Driver, duration: Duration) -> bool {
    tokio::select! {
        biased;
        () = driver.scrub_wanted.notified() => true,
        // Even a sleep of no time waits for the timer's next millisecond.
        () = std::future::ready(()), if duration.is_zero() => false,
        () = sleep(duration) => false,
    }
}
