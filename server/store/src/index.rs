//! What a shard derives from its records to answer lists: indexes on disk, and rankings in memory
//! (`docs/design/data-types.md`).

pub(crate) mod entries;
pub(crate) mod gaps;
pub(crate) mod jobs;
pub(crate) mod ranking;
mod sorted;
#[cfg(test)]
mod tests;
