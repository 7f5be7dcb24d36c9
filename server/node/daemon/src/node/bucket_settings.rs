//! Refuses edits to `[buckets]` that would have no effect, because the setting only applies when a ring is founded.
//!
//! An entry that differs from the ring is not enough to refuse a start: `quorate bucket set` may have changed the ring.
//! So the node keeps a copy of the entries that it last started with, and refuses only those that were edited since.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use dynamo::layout::{BucketProperties, Layout};
use server::config::Config;

use super::ServeError;

const LOG: &str = "server::node::bucket_settings";

/// Fails if an entry was added or changed since the last start, and differs from the ring.
pub(super) fn check(layout: &Layout, config: &Config) -> Result<(), ServeError> {
    let path = config.data.join("data/bucket-settings");
    let previous = fs::read_to_string(&path).ok();
    let is_edited = |line: &str| previous.as_ref().is_some_and(|previous| !previous.lines().any(|known| known == line));
    let contradictions: Vec<String> = (config.buckets.iter())
        .filter(|(name, properties)| layout.bucket(name) != **properties && is_edited(&line(name, properties)))
        .map(|(name, _)| {
            format!(
                "buckets.{name}: this setting only applies when a ring is founded, and the bucket has other properties. \
                 Remove the entry, and use `quorate bucket set {name}`"
            )
        })
        .collect();
    if !contradictions.is_empty() {
        return Err(ServeError::Contradiction { path: config.data.clone(), contradictions });
    }
    let current: String = config.buckets.iter().map(|(name, properties)| line(name, properties) + "\n").collect();
    // A node must start on a full disk.
    if previous.as_ref() != Some(&current)
        && let Err(error) = save(&path, &current)
    {
        tracing::warn!(target: LOG, "can't write {}: {error}", path.display());
    }
    Ok(())
}

fn line(name: &str, BucketProperties { level, r, w, conflict_rule }: &BucketProperties) -> String {
    format!("{name} {} {r} {w} {}", *level as u8, *conflict_rule as u8)
}

/// Replaces the file atomically, because a partial copy would make entries look edited.
fn save(path: &Path, text: &str) -> io::Result<()> {
    let partial = path.with_extension("partial");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(partial, path)
}
