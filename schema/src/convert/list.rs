//! Encodes and decodes the messages that list a group's items on one replica.

use dynamo::{
    group::{
        Detail, Item, OwnerList, PAGE_ITEMS_MAX, Query,
        ranking::Standing,
        skip::{SKIP_MAX, Skipped},
    },
    ident::{BUCKET_DEFAULT, KEY_BYTES_MAX},
    operation::Failure,
};

use super::{
    batch_buffer::{BatchBuffer, Span},
    bounded_data, check_limit, decode_optional_failure, decode_replies, encode_failure, encode_replies, invalid,
    list_length, malformed, strict_text, too_large,
};
use crate::kv_capnp as wire;

/// Maximum size of a sort key. In a ranking (a group ordered by score), an 8-byte score precedes the member's key.
const SORT_KEY_BYTES_MAX: usize = KEY_BYTES_MAX + 8;

pub fn encode_list_query(mut wire: wire::list_request::Builder<'_>, query: &Query) {
    wire.set_bucket(&query.bucket);
    wire.set_group(&query.group);
    wire.set_start(&query.start);
    wire.set_end(&query.end);
    wire.set_reverse(query.reverse);
    wire.set_limit(list_length(query.limit));
    wire.set_with_results(query.detail != Detail::Digest);
    wire.set_with_values(query.detail == Detail::Values);
    wire.set_by_score(query.by_score);
    wire.set_skip(list_length(query.skip));
    wire.set_with_dead(query.with_dead);
}

pub fn decode_list_query(wire: wire::list_request::Reader<'_>) -> Result<Query, Failure> {
    let query = decode_range(wire, SORT_KEY_BYTES_MAX)?;
    query.check()?;
    Ok(query)
}

/// Does not check the names.
pub(super) fn decode_range(wire: wire::list_request::Reader<'_>, key_bytes_max: usize) -> Result<Query, Failure> {
    let bucket = strict_text("bucket", wire.get_bucket())?;
    let query = Query {
        bucket: if bucket.is_empty() { BUCKET_DEFAULT.to_owned() } else { bucket },
        group: bounded_data("group", wire.get_group(), KEY_BYTES_MAX)?,
        start: bounded_data("start", wire.get_start(), key_bytes_max)?,
        end: bounded_data("end", wire.get_end(), key_bytes_max)?,
        reverse: wire.get_reverse(),
        by_score: wire.get_by_score(),
        skip: wire.get_skip() as usize,
        with_dead: wire.get_with_dead(),
        detail: match (wire.get_with_results(), wire.get_with_values()) {
            (false, _) => Detail::Digest,
            (true, false) => Detail::Versions,
            (true, true) => Detail::Values,
        },
        limit: match wire.get_limit() as usize {
            0 => PAGE_ITEMS_MAX,
            limit @ 1..=PAGE_ITEMS_MAX => limit,
            limit => return Err(too_large("limit", PAGE_ITEMS_MAX, limit, "items")),
        },
    };
    check_limit("skip", SKIP_MAX, query.skip, "items")?;
    Ok(query)
}

/// Writes a list, or the error if there is none; the header is written separately.
pub fn encode_owner_list(wire: wire::list_reply::Builder<'_>, list: &Result<OwnerList, Failure>) {
    match list {
        Ok(list) => encode_items(wire, list),
        Err(failure) => encode_failure(wire.init_error(), failure),
    }
}

pub(super) fn encode_items(mut wire: wire::list_reply::Builder<'_>, list: &OwnerList) {
    wire.set_is_cut(list.is_cut);
    wire.set_unreadable(list.unreadable);
    if let Some(Standing { members, ahead }) = list.standing {
        wire.set_is_ranked(true);
        wire.set_members(members);
        wire.set_ahead(ahead);
    }
    if let Some(Skipped { count, checksum, last }) = &list.skipped {
        wire.set_has_skipped(true);
        wire.set_skipped(*count);
        wire.set_skipped_checksum(*checksum);
        wire.set_last_skipped(last);
    }
    let results = list.items.iter().map_while(|item| item.result.as_deref());
    encode_replies(wire.reborrow().init_results(list_length(results.clone().count())), results);
    let mut items = wire.init_items(list_length(list.items.len()));
    for (at, item) in (0..).zip(&list.items) {
        let mut entry = items.reborrow().get(at);
        entry.set_sort_key(&item.sort_key);
        entry.set_siblings(item.siblings);
        entry.set_value_bytes(item.value_bytes);
        entry.set_digest_low(item.digest as u64);
        entry.set_digest_high((item.digest >> 64) as u64);
    }
}

pub fn decode_owner_list(wire: wire::list_reply::Reader<'_>) -> Result<OwnerList, Failure> {
    decode_items(wire, SORT_KEY_BYTES_MAX)
}

pub(super) fn decode_items(wire: wire::list_reply::Reader<'_>, key_bytes_max: usize) -> Result<OwnerList, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let items = wire.get_items().map_err(|error| malformed("items", error))?;
    check_limit("items", PAGE_ITEMS_MAX, items.len() as usize, "items")?;
    if wire.get_is_cut() && items.is_empty() {
        return Err(invalid("items", "a list that was cut must have an item"));
    }
    let results = wire.get_results().map_err(|error| malformed("results", error))?;
    check_limit("results", items.len() as usize, results.len() as usize, "results")?;
    let mut results = decode_replies(results, results.len() as usize)?.into_iter();
    let mut sort_keys = BatchBuffer::new(PAGE_ITEMS_MAX * key_bytes_max, items.len() as usize);
    let mut spans = Vec::with_capacity(items.len() as usize);
    for item in items.iter() {
        let sort_key = item.get_sort_key().map_err(|error| malformed("items.sortKey", error))?;
        check_limit("items.sortKey", key_bytes_max, sort_key.len(), "bytes")?;
        spans.push(sort_keys.add(sort_key).expect("there is room for the longest keys"));
    }
    let sort_keys = sort_keys.finish();
    let item = |(item, sort_key): (wire::list_item::Reader<'_>, Span)| Item {
        sort_key: sort_keys.slice(sort_key),
        store_key: None,
        is_plain: false,
        siblings: item.get_siblings(),
        value_bytes: item.get_value_bytes(),
        digest: u128::from(item.get_digest_high()) << 64 | u128::from(item.get_digest_low()),
        result: results.next().map(Box::new),
    };
    let last = bounded_data("lastSkipped", wire.get_last_skipped(), KEY_BYTES_MAX)?;
    let skipped = Skipped { count: wire.get_skipped(), checksum: wire.get_skipped_checksum(), last };
    Ok(OwnerList {
        skipped: wire.get_has_skipped().then_some(skipped),
        items: items.iter().zip(spans).map(item).collect(),
        is_cut: wire.get_is_cut(),
        unreadable: wire.get_unreadable(),
        standing: wire.get_is_ranked().then(|| Standing { members: wire.get_members(), ahead: wire.get_ahead() }),
    })
}
