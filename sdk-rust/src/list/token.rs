//! The token that continues a list: the last sort key of a page.
//!
//! Format, as base64url: `sort key | the last 4 bytes of the item's store key`. These bytes tell a token from a bare sort
//! key, and from the token of another group.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use dynamo::group::Query;

use crate::Error;

const CHECK_BYTES: usize = 4;

pub(super) fn to_text(query: &Query, sort_key: Bytes) -> String {
    let address = query.address(sort_key);
    let (_, check) = address.store_key.0.split_at(address.store_key.0.len() - CHECK_BYTES);
    URL_SAFE_NO_PAD.encode([address.name().key, check].concat())
}

/// `None` for an empty token.
pub(super) fn parse(query: &Query, text: &str) -> Result<Option<Bytes>, Error> {
    let text = text.trim().trim_end_matches('=');
    if text.is_empty() {
        return Ok(None);
    }
    let wrong = || Error::invalid("after: not the `next` token of a page of this group; nothing was sent");
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| wrong())?;
    let (sort_key, check) = bytes.split_last_chunk::<CHECK_BYTES>().ok_or_else(wrong)?;
    let sort_key = Bytes::copy_from_slice(sort_key);
    let address = query.address(sort_key.clone());
    if address.check().is_ok() && address.store_key.0.ends_with(check) { Ok(Some(sort_key)) } else { Err(wrong()) }
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Query, parse, to_text};

    #[test]
    fn a_token_is_valid_for_its_own_group_alone() {
        let (start, end) = (Bytes::new(), Bytes::new());
        let query = Query { bucket: "views".into(), group: "ann".into(), start, end, reverse: false, limit: 1 };
        let sort_key = Bytes::from_static(b"\xff\0?>");
        let text = to_text(&query, sort_key.clone());
        assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)), "{text}");
        assert_eq!(parse(&query, &format!(" {text}=\n")).unwrap(), Some(sort_key));
        assert_eq!(parse(&query, "").unwrap(), None);
        assert!(parse(&Query { group: "bob".into(), ..query.clone() }, &text).is_err());
        for wrong in ["sku-0042", "AA", "🦀", &text[1..]] {
            assert_eq!(parse(&query, wrong).unwrap_err().code(), "invalid_request", "{wrong}");
        }
    }
}
