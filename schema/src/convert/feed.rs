//! Encodes and decodes the messages of `Kv.feed`, which reads a node's change feed. Their headers are written
//! separately.

use capnp::struct_list;
use dynamo::{
    feed::log::{ALL_BUCKETS, Configuration, Entry, History, PAGE_ENTRIES_MAX, Page, Position, Request},
    ident::{KEY_BYTES_MAX, NodeId, StoreKey, is_bucket_name},
    layout::PARTITION_BITS_MAX,
    operation::Failure,
    segment::Segment,
};

use super::{
    CHANGES_WAIT_MS_MAX, bounded_data, check_limit, decode_fixed, decode_optional_failure, encode_failure, invalid,
    list_length, malformed, strict_text,
};
use crate::kv_capnp as wire;

/// Maximum number of store shards, because a feed entry identifies its shard in one byte.
const SHARDS_MAX: usize = 256;
const PARTITIONS_MAX: usize = 1 << PARTITION_BITS_MAX;

pub fn encode_feed_request(mut wire: wire::feed_request::Builder<'_>, request: &Request) {
    wire.set_bucket(&request.bucket);
    wire.set_segment_index(request.segment.index());
    wire.set_segment_total(request.segment.total());
    wire.set_limit(request.limit);
    wire.set_wait_ms(request.wait_ms);
    wire.set_since_epoch(request.since_epoch);
    if let Some(after) = &request.scan {
        wire.set_scan(&after.0);
    }
    encode_cursor(wire.init_after(list_length(request.after.len())), &request.after);
}

pub fn decode_feed_request(wire: wire::feed_request::Reader<'_>) -> Result<Request, Failure> {
    let bucket = strict_text("bucket", wire.get_bucket())?;
    if bucket != ALL_BUCKETS && !is_bucket_name(bucket.as_bytes()) {
        return Err(invalid("bucket", "a name must be 1 to 64 bytes from [A-Za-z0-9._-]"));
    }
    Ok(Request {
        bucket,
        segment: Segment::new(wire.get_segment_index(), wire.get_segment_total().max(1))
            .map_err(|_| invalid("segmentIndex", "must be less than segmentTotal"))?,
        after: decode_list("after", wire.get_after(), SHARDS_MAX, decode_position)?,
        limit: wire.get_limit().min(PAGE_ENTRIES_MAX),
        wait_ms: wire.get_wait_ms().min(CHANGES_WAIT_MS_MAX),
        since_epoch: wire.get_since_epoch(),
        scan: wire.has_scan().then(|| decode_fixed("scan", wire.get_scan()).map(StoreKey)).transpose()?,
    })
}

pub fn encode_feed_page(mut wire: wire::feed_reply::Builder<'_>, page: &Result<Page, Failure>) {
    let page = match page {
        Ok(page) => page,
        Err(failure) => return encode_failure(wire.init_error(), failure),
    };
    wire.set_epoch(page.epoch);
    wire.set_takeovers(page.takeovers);
    wire.set_has_gap(page.gap.is_some());
    wire.set_gap_epoch(page.gap.unwrap_or(0));
    wire.set_has_lost_key(page.has_lost_key);
    if let Some(next) = &page.scan {
        wire.set_scan(&next.0);
    }
    encode_cursor(wire.reborrow().init_next(list_length(page.next.len())), &page.next);
    encode_cursor(wire.reborrow().init_end(list_length(page.end.len())), &page.end);
    let mut list = wire.reborrow().init_incomplete(list_length(page.incomplete.len()));
    (0..).zip(&page.incomplete).for_each(|(at, partition)| list.set(at, *partition));
    wire.set_has_data_loss(page.history == History::DataLoss);
    if let History::Earlier(earlier) = &page.history {
        let mut list = wire.reborrow().init_earlier(list_length(earlier.len()));
        for (at, Configuration { epoch, owners }) in (0..).zip(earlier) {
            let mut wire = list.reborrow().get(at);
            wire.set_epoch(*epoch);
            wire.set_owners(&owners.iter().flat_map(|id| id.0.to_be_bytes()).collect::<Vec<u8>>());
        }
    }
    let mut list = wire.init_entries(list_length(page.entries.len()));
    for (at, entry) in (0..).zip(&page.entries) {
        let mut wire = list.reborrow().get(at);
        wire.set_bucket(capnp::text::Reader(&entry.bucket));
        wire.set_key(&entry.key);
        wire.set_digest(entry.digest);
        wire.set_shard(entry.shard);
        wire.set_index(entry.position.index);
        wire.set_run(entry.position.run);
    }
}

pub fn decode_feed_page(wire: wire::feed_reply::Reader<'_>) -> Result<Page, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let entries = decode_list("entries", wire.get_entries(), PAGE_ENTRIES_MAX as usize, |entry| {
        Ok(Entry {
            bucket: strict_text("bucket", entry.get_bucket())?.into(),
            key: bounded_data("key", entry.get_key(), KEY_BYTES_MAX)?,
            digest: entry.get_digest(),
            shard: entry.get_shard(),
            position: Position { index: entry.get_index(), run: entry.get_run() },
        })
    })?;
    let earlier = decode_list("earlier", wire.get_earlier(), PARTITIONS_MAX, |earlier| {
        let ids = earlier.get_owners().map_err(|error| malformed("owners", error))?;
        let owners = ids.as_chunks().0.iter().map(|id| NodeId(u128::from_be_bytes(*id))).collect();
        Ok(Configuration { epoch: earlier.get_epoch(), owners })
    })?;
    Ok(Page {
        epoch: wire.get_epoch(),
        takeovers: wire.get_takeovers(),
        incomplete: decode_list("incomplete", wire.get_incomplete(), PARTITIONS_MAX, Ok)?,
        scan: wire.has_scan().then(|| decode_fixed("scan", wire.get_scan()).map(StoreKey)).transpose()?,
        history: match (wire.get_has_data_loss(), wire.has_earlier()) {
            (true, _) => History::DataLoss,
            (false, true) => History::Earlier(earlier),
            (false, false) => History::Unknown,
        },
        gap: wire.get_has_gap().then(|| wire.get_gap_epoch()),
        has_lost_key: wire.get_has_lost_key(),
        entries,
        next: decode_list("next", wire.get_next(), SHARDS_MAX, decode_position)?,
        end: decode_list("end", wire.get_end(), SHARDS_MAX, decode_position)?,
    })
}

fn encode_cursor(mut list: struct_list::Builder<'_, wire::feed_position::Owned>, positions: &[Position]) {
    for (at, position) in (0..).zip(positions) {
        let mut wire = list.reborrow().get(at);
        wire.set_index(position.index);
        wire.set_run(position.run);
    }
}

fn decode_position(wire: wire::feed_position::Reader<'_>) -> Result<Position, Failure> {
    Ok(Position { index: wire.get_index(), run: wire.get_run() })
}

fn decode_list<L: IntoIterator<IntoIter: ExactSizeIterator>, T>(
    field: &'static str,
    list: capnp::Result<L>,
    length_max: usize,
    decode: impl FnMut(L::Item) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let items = list.map_err(|error| malformed(field, error))?.into_iter();
    check_limit(field, length_max, items.len(), "items")?;
    items.map(decode).collect()
}
