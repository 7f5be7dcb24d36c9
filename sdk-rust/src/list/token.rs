//! Encodes and parses the pagination token for listing a group. The token holds the last sort key of a page.
//!
//! Format, as base64url: `sort key | the last 4 bytes of the item's store key`. These 4 bytes act as a checksum, which
//! distinguishes a token from a bare sort key and from another group's token.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use dynamo::group::{Item, Query};

use crate::Error;

const CHECK_BYTES: usize = 4;

pub(crate) fn to_text(query: &Query, sort_key: Bytes) -> String {
    URL_SAFE_NO_PAD.encode([&sort_key[..], &check_of(query, &sort_key)].concat())
}

/// Returns the sort key in a token, or `None` for an empty token.
pub(crate) fn parse(query: &Query, text: &str) -> Result<Option<Bytes>, Error> {
    let text = text.trim().trim_end_matches('=');
    if text.is_empty() {
        return Ok(None);
    }
    let wrong = || Error::invalid("after: not the `next` token of a page of this group; nothing was sent");
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| wrong())?;
    let (sort_key, check) = bytes.split_last_chunk::<CHECK_BYTES>().ok_or_else(wrong)?;
    let sort_key = Bytes::copy_from_slice(sort_key);
    let is_item = query.addresses()(&Item::new(sort_key.clone())).check().is_ok();
    if is_item && check_of(query, &sort_key) == *check { Ok(Some(sort_key)) } else { Err(wrong()) }
}

/// Returns a token's checksum. It is inverted for a listing by score, so that the two orders reject each other's
/// tokens.
fn check_of(query: &Query, sort_key: &Bytes) -> [u8; CHECK_BYTES] {
    let [.., a, b, c, d] = query.address(sort_key.clone()).store_key.0;
    [a, b, c, d].map(|byte| if query.by_score { !byte } else { byte })
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Query, parse, to_text};

    #[test]
    fn a_token_is_valid_for_its_own_group_alone() {
        let (start, end) = (Bytes::new(), Bytes::new());
        let query = Query {
            bucket: "views".into(),
            group: "ann".into(),
            start,
            end,
            reverse: false,
            limit: 1,
            ..Query::default()
        };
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
