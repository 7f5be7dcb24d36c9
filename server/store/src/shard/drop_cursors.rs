//! Remembers where to resume deleting each partition that has moved to other nodes. Deleted records stay in the data
//! file until the next checkpoint, so listing from the start of the partition would skip over all of them again at
//! every step.

use std::collections::BTreeMap;

use dynamo::{ident::StoreKey, replica::RecordOutline};
use parking_lot::Mutex;

/// Maps the first key of each partition to the last key listed for deletion. The cursor is only advisory: a commit may
/// have failed since, or the partition may have moved back.
#[derive(Default)]
pub(super) struct DropCursors(Mutex<BTreeMap<StoreKey, StoreKey>>);

impl DropCursors {
    /// Returns `most` records of a partition, or fewer only if no more remain. `list` returns up to `most` records from
    /// a key on.
    pub(super) fn next_records<E>(
        &self,
        first: &StoreKey,
        most: usize,
        mut list: impl FnMut(&StoreKey) -> Result<Vec<RecordOutline>, E>,
    ) -> Result<Vec<RecordOutline>, E> {
        let cursor = self.0.lock().remove(first);
        let listed = match cursor.map(|cursor| list(&cursor)).transpose()? {
            Some(listed) if listed.len() == most => listed,
            Some(_) | None => list(first)?,
        };
        if let Some(last) = listed.last().filter(|_| listed.len() == most) {
            self.0.lock().insert(*first, last.store_key);
        }
        Ok(listed)
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, DropCursors, RecordOutline, StoreKey};

    const RECORDS: u32 = 10_000;
    const MOST: usize = 64;

    /// Deletes a partition, except in the steps that fail. Returns how many entries were scanned, deleted ones
    /// included.
    fn delete_all(fails: impl Fn(usize) -> bool) -> u32 {
        let key = |number: u32| StoreKey(std::array::from_fn(|at| number.to_be_bytes()[at % 4]));
        let mut is_live: BTreeMap<StoreKey, bool> = (0..RECORDS).map(|number| (key(number), true)).collect();
        let (cursors, mut passed) = (DropCursors::default(), 0);
        for step in 0.. {
            let list = |from: &StoreKey| {
                let live = is_live.range(from..).inspect(|_| passed += 1).filter(|(_, is_live)| **is_live);
                Ok::<_, ()>(live.take(MOST).map(|(key, _)| RecordOutline { store_key: *key, outline: None }).collect())
            };
            let listed = cursors.next_records(&key(0), MOST, list).unwrap();
            if !fails(step) {
                is_live.extend(listed.iter().map(|record| (record.store_key, false)));
                if listed.len() < MOST {
                    break;
                }
            }
        }
        assert!(!is_live.values().any(|is_live| *is_live) && cursors.0.lock().is_empty());
        passed
    }

    #[test]
    fn deleting_a_partition_passes_each_record_about_twice() {
        assert!(delete_all(|_| false) < 3 * RECORDS);
    }

    #[test]
    fn records_behind_the_cursor_are_deleted_before_the_end() {
        delete_all(|step| step % 7 == 3);
    }
}
