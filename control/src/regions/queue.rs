//! The queue of records that wait to be sent to one region. It is in memory and bounded, sends the oldest first, and
//! merges writes to the same key.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    operation::Address,
    record::{self, Record, RecordError},
    tick::Tick,
};

use super::message::Budget;

/// The memory overhead of an entry, in addition to its record.
pub(super) const ENTRY_BYTES: usize = 256;

/// The maximum number of bytes in flight: 50 MB/s per node at a round trip of 80 ms.
const WINDOW_BYTES: usize = 4 << 20;

/// The maximum number of batches in flight: enough for a round trip of 640 ms at the rate at which they are sent.
const WINDOW_BATCHES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Queue {
    bytes_max: usize,
    /// The total size of the waiting entries and those in flight.
    bytes: usize,
    /// Entries that wait to be sent, by serial number.
    waiting: BTreeMap<u64, Entry>,
    serials: BTreeMap<StoreKey, u64>,
    /// Batches, by the serial number of their first entry.
    in_flight: BTreeMap<u64, Vec<Entry>>,
    in_flight_bytes: usize,
    next_serial: u64,
    /// Entries below this serial number must not be sent again.
    discarded_below: u64,
}

/// A queued record. A merged entry keeps the serial number and the time of its oldest write.
#[derive(Debug)]
pub(super) struct Entry {
    serial: u64,
    since: Tick,
    pub(super) store_key: StoreKey,
    pub(super) record: Bytes,
}

impl Queue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Returns whether the record was queued.
    pub(super) fn push(&mut self, store_key: StoreKey, record: Bytes, now: Tick) -> bool {
        self.next_serial += 1;
        self.insert(Entry { serial: self.next_serial - 1, since: now, store_key, record })
    }

    /// Queues an entry, which may be one of a failed batch. Returns whether it did.
    pub(super) fn insert(&mut self, mut entry: Entry) -> bool {
        if entry.serial < self.discarded_below {
            return false;
        }
        if let Some(queued) = self.serials.remove(&entry.store_key).and_then(|serial| self.waiting.remove(&serial)) {
            self.bytes -= queued.bytes();
            let Ok(record) = merge_records(&queued.record, &entry.record) else { return false };
            entry = Entry { record, ..if queued.serial < entry.serial { queued } else { entry } };
        }
        if !self.has_room(entry.record.len()) {
            return false;
        }
        self.bytes += entry.bytes();
        self.serials.insert(entry.store_key, entry.serial);
        self.waiting.insert(entry.serial, entry);
        true
    }

    pub(super) fn has_room(&self, record_bytes: usize) -> bool {
        self.bytes + ENTRY_BYTES + record_bytes <= self.bytes_max
    }

    pub(super) fn can_send(&self) -> bool {
        !self.waiting.is_empty() && self.in_flight_bytes < WINDOW_BYTES && self.in_flight.len() < WINDOW_BATCHES
    }

    /// Starts the next batch. Returns its id and entries.
    pub(super) fn start_batch(&mut self) -> Option<(u64, &[Entry])> {
        let id = *self.waiting.keys().next().filter(|_| self.can_send())?;
        let (batch, mut budget) = (self.in_flight.entry(id).or_default(), Budget::default());
        while let Some(first) = self.waiting.first_entry().filter(|first| budget.take(first.get().bytes())) {
            let entry = first.remove();
            self.serials.remove(&entry.store_key);
            self.in_flight_bytes += entry.bytes();
            batch.push(entry);
        }
        Some((id, batch))
    }

    pub(super) fn end_batch(&mut self, id: u64) -> Vec<Entry> {
        let batch = self.in_flight.remove(&id).unwrap_or_default();
        let bytes: usize = batch.iter().map(Entry::bytes).sum();
        self.bytes -= bytes;
        self.in_flight_bytes -= bytes;
        batch
    }

    pub(super) fn next_serial(&self) -> u64 {
        self.next_serial
    }

    pub(super) fn has_waiting_below(&self, serial: u64) -> bool {
        self.waiting.keys().next().is_some_and(|first| *first < serial)
    }

    /// Discards all entries below a serial number. Returns the keys of those that were waiting.
    pub(super) fn discard_below(&mut self, serial: u64) -> Vec<StoreKey> {
        self.discarded_below = self.discarded_below.max(serial);
        let mut keys = Vec::new();
        while let Some(first) = self.waiting.first_entry().filter(|first| *first.key() < serial) {
            let entry = first.remove();
            self.serials.remove(&entry.store_key);
            self.bytes -= entry.bytes();
            keys.push(entry.store_key);
        }
        keys
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn records(&self) -> usize {
        self.waiting.len() + self.in_flight.values().map(Vec::len).sum::<usize>()
    }

    /// When the oldest unconfirmed record was queued.
    pub(super) fn oldest(&self) -> Option<Tick> {
        let sent = self.in_flight.values().flatten().next();
        self.waiting.values().next().into_iter().chain(sent).map(|entry| entry.since).min()
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.record.len()
    }
}

/// Merges two records of one key.
pub(super) fn merge_records(one: &Bytes, other: &Bytes) -> Result<Bytes, RecordError> {
    let store_key = record::claimed_key(one).ok_or(RecordError::Malformed)?;
    let Record { bucket, key, mut object, .. } = record::decode(&store_key, one)?;
    let address = Address { store_key, bucket, key };
    object.merge(&record::decode_of(&address, other)?);
    Ok(record::encode(&address, &object).into())
}
