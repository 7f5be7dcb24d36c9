//! Strong keys that hold numbers: each write takes effect once if it was acknowledged, never if it was refused, and at most once
//! otherwise; in an order that agrees with the clocks of the versions and with real time.
//!
//! Every put starts an *epoch* of its own, as a multiple of [`EPOCH`], and an increment adds 1. So a number says which put it
//! comes from and how many increments followed. Epoch 0 is what follows no value.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub const EPOCH: i64 = 1_000_000;

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    Read,
    Put {
        epoch: i64,
        if_absent: bool,
        expires: bool,
    },
    Delete,
    /// With its sum, if the client has computed it from a read.
    Increment(Option<i64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Unknown,
    Denied,
    Acknowledged { at: usize },
}

#[derive(Clone, Copy, Debug)]
struct Call {
    intent: Intent,
    began: usize,
    /// The highest clock that an operation had returned by then.
    clock_before: u64,
    status: Status,
}

#[derive(Debug, Default)]
struct Epoch {
    /// When each of its numbers was first returned.
    seen: BTreeMap<i64, usize>,
    /// The sums of acknowledged increments.
    sums: BTreeSet<i64>,
}

/// The history of one key. Times count its events.
#[derive(Debug, Default)]
pub struct Numbers {
    now: usize,
    calls: Vec<Call>,
    epochs: BTreeMap<i64, Epoch>,
    /// By clock; `None` for a tombstone.
    versions: BTreeMap<u64, Option<i64>>,
}

type Broken = Result<(), String>;

impl Numbers {
    /// An epoch that no put has had.
    pub fn next_epoch(&self) -> i64 {
        self.calls.len() as i64 + 1
    }

    /// Returns the number of the call.
    pub fn begin(&mut self, intent: Intent) -> usize {
        self.now += 1;
        let clock_before = self.versions.last_key_value().map_or(0, |(clock, _)| *clock);
        self.calls.push(Call { intent, began: self.now, clock_before, status: Status::Unknown });
        self.calls.len() - 1
    }

    /// The number in the version with this clock, if a call has returned it.
    pub fn at_clock(&self, clock: u64) -> Option<i64> {
        *self.versions.get(&clock)?
    }

    /// A call has failed, and its client was told that nothing was written.
    pub fn deny(&mut self, call: usize) {
        self.calls[call].status = Status::Denied;
    }

    /// Any write so far may have been lost, so no result binds later calls.
    pub fn forget_results(&mut self) {
        self.calls
            .iter_mut()
            .filter(|call| call.status != Status::Denied)
            .for_each(|call| call.status = Status::Unknown);
        self.epochs.clear();
        self.versions.clear();
    }

    /// A call has succeeded with the number that it read or computed, and with a clock unless that is 0.
    pub fn succeed(&mut self, number: usize, returned: Option<i64>, clock: u64) -> Broken {
        self.now += 1;
        let call = self.calls[number];
        let value = match call.intent {
            Intent::Read | Intent::Increment(None) => returned,
            Intent::Increment(sum) => sum,
            Intent::Put { epoch, .. } => Some(epoch * EPOCH),
            Intent::Delete => None,
        };
        match call.intent {
            Intent::Read => self.check_current(&call, value)?,
            Intent::Increment(_) => self.check_current(&call, value.map(|sum| sum - 1))?,
            Intent::Put { if_absent: true, .. } => self.check_current(&call, None)?,
            Intent::Put { .. } | Intent::Delete => {}
        }
        self.calls[number].status = Status::Acknowledged { at: self.now };
        if let Some(value) = value.filter(|value| *value >= EPOCH) {
            let epoch = self.epochs.entry(value / EPOCH).or_default();
            epoch.seen.entry(value).or_insert(self.now);
            if matches!(call.intent, Intent::Increment(_)) && !epoch.sums.insert(value) {
                return Err(format!("two increments returned {value}"));
            }
        }
        if clock == 0 {
            return Ok(());
        }
        if clock < call.clock_before + u64::from(call.intent != Intent::Read) {
            return Err(format!("{:?} returned the clock {clock} after {}", call.intent, call.clock_before));
        }
        match self.versions.insert(clock, value) {
            Some(other) if other != value => Err(format!("{value:?} and {other:?} have the same clock")),
            _ => Ok(()),
        }
    }

    /// Whether the key can have had this value at some moment after a call began.
    fn check_current(&self, call: &Call, value: Option<i64>) -> Broken {
        let Some(value) = value.filter(|value| *value >= EPOCH) else { return self.check_erased(call) };
        let Some(epoch) = self.epochs.get(&(value / EPOCH)) else { return Ok(()) };
        if let Some((later, _)) = epoch.seen.range(value + 1..).find(|(_, at)| **at < call.began) {
            return Err(format!("{:?} found {value} after {later} had been returned", call.intent));
        }
        let first_seen = epoch.seen.values().min().copied().unwrap_or(usize::MAX);
        let has_replaced = |other: &&Call| {
            matches!(other.intent, Intent::Put { .. } | Intent::Delete)
                && other.began > first_seen
                && matches!(other.status, Status::Acknowledged { at } if at < call.began)
        };
        match self.calls.iter().find(has_replaced) {
            Some(other) => Err(format!("{:?} found {value} after {:?} was acknowledged", call.intent, other.intent)),
            None => Ok(()),
        }
    }

    /// Whether a delete or an expiry can have followed every put that had been seen when a call began.
    fn check_erased(&self, call: &Call) -> Broken {
        let seen = self.epochs.iter().rev().find(|(_, epoch)| epoch.seen.values().any(|at| *at < call.began));
        let Some(put) = seen.and_then(|(epoch, _)| self.put_of(*epoch)) else { return Ok(()) };
        let may_erase = |other: &Call| {
            matches!(other.intent, Intent::Delete | Intent::Put { expires: true, .. })
                && match other.status {
                    Status::Unknown => true,
                    Status::Denied => false,
                    Status::Acknowledged { at } => at > put.began,
                }
        };
        match self.calls.iter().any(may_erase) {
            true => Ok(()),
            false => Err(format!("{:?} found no value, although nothing erased {:?}", call.intent, put.intent)),
        }
    }

    fn put_of(&self, epoch: i64) -> Option<&Call> {
        self.calls.get(usize::try_from(epoch - 1).ok()?).filter(|call| matches!(call.intent, Intent::Put { .. }))
    }

    /// After the last read.
    pub fn judge_end(&self) -> Broken {
        let (mut ended, mut last) = (BTreeSet::new(), 0);
        for value in self.versions.values().map(|value| value.unwrap_or(0)) {
            if value >= EPOCH && (ended.contains(&(value / EPOCH)) || value / EPOCH == last / EPOCH && value <= last) {
                return Err(format!("{value} came back after {last}: its put was applied twice"));
            }
            ended.extend((value / EPOCH != last / EPOCH).then_some(last / EPOCH));
            last = value;
        }
        let mut unexplained = 0;
        for (number, epoch) in &self.epochs {
            if self.put_of(*number).is_none_or(|put| put.status == Status::Denied) {
                return Err(format!("{} was read, and its client was told that it was not written", number * EPOCH));
            }
            let highest = epoch.seen.last_key_value().map_or(0, |(value, _)| value % EPOCH);
            unexplained += highest as usize - epoch.sums.len();
        }
        let is_unknown = |call: &&Call| matches!(call.intent, Intent::Increment(_)) && call.status == Status::Unknown;
        match self.calls.iter().filter(is_unknown).count() {
            unknown if unknown < unexplained => {
                Err(format!("{unexplained} increments were counted and not acknowledged, but {unknown} were in doubt"))
            }
            _ => Ok(()),
        }
    }
}

/// A value that expires is padded, because short ones are not stripped.
pub fn encode(number: i64, ttl_ms: u64) -> Bytes {
    if ttl_ms > 0 { format!("{number:<40}") } else { number.to_string() }.into()
}

pub fn parse(value: &[u8]) -> Option<i64> {
    str::from_utf8(value).ok()?.trim_end().parse().ok()
}
