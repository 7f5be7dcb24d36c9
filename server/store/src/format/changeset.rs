//! A changeset: puts and deletes for the tables of one LMDB environment, sorted by key. It holds the changes of one
//! group commit, or the accumulated changes of many. [`super::changeset_codec`] encodes it as a journal record.

use std::ops::Bound;

use bytes::Bytes;
use dynamo::cpu_cache;

use super::{
    key::{Key, NewValue},
    sorted_entries::Entries,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Changeset {
    /// The changes of each table, sorted by table name.
    pub(super) tables: Vec<(&'static str, Entries)>,
    pub(super) bytes: usize,
}

impl Changeset {
    pub(crate) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// The number of changed entries.
    pub(crate) fn len(&self) -> usize {
        self.tables.iter().map(|(_, entries)| entries.len()).sum()
    }

    /// The total length of the changed keys and values.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an entry's new value or deletion; `None` if it is unchanged.
    pub(crate) fn get(&self, table: &str, key: &[u8]) -> Option<&NewValue> {
        self.find(table)?.get(key)
    }

    pub(crate) fn put(&mut self, table: &'static str, key: Key, changed: NewValue) {
        self.put_all(table, [(key, changed)]);
    }

    /// The changes of one table, in any order.
    pub(crate) fn table(&self, table: &str) -> impl Iterator<Item = (&Key, &NewValue)> {
        self.find(table).into_iter().flat_map(Entries::iter)
    }

    /// The changes of one table from a bound on, or in reverse those that it leaves out.
    pub(crate) fn walk(
        &self,
        table: &str,
        from: Bound<&[u8]>,
        is_forward: bool,
    ) -> impl Iterator<Item = (Key, NewValue)> + use<'_> {
        let entries = self.find(table).map(|entries| entries.walk(from, is_forward));
        entries.into_iter().flatten().map(|(key, changed)| (key.clone(), changed.clone()))
    }

    /// Prefetches the entries of these keys, with their values.
    pub(crate) fn prefetch<'k>(&self, table: &str, keys: impl Iterator<Item = &'k [u8]>) {
        let Some(entries) = self.find(table) else { return };
        entries.prefetch(keys).for_each(cpu_cache::prefetch_shared);
    }

    /// Prefetches the values of a later changeset, and the entries that it replaces.
    pub(crate) fn prefetch_for(&self, later: &Self) {
        for (table, changed) in &later.tables {
            changed.iter().filter_map(|(_, value)| value.as_ref()).for_each(cpu_cache::prefetch_shared);
            if let Some(entries) = self.find(table) {
                entries.prefetch(changed.iter().map(|(key, _)| &key[..])).for_each(cpu_cache::prefetch_count);
            }
        }
    }

    /// Applies a later changeset on top of this one.
    pub(crate) fn extend(&mut self, later: Self) {
        for (table, entries) in later.tables {
            self.put_all(table, entries.into_entries());
        }
    }

    /// The changes of all tables, one table after the other, in the order of their keys.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&'static str, &Key, &NewValue)> {
        self.tables
            .iter()
            .flat_map(|(table, entries)| entries.sorted().map(move |(key, changed)| (*table, key, changed)))
    }

    pub(super) fn find(&self, table: &str) -> Option<&Entries> {
        self.tables.iter().find(|(name, _)| *name == table).map(|(_, entries)| entries)
    }

    fn put_all(&mut self, table: &'static str, entries: impl IntoIterator<Item = (Key, NewValue)>) {
        let at = self.tables.iter().position(|(name, _)| *name == table).unwrap_or_else(|| {
            let at = self.tables.partition_point(|(name, _)| *name < table);
            self.tables.insert(at, (table, Entries::default()));
            at
        });
        for (key, changed) in entries {
            let key_bytes = key.len();
            let bytes = |changed: &NewValue| key_bytes + changed.as_ref().map_or(0, Bytes::len);
            self.bytes += bytes(&changed);
            self.bytes -= self.tables[at].1.insert(key, changed).as_ref().map_or(0, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use bytes::Bytes;
    use proptest::{
        collection::vec,
        prelude::{any, proptest},
    };

    use super::Changeset;
    use crate::format::key::Key;

    const TABLES: [&str; 2] = ["one", "two"];

    fn filled() -> Changeset {
        let mut changes = Changeset::default();
        for number in 0..50_u8 {
            let value = (number % 3 != 0).then(|| vec![number; usize::from(number) * 9].into());
            changes.put(TABLES[usize::from(number % 2)], [number, 1][..].into(), value);
        }
        changes
    }

    fn replayed(before: &Changeset, record: &[u8], known: &[&'static str]) -> Option<Changeset> {
        let mut changes = before.clone();
        changes.replay(record, known, |_, _| None).map(|()| changes)
    }

    #[test]
    fn changes_survive_their_encoding_and_nothing_cut_is_read() {
        let (changes, none) = (filled(), Changeset::default());
        let record = changes.encode(&none);
        assert_eq!(replayed(&none, &record, &TABLES), Some(changes));
        assert_eq!(replayed(&none, &record, &TABLES[..1]), None, "a table that does not exist");
        // The record of the first table alone is one, too: the journal's checksums distinguish it from a whole one.
        let read = (0..record.len()).filter(|length| replayed(&none, &record[..*length], &TABLES).is_some());
        assert_eq!(read.count(), 2, "nothing at all, and the first table");
    }

    proptest! {
        #[test]
        fn what_a_value_keeps_of_the_one_before_is_not_written_again(
            kept in vec(any::<u8>(), 400..2_000), head in vec(any::<u8>(), 0..80), added in 0..4_usize,
            tails in [vec(any::<u8>(), 0..200), vec(any::<u8>(), 0..200)],
        ) {
            let of = |parts: &[&[u8]]| {
                let mut changes = Changeset::default();
                changes.put("one", [1][..].into(), Some(parts.concat().into()));
                changes
            };
            let before = of(&[&head, &kept, &tails[0]]);
            let after = of(&[&vec![7; head.len() + 16 * added], &kept, &tails[1]]);
            let record = after.encode(&before);
            assert!(record.len() + kept.len() < after.bytes() + 64);
            assert_eq!(replayed(&before, &record, &TABLES), Some(after));
            assert_eq!(replayed(&Changeset::default(), &record, &TABLES), None, "without the value before");
        }

        #[test]
        fn keys_are_ordered_as_their_bytes(left in vec(0..2_u8, 0..12), right in vec(0..2_u8, 0..12)) {
            assert_eq!(Key::from(&left[..]).cmp(&Key::from(&right[..])), left.cmp(&right));
        }
    }

    #[test]
    fn later_changes_replace_earlier_ones_and_are_found_in_order() {
        let mut changes = filled();
        let mut later = Changeset::default();
        later.put("one", [2, 1][..].into(), None);
        later.put("one", [2, 2][..].into(), Some(Bytes::from_static(b"new")));
        changes.extend(later);
        assert_eq!(changes.get("one", &[2, 1]), Some(&None));
        assert_eq!(changes.get("one", &[3, 1]), None);
        let (key, value) = changes.walk("one", Bound::Excluded(&[2, 1]), true).next().unwrap();
        assert_eq!((&key[..], value.as_deref()), (&[2, 2][..], Some(&b"new"[..])));
        assert_eq!(changes.walk("one", Bound::Included(&[49]), true).next(), None);
        assert_eq!(changes.walk("three", Bound::Unbounded, true).next(), None);
    }
}
