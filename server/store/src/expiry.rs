//! The expiry index, which tells sweeps which records are due (`docs/design/reaping.md`). It is derived from the records
//! and only nominates them: a sweep judges each record as it is stored.

pub(crate) mod entry;
pub(crate) mod index;
pub(crate) mod query;
