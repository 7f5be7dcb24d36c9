//! The table of records holds short ones in a denser form ([`dynamo::record::pack`]). They are packed on their way into
//! LMDB and unpacked on their way out, so that the journal, the overlays, the cache and all readers know only records.

use std::ops::ControlFlow;

use dynamo::record;

use super::{pages::Visit, tables::RECORDS};

/// What a table stores for a value.
pub(super) fn pack<'v>(table: &str, value: &'v [u8], buffer: &'v mut Vec<u8>) -> &'v [u8] {
    if table == RECORDS { record::pack(value, buffer).unwrap_or(value) } else { value }
}

/// The value for what a table stores; `None` if that is the value itself.
pub(super) fn unpack<'b>(table: &str, stored: &[u8], buffer: &'b mut Vec<u8>) -> Option<&'b [u8]> {
    if table == RECORDS { record::unpack(stored, buffer) } else { None }
}

/// Visits what a table stores, for a visitor of its values.
pub(super) fn unpacking(table: &str, visit: &mut Visit<'_>) -> impl FnMut(&[u8], &[u8]) -> ControlFlow<()> {
    let mut buffer = Vec::new();
    move |key, stored| visit(key, unpack(table, stored, &mut buffer).unwrap_or(stored))
}
