//! Chooses the bucket into which each record is loaded: the one named in the record, or the one given by `--bucket`.
//!
//! `--bucket` overrides the bucket of every record, so that a copy does not overwrite the original. But two buckets in
//! a file may contain the same key, and once they are merged the second would silently replace the first. To detect
//! that, each key's original bucket is remembered, up to a limit; a larger file with several buckets must be loaded
//! bucket by bucket. The same check covers keys from several files, and keys that an earlier run loaded.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use clap::Args;
use dynamo::ident::BUCKET_DEFAULT;
use import::{Line, Record};

use crate::{arguments, encoding::cell, exit::CommandError};

/// The maximum number of keys whose bucket is remembered (about 30 MB). Larger files with several buckets are rare.
const KEYS_REMEMBERED_MAX: usize = 1 << 20;

/// Which records are loaded, and into which bucket.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct Target {
    /// Use this bucket for every record. Default: the record's own bucket, or `default`.
    #[arg(long, short, value_name = "NAME", value_parser = arguments::bucket)]
    pub(super) bucket: Option<String>,

    /// Use only the records that belong to this bucket in the file.
    #[arg(long, value_name = "NAME", value_parser = arguments::bucket)]
    pub(super) from_bucket: Option<String>,
}

impl Target {
    /// Whether records of several buckets may go into one.
    pub(super) fn merges(&self) -> bool {
        self.bucket.is_some() && self.from_bucket.is_none()
    }
}

/// Chooses the bucket of each record, for all files of a command in their order.
#[derive(Debug)]
pub(super) struct BucketRouter {
    target: Target,
    /// The buckets that records have named so far.
    origins: Vec<String>,
    /// For each key, by its hash, the index of its bucket in `origins`.
    seen: HashMap<u64, usize>,
    hasher: RandomState,
    /// Whether `seen` lacks keys because it is full.
    is_partial: bool,
    /// Whether the user has been warned that records go to a different bucket than they name.
    has_warned: bool,
}

impl BucketRouter {
    pub(super) fn new(target: &Target) -> Self {
        Self {
            target: target.clone(),
            origins: Vec::new(),
            seen: HashMap::new(),
            hasher: RandomState::new(),
            is_partial: false,
            has_warned: false,
        }
    }

    /// Chooses the bucket of one record. One that is not in the bucket of `--from-bucket` is skipped like a blank line; an
    /// error ends the whole command.
    pub(super) fn route(&mut self, mut record: Record) -> Result<Line, CommandError> {
        let origin = record.bucket.as_deref().unwrap_or(BUCKET_DEFAULT);
        if self.target.from_bucket.as_deref().is_some_and(|wanted| wanted != origin) {
            return Ok(Line::Blank);
        }
        let Some(bucket) = self.target.bucket.clone() else { return Ok(Line::Record(record)) };
        if self.target.merges() {
            let number = self.origin(origin);
            let hash = self.hasher.hash_one((&record.group, &record.key));
            match self.seen.get(&hash) {
                Some(other) if *other != number => {
                    return Ok(Line::Bad(format!(
                        "{} exists in both `{}` and `{origin}`, and the two would collide in `{bucket}`; load one \
                         bucket at a time with --from-bucket",
                        cell(&record.key),
                        self.origins[*other],
                    )));
                }
                Some(_) => {}
                None if self.is_partial && number > 0 => {
                    let (first, next) =
                        (&self.origins[0], format!("use --from-bucket {origin}, then repeat for the other buckets"));
                    let message = format!(
                        "the input has records from several buckets (`{first}` and `{origin}`) and too many keys to \
                         check for collisions"
                    );
                    return Err(CommandError::failed(message).next(next));
                }
                None if self.seen.len() < KEYS_REMEMBERED_MAX => _ = self.seen.insert(hash, number),
                None => self.is_partial = true,
            }
        }
        if record.bucket.as_ref().is_some_and(|named| *named != bucket) && !self.has_warned {
            self.has_warned = true;
            eprintln!(
                "note: records from other buckets, starting with `{origin}`, also go to `{bucket}`; omit --bucket to \
                 keep each in its own bucket"
            );
        }
        record.bucket = Some(bucket);
        Ok(Line::Record(record))
    }

    fn origin(&mut self, name: &str) -> usize {
        self.origins.iter().position(|known| known == name).unwrap_or_else(|| {
            self.origins.push(name.to_owned());
            self.origins.len() - 1
        })
    }
}

#[cfg(test)]
mod tests {
    use import::{Line, Record};

    use super::{BucketRouter, Target};

    fn record(bucket: Option<&str>, key: &'static str) -> Record {
        Record {
            bucket: bucket.map(Into::into),
            group: None,
            key: key.into(),
            values: vec!["v".into()],
            is_readable: false,
        }
    }

    fn bucket_of(sorted: Line) -> Option<String> {
        match sorted {
            Line::Record(record) => record.bucket,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_bucket_of_the_command_is_that_of_every_record() {
        let target = Target { bucket: Some("copy".into()), from_bucket: None };
        let mut sorter = BucketRouter::new(&target);
        for named in [Some("src"), None, Some("other")] {
            let key = named.unwrap_or("none");
            assert_eq!(bucket_of(sorter.route(record(named, key)).unwrap()).as_deref(), Some("copy"));
        }
        // The same key twice in one bucket is one key; in two buckets it is two.
        assert!(matches!(sorter.route(record(Some("src"), "src")).unwrap(), Line::Record(_)));
        assert!(matches!(sorter.route(record(Some("other"), "src")).unwrap(), Line::Bad(_)));
        sorter.is_partial = true;
        assert!(sorter.route(record(Some("src"), "a")).is_ok());
        assert!(sorter.route(record(Some("other"), "b")).is_err());
    }

    #[test]
    fn without_one_records_go_where_they_say() {
        let mut sorter = BucketRouter::new(&Target::default());
        assert_eq!(bucket_of(sorter.route(record(Some("src"), "a")).unwrap()).as_deref(), Some("src"));
        assert_eq!(bucket_of(sorter.route(record(None, "a")).unwrap()), None);
        let mut some = BucketRouter::new(&Target { bucket: None, from_bucket: Some("default".into()) });
        assert!(matches!(some.route(record(Some("src"), "a")).unwrap(), Line::Blank));
        assert!(matches!(some.route(record(None, "a")).unwrap(), Line::Record(_)));
    }
}
