//! The expiry index, which lets a *sweep* (a background search for tombstones and expired values to purge) find the
//! records that are due without reading all of them (`docs/design/reaping.md`). It is derived from the records and only
//! suggests candidates: a sweep checks each stored record itself.

pub(crate) mod entry;
pub(crate) mod index;
pub(crate) mod query;
