//! A node's disk usage and capacity, encoded as counters in its status reply.

use schema::convert::Counter;
use serde::Serialize;

/// The name and help of each field's counter.
const COUNTERS: [(&str, &str); 6] = [
    ("store_used_bytes", "bytes in use in the store"),
    ("store_capacity_bytes", "max_bytes, or the disk space not taken by other files"),
    ("store_used_percent", "how full the fullest shard is"),
    ("disk_free_bytes", "free space on the data directory's file system"),
    ("store_low_on_space", "1 if the store or its disk is nearly full, or full"),
    ("store_full", "1 if the store or its disk is full"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Capacity {
    pub used_bytes: u64,
    pub capacity_bytes: u64,
    pub used_percent: u64,
    pub disk_free_bytes: u64,
    pub low: bool,
    pub full: bool,
}

impl Capacity {
    /// Decodes the status counters. Returns `None` if one is missing.
    pub fn from_counters(counters: &[Counter]) -> Option<Self> {
        let [used, capacity, percent, free, low, full] =
            COUNTERS.map(|(name, _)| counters.iter().find(|counter| counter.name == name).map(|counter| counter.value));
        Some(Self {
            used_bytes: used?,
            capacity_bytes: capacity?,
            used_percent: percent?,
            disk_free_bytes: free?,
            low: low? != 0,
            full: full? != 0,
        })
    }

    pub fn counters(self) -> impl Iterator<Item = Counter> {
        let Self { used_bytes, capacity_bytes, used_percent, disk_free_bytes, low, full } = self;
        let values = [used_bytes, capacity_bytes, used_percent, disk_free_bytes, low.into(), full.into()];
        COUNTERS.into_iter().zip(values).map(|((name, help), value)| Counter {
            name: name.into(),
            value,
            help: help.into(),
        })
    }
}
