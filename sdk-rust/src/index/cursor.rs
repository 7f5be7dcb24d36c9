//! The pagination token of an index query. It holds the last entry of a page, so it stays valid when the ring changes.
//!
//! Format, as base64url: `entry | the hash of the index's definition u64`.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use dynamo::{
    group::Query,
    index::{Definition, entry::ENTRY_BYTES_MAX},
};

use crate::Error;

pub(super) struct Cursor {
    pub(super) entry: Vec<u8>,
    index: u64,
}

impl Cursor {
    pub(super) fn text(definition: &Definition, entry: &[u8]) -> String {
        URL_SAFE_NO_PAD.encode([entry, &definition.hash().to_be_bytes()].concat())
    }

    /// `None` for an empty token. Fails unless its entry is in the range.
    pub(super) fn parse(text: &str, range: &Query) -> Result<Option<Self>, Error> {
        let text = text.trim().trim_end_matches('=');
        if text.is_empty() {
            return Ok(None);
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| foreign())?;
        let parts =
            bytes.split_last_chunk().filter(|(entry, _)| entry.len() <= ENTRY_BYTES_MAX && range.contains(entry));
        let (entry, index) = parts.ok_or_else(foreign)?;
        Ok(Some(Self { entry: entry.to_vec(), index: u64::from_be_bytes(*index) }))
    }

    /// Fails unless it is from this index.
    pub(super) fn check(&self, definition: &Definition) -> Result<(), Error> {
        let is_own = self.index == definition.hash() && definition.address(&self.entry).is_some();
        if is_own { Ok(()) } else { Err(foreign()) }
    }
}

fn foreign() -> Error {
    Error::invalid("after: not the `next` token of a page of this query")
}
