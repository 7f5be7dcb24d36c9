//! Secondary structures that a shard derives from its records to serve listings: indexes on disk, and rankings (groups
//! sorted by score) in memory (`docs/design/groups.md`).

pub(crate) mod entries;
pub(crate) mod gaps;
pub(crate) mod jobs;
pub(crate) mod ranking;
mod sorted;
#[cfg(test)]
mod tests;
