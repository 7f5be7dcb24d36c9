//! Token-bucket rate limits on the operations and bytes per second of each user and each bucket on this node.

use std::{collections::HashMap, time::Instant};

use bytes::Bytes;
use dynamo::{
    access::{AccessTable, Limits},
    command::Command,
    operation::{Address, ErrorCode, Failure, Operation},
};
use parking_lot::Mutex;
use schema::convert::operation_bytes;

/// Bytes that were read are charged afterward, and delay later calls by at most this many seconds.
const DEBT_SECONDS_MAX: f64 = 10.0;

#[derive(Default)]
pub(super) struct Rates(Mutex<HashMap<Subject, Balance>>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Subject {
    User(String),
    Bucket(String),
}

/// The remaining tokens, which refill over time up to one second's allowance. A call may overdraw them, so that a batch
/// can be larger than the limit; later calls wait until the debt is repaid.
#[derive(Clone, Copy, Debug)]
struct Balance {
    at: Instant,
    operations: f64,
    bytes: f64,
}

impl Rates {
    /// Charges a call against the rate limits. Rejects the whole call if its user is over a limit, and individual
    /// operations if their bucket is.
    pub(super) fn take(
        &self,
        table: &AccessTable,
        user: &str,
        operations: &mut [Result<Command, Failure>],
        bytes: u64,
    ) -> Result<(), Failure> {
        let now = Instant::now();
        let limits = table.user(user).map_or_else(Limits::default, |user| user.limits);
        let count = operations.iter().map(|one| one.as_ref().map_or(1, |one| uses(one).count() as u64)).sum();
        self.charge(Subject::User(user.to_owned()), &limits, (count, bytes), now)?;
        if table.limited_buckets().next().is_none() {
            return Ok(());
        }
        let mut buckets: HashMap<Bytes, (u64, u64)> = HashMap::new();
        for (address, used) in operations.iter().flatten().flat_map(|command| uses(command)) {
            let (count, bytes) = buckets.entry(address.bucket.slice_ref(address.bucket_name())).or_default();
            (*count, *bytes) = (*count + 1, *bytes + used as u64);
        }
        for (bucket, used) in buckets {
            let name = String::from_utf8_lossy(&bucket).into_owned();
            let limits = table.bucket_limits(&name);
            if let Err(failure) = self.charge(Subject::Bucket(name), &limits, used, now) {
                let is_refused = |one: &&mut Result<Command, Failure>| {
                    one.as_ref().is_ok_and(|one| uses(one).any(|(address, _)| address.bucket_name() == bucket))
                };
                operations.iter_mut().filter(is_refused).for_each(|one| *one = Err(failure.clone()));
            }
        }
        Ok(())
    }

    /// Charges the bytes that a call has read, by bucket. They are known only afterward, so they delay later calls.
    pub(super) fn owe(&self, table: &AccessTable, user: &str, read: &[(Bytes, u64)]) {
        let now = Instant::now();
        let owe = |subject: Subject, limits: Limits, bytes: u64| {
            if limits.bytes > 0 && bytes > 0 {
                let mut balances = self.0.lock();
                let balance = balances.entry(subject).or_insert_with(|| Balance::full(&limits, now));
                balance.grow(&limits, now);
                // Cap the debt, so that other users of the bucket do not wait indefinitely.
                let least = balance.bytes.min(-DEBT_SECONDS_MAX * limits.bytes as f64);
                balance.bytes = (balance.bytes - bytes as f64).max(least);
            }
        };
        let limits = table.user(user).map_or_else(Limits::default, |user| user.limits);
        owe(Subject::User(user.to_owned()), limits, read.iter().map(|(_, bytes)| bytes).sum());
        for (bucket, bytes) in read {
            let name = String::from_utf8_lossy(bucket).into_owned();
            let limits = table.bucket_limits(&name);
            owe(Subject::Bucket(name), limits, *bytes);
        }
    }

    /// Takes operations and bytes from what is left, or refuses if nothing is.
    fn charge(&self, subject: Subject, limits: &Limits, used: (u64, u64), now: Instant) -> Result<(), Failure> {
        if !limits.has_rates() {
            return Ok(());
        }
        let mut balances = self.0.lock();
        let balance = balances.entry(subject.clone()).or_insert_with(|| Balance::full(limits, now));
        balance.grow(limits, now);
        if let Some(wait_ms) = balance.wait_ms(limits) {
            return Err(exhausted(&subject, wait_ms));
        }
        // What has no limit has no debts when it gets one.
        balance.operations -= if limits.operations > 0 { used.0 as f64 } else { 0.0 };
        balance.bytes -= if limits.bytes > 0 { used.1 as f64 } else { 0.0 };
        Ok(())
    }
}

impl Balance {
    fn full(limits: &Limits, at: Instant) -> Self {
        Self { at, operations: f64::from(limits.operations), bytes: limits.bytes as f64 }
    }

    fn grow(&mut self, limits: &Limits, now: Instant) {
        let (seconds, full) = (now.saturating_duration_since(self.at).as_secs_f64(), Self::full(limits, now));
        self.operations = (self.operations + seconds * full.operations).min(full.operations);
        self.bytes = (self.bytes + seconds * full.bytes).min(full.bytes);
        self.at = now;
    }

    /// How long until another call may be made; `None` for now.
    fn wait_ms(&self, limits: &Limits) -> Option<u32> {
        let wait = |left: f64, rate: f64| if rate > 0.0 && left <= 0.0 { -left / rate } else { 0.0 };
        let is_exhausted = limits.operations > 0 && self.operations <= 0.0 || limits.bytes > 0 && self.bytes <= 0.0;
        let seconds = wait(self.operations, f64::from(limits.operations)).max(wait(self.bytes, limits.bytes as f64));
        is_exhausted.then_some((seconds * 1e3).ceil().max(1.0) as u32)
    }
}

/// The keys that an operation is charged for, with their bytes. Each key of a transaction counts as an operation.
fn uses(operation: &Operation) -> impl Iterator<Item = (&Address, usize)> {
    let parts = operation.action.parts();
    let own = parts.is_empty().then(|| (&operation.address, operation_bytes(operation)));
    own.into_iter().chain(parts.iter().map(|part| (&part.address, part.bytes())))
}

fn exhausted(subject: &Subject, retry_after_ms: u32) -> Failure {
    let whose = match subject {
        Subject::User(user) => format!("user {user}"),
        Subject::Bucket(bucket) => format!("bucket {bucket}"),
    };
    let message = format!(
        "{whose} has exceeded its rate limit on this node; nothing was done. Try again after the suggested delay"
    );
    Failure { retryable: true, retry_after_ms, ..Failure::new(ErrorCode::Overloaded, message) }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use bytes::Bytes;
    use dynamo::{
        access::{AccessTable, Limits},
        ident::NodeId,
    };

    use super::{Rates, Subject};

    #[test]
    fn a_second_allows_as_much_as_the_limits_and_a_large_batch_is_paid_later() {
        let (rates, limits, start) =
            (Rates::default(), Limits { operations: 100, bytes: 0, stored_bytes: 0 }, Instant::now());
        let charge = |operations, ms| {
            let (ann, now) = (Subject::User("ann".to_owned()), start + Duration::from_millis(ms));
            rates.charge(ann, &limits, (operations, 1 << 40), now).map_err(|failure| failure.retry_after_ms)
        };
        assert_eq!(charge(99, 0), Ok(()));
        assert_eq!(charge(201, 0), Ok(()), "one is left");
        assert_eq!(charge(1, 0), Err(2_000));
        assert_eq!(charge(1, 1_990), Err(10));
        assert_eq!(charge(1, 2_020), Ok(()));
        // What is not used is not saved up.
        assert_eq!(charge(100, 60_000), Ok(()));
        assert_eq!(charge(1, 60_000), Err(1));
    }

    #[test]
    fn what_was_read_is_paid_by_the_next_calls() {
        let (rates, mut table) = (Rates::default(), AccessTable::default());
        let limits = Limits { operations: 0, bytes: 1_000, stored_bytes: 0 };
        table.limit_bucket("logs".to_owned(), limits, 1, NodeId(1)).unwrap();
        let logs = Bytes::from_static(b"logs");
        let charge = || rates.charge(Subject::Bucket("logs".to_owned()), &limits, (1, 1), Instant::now());
        assert!(charge().is_ok());
        rates.owe(&table, "ann", &[(logs.clone(), 3_000), (Bytes::from_static(b"other"), 3_000)]);
        let wait_ms = charge().unwrap_err().retry_after_ms;
        assert!((1_900..=2_001).contains(&wait_ms), "{wait_ms}");
        rates.owe(&table, "ann", &[(logs, 1 << 40)]);
        let wait_ms = charge().unwrap_err().retry_after_ms;
        assert!((9_000..=10_000).contains(&wait_ms), "{wait_ms}");
    }

    #[test]
    fn nobody_else_pays() {
        let (rates, now) = (Rates::default(), Instant::now());
        let limits = Limits { operations: 0, bytes: 10, stored_bytes: 0 };
        let charge = |name: &str| rates.charge(Subject::Bucket(name.to_owned()), &limits, (1_000, 10), now);
        assert!(charge("a").is_ok() && charge("b").is_ok() && charge("a").is_err());
    }

    #[test]
    fn a_new_limit_does_not_count_what_was_used_before() {
        let (rates, start, bucket) = (Rates::default(), Instant::now(), || Subject::Bucket("logs".to_owned()));
        for second in 0..10 {
            let limits = Limits { operations: 0, bytes: 1 << 20, stored_bytes: 0 };
            assert!(rates.charge(bucket(), &limits, (1 << 40, 1), start + Duration::from_secs(second)).is_ok());
        }
        let limits = Limits { operations: 100, bytes: 1 << 20, stored_bytes: 0 };
        assert!(rates.charge(bucket(), &limits, (1, 1), start + Duration::from_secs(11)).is_ok());
    }
}
