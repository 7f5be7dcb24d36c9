//! Encodes and decodes the long-poll messages that read a node's recent writes. Clients build a watch from them.

use bytes::Bytes;
use dynamo::{
    ident::{KEY_BYTES_MAX, StoreKey, is_stored_name},
    operation::Failure,
    segment::Segment,
    version::{Actor, CausalContext, Dot},
    watch::{Announcement, Lineage, Notice, Page},
};

use dynamo::layout::{NODES_MAX, NodeIndex};

use super::{
    ReplyHeader, bounded_data, decode_fixed, decode_optional_failure, encode_failure, failure::encode_nodes, invalid,
    lenient_text, list_length, malformed, strict_text,
};
use crate::kv_capnp as wire;

pub use dynamo::watch::StoredChange;

/// Maximum time that a node waits for a change before it replies.
pub const CHANGES_WAIT_MS_MAX: u32 = 30_000;

/// Maximum bytes of keys and values per reply, unless the first change alone is larger.
pub const CHANGES_BYTES_MAX: usize = 1 << 20;

/// Maximum number of changes decoded from one reply.
const CHANGES_MAX: usize = 65_536;

/// A request for the writes that a node has stored recently.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesRequest {
    /// The bucket's name as it is stored, or `None` for all buckets.
    pub bucket: Option<String>,
    /// Restricts the reply to keys with this prefix.
    pub prefix: Bytes,
    /// The id of the node's log of recent writes, in which `after` is a position; 0 in the first request.
    pub log: u64,
    pub after: u64,
    /// In the first request, the time to start from; 0 for now.
    pub since_ms: u64,
    pub wait_ms: u32,
    /// Whether a watch of all buckets can handle the items of groups.
    pub with_groups: bool,
    pub segment: Segment,
}

/// The writes that a node has stored since a position in its log: a [`Page`] plus the other fields of the reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesPage {
    /// Its epoch is sent in the header of the reply.
    pub page: Page,
    /// The time since which the log is complete.
    pub since_ms: u64,
    /// A layout epoch in which the node's partitions in the requested hash range (`segment`) have finished moving, or
    /// 0.
    pub rebalanced_epoch: u64,
}

impl ChangesRequest {
    pub fn encode(&self, mut wire: wire::changes_request::Builder<'_>) {
        if let Some(bucket) = &self.bucket {
            wire.set_bucket(bucket);
        }
        wire.set_prefix(&self.prefix);
        wire.set_log(self.log);
        wire.set_after(self.after);
        wire.set_since_ms(self.since_ms);
        wire.set_wait_ms(self.wait_ms);
        wire.set_with_groups(self.with_groups);
        wire.set_segment_index(self.segment.index());
        wire.set_segment_total(self.segment.total());
    }

    pub fn decode(wire: wire::changes_request::Reader<'_>) -> Result<Self, Failure> {
        let bucket = strict_text("bucket", wire.get_bucket())?;
        if !bucket.is_empty() && !is_stored_name(bucket.as_bytes()) {
            return Err(invalid("bucket", "a name must be 1 to 64 bytes from [A-Za-z0-9._-]"));
        }
        Ok(Self {
            bucket: (!bucket.is_empty()).then_some(bucket),
            prefix: bounded_data("prefix", wire.get_prefix(), KEY_BYTES_MAX)?,
            log: wire.get_log(),
            after: wire.get_after(),
            since_ms: wire.get_since_ms(),
            wait_ms: wire.get_wait_ms().min(CHANGES_WAIT_MS_MAX),
            with_groups: wire.get_with_groups(),
            segment: Segment::new(wire.get_segment_index(), wire.get_segment_total().max(1))
                .map_err(|_| invalid("segmentIndex", "must be less than segmentTotal"))?,
        })
    }
}

/// Writes a page, or the error if there is none; the header is written separately.
pub fn encode_changes_page(mut wire: wire::changes_reply::Builder<'_>, page: &Result<ChangesPage, Failure>) {
    let ChangesPage { page, since_ms, rebalanced_epoch } = match page {
        Ok(page) => page,
        Err(failure) => return encode_failure(wire.init_error(), failure),
    };
    wire.set_log(page.log);
    wire.set_from(page.from);
    wire.set_next(page.next);
    wire.set_last(page.last);
    wire.set_since_ms(*since_ms);
    wire.set_now_ms(page.now_ms);
    wire.set_writes_begun(page.writes_begun);
    wire.set_writes_ended(page.writes_ended);
    wire.set_is_fenced(page.has_view_fence);
    wire.set_rebalanced_epoch(*rebalanced_epoch);
    wire.set_has_primary_moved(page.has_primary_moved);
    wire.set_replicated_since(page.replicated_since);
    wire.set_highest_clock(page.highest_clock);
    wire.set_announced_position(page.announcement.position);
    wire.set_announced_ms(page.announcement.at_ms);
    if !page.departed.is_empty() {
        encode_nodes(wire.reborrow().init_departed(list_length(page.departed.len())), &page.departed);
    }
    let mut list = wire.reborrow().init_notices(list_length(page.notices.len()));
    for (at, notice) in (0..).zip(&page.notices) {
        let mut entry = list.reborrow().get(at);
        entry.set_store_key(&notice.store_key.0);
        entry.set_operation(notice.operation);
        entry.set_position(notice.position);
        entry.set_logged_clock(notice.logged_clock);
    }
    let mut list = wire.init_changes(list_length(page.changes.len()));
    for (at, change) in (0..).zip(&page.changes) {
        let mut entry = list.reborrow().get(at);
        entry.set_bucket(capnp::text::Reader::from(&*change.bucket));
        entry.set_key(&change.key);
        match &change.value {
            Some(value) => entry.set_value(value),
            None => entry.set_is_deleted(true),
        }
        entry.set_clock(change.clock);
        entry.set_expires(change.expires);
        entry.set_id(change.id);
        entry.set_ballot(change.ballot);
        entry.set_position(change.position);
        if let Some(Lineage { dot, operation, replaced, is_conflict, is_overwritten }) = &change.lineage {
            entry.set_operation(*operation);
            entry.set_is_conflict(*is_conflict);
            entry.set_is_overwritten(*is_overwritten);
            let mut numbers = entry.init_lineage(list_length(2 + 2 * replaced.len()));
            let pairs = [(dot.actor, dot.seq)].into_iter().chain(replaced.iter());
            (0..).zip(pairs.flat_map(|(actor, seq)| [actor.0, seq])).for_each(|(at, number)| numbers.set(at, number));
        }
    }
}

fn decode_lineage(entry: wire::change::Reader<'_>) -> Option<Lineage> {
    let numbers = entry.get_lineage().ok()?;
    let mut pairs = (0..numbers.len() / 2).map(|at| (Actor(numbers.get(2 * at)), numbers.get(2 * at + 1)));
    Some(Lineage {
        dot: pairs.next().map(|(actor, seq)| Dot { actor, seq })?,
        replaced: CausalContext::from_entries(pairs.collect())?,
        operation: entry.get_operation(),
        is_conflict: entry.get_is_conflict(),
        is_overwritten: entry.get_is_overwritten(),
    })
}

/// Reads a page; `value_bytes_max` is the longest value that any node may have.
pub fn decode_changes_page(
    wire: wire::changes_reply::Reader<'_>,
    value_bytes_max: usize,
) -> Result<ChangesPage, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    let list = wire.get_changes().map_err(|error| malformed("changes", error))?;
    let change = |entry: wire::change::Reader<'_>| {
        let value = bounded_data("value", entry.get_value(), value_bytes_max)?;
        Ok(StoredChange {
            bucket: Bytes::from(lenient_text(entry.get_bucket())),
            key: bounded_data("key", entry.get_key(), KEY_BYTES_MAX)?,
            value: (!entry.get_is_deleted()).then_some(value),
            clock: entry.get_clock(),
            expires: entry.get_expires(),
            id: entry.get_id(),
            ballot: entry.get_ballot(),
            position: entry.get_position(),
            lineage: decode_lineage(entry),
        })
    };
    let notices = wire.get_notices().map_err(|error| malformed("notices", error))?;
    let notice = |entry: wire::notice::Reader<'_>| {
        let store_key = StoreKey(decode_fixed("storeKey", entry.get_store_key())?);
        Ok(Notice {
            store_key,
            logged_clock: entry.get_logged_clock(),
            operation: entry.get_operation(),
            position: entry.get_position(),
        })
    };
    let page = Page {
        epoch: ReplyHeader::decode(wire.get_header()).epoch,
        log: wire.get_log(),
        from: wire.get_from(),
        next: wire.get_next(),
        last: wire.get_last(),
        now_ms: wire.get_now_ms(),
        writes_begun: wire.get_writes_begun(),
        writes_ended: wire.get_writes_ended(),
        has_view_fence: wire.get_is_fenced(),
        departed: wire.get_departed().into_iter().flatten().take(NODES_MAX).map(NodeIndex).collect(),
        has_primary_moved: wire.get_has_primary_moved(),
        replicated_since: wire.get_replicated_since(),
        announcement: Announcement { position: wire.get_announced_position(), at_ms: wire.get_announced_ms() },
        highest_clock: wire.get_highest_clock(),
        notices: notices.iter().take(CHANGES_MAX).map(notice).collect::<Result<_, Failure>>()?,
        changes: list.iter().take(CHANGES_MAX).map(change).collect::<Result<_, Failure>>()?,
    };
    Ok(ChangesPage { page, since_ms: wire.get_since_ms(), rebalanced_epoch: wire.get_rebalanced_epoch() })
}
