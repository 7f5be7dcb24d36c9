//! Finds the users whose storage quotas cover a bucket, and the caches that a user owns, without visiting all users or
//! buckets. It is derived from one version of the table of users.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use dynamo::access::{AccessTable, User};

#[derive(Default)]
pub(super) struct QuotaIndex {
    /// The users with a storage quota, by the name of a bucket that they own.
    by_name: BTreeMap<String, Vec<String>>,
    /// The same for patterns, without their `*`.
    by_prefix: BTreeMap<String, Vec<String>>,
    /// The buckets that evict.
    pub(super) caches: BTreeSet<String>,
}

impl QuotaIndex {
    pub(super) fn new(table: &AccessTable) -> Self {
        let caches = table.bucket_storages().filter(|(_, storage)| storage.evicts);
        let mut index = Self { caches: caches.map(|(name, _)| name.to_owned()).collect(), ..Self::default() };
        for (name, user) in table.users().filter(|(_, user)| user.limits.stored_bytes > 0) {
            for pattern in user.owned_once() {
                let owners = match pattern.strip_suffix('*') {
                    Some(prefix) => index.by_prefix.entry(prefix.to_owned()),
                    None => index.by_name.entry(pattern.to_owned()),
                };
                owners.or_default().push(name.to_owned());
            }
        }
        index
    }

    /// The names of a bucket's owners that have a storage quota.
    pub(super) fn owners(&self, bucket: &str) -> impl Iterator<Item = &str> {
        let of_patterns = (0..=bucket.len()).filter_map(|length| self.by_prefix.get(bucket.get(..length)?));
        self.by_name.get(bucket).into_iter().chain(of_patterns).flatten().map(String::as_str)
    }

    pub(super) fn caches_of(&self, user: &User) -> impl Iterator<Item = &str> {
        user.owned_once().flat_map(|pattern| {
            let prefix = pattern.strip_suffix('*');
            let later = self.caches.range::<str, _>((Bound::Included(prefix.unwrap_or(pattern)), Bound::Unbounded));
            later.map(String::as_str).take_while(move |name| prefix.map_or(*name == pattern, |it| name.starts_with(it)))
        })
    }
}

#[cfg(test)]
mod tests {
    use dynamo::{
        access::{AccessTable, Limits, Right, Role, StorageChange, UserChange},
        ident::NodeId,
    };

    use super::QuotaIndex;

    const BUCKETS: [&str; 6] = ["a", "ab", "abc", "ac", "b", "ba"];

    #[test]
    fn it_finds_exactly_the_owners_with_a_quota_and_their_caches() {
        let mut table = AccessTable::default();
        let mut add = |name: &str, role, patterns: &[&str], stored_bytes| {
            let grant = patterns.iter().map(|it| Right { role, buckets: (*it).to_owned() }).collect();
            let limits = Some(Limits { stored_bytes, ..Limits::default() });
            table.apply(UserChange { name: name.to_owned(), grant, limits, ..UserChange::default() }, 1, NodeId(1))
        };
        add("root", Role::Operator, &["*"], 0).unwrap();
        add("all", Role::Owner, &["*"], 1).unwrap();
        add("exact", Role::Owner, &["ab", "b"], 1).unwrap();
        add("nested", Role::Owner, &["a*", "ab*", "abc"], 1).unwrap();
        add("unlimited", Role::Owner, &["ab*"], 0).unwrap();
        add("writer", Role::Write, &["a*"], 0).unwrap();
        add("single", Role::Owner, &["ba"], 1).unwrap();
        let caches = ["ab", "abc", "ba"];
        for name in caches {
            let change = StorageChange { max_bytes: Some(100), evicts: Some(true), ..StorageChange::default() };
            table.set_storage(name, change, 1, NodeId(1)).unwrap();
        }

        let index = QuotaIndex::new(&table);
        for bucket in BUCKETS {
            let mut found: Vec<_> = index.owners(bucket).collect();
            found.sort_unstable();
            let owners = table.users().filter(|(_, user)| user.limits.stored_bytes > 0 && user.owns(bucket));
            assert_eq!(found, Vec::from_iter(owners.map(|(name, _)| name)), "{bucket}");
        }
        assert_eq!(index.owners("ab").count(), 3);
        for (name, user) in table.users() {
            assert!(index.caches_of(user).eq(caches.into_iter().filter(|cache| user.owns(cache))), "{name}");
        }
    }
}
