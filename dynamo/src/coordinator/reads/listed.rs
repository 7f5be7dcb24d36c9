//! Describes the items of a [list](crate::group) from this node's records, so that a client need not get those on which
//! the owners agree.

use alloc::boxed::Box;

use bytes::Bytes;

use super::get;
use crate::{
    bug::{self, Bug},
    coordinator::{Coordinator, start},
    group::{Detail, Item},
    ident::StoreKey,
    index::Definition,
    layout::{ConflictRule, View},
    operation::{Address, Receipt, Reply},
    record,
    token::{self, TokenKey},
};

/// What the items of one list have in common.
#[derive(Debug)]
pub struct ItemDescriber {
    token_key: TokenKey,
    rule: ConflictRule,
    is_strong: bool,
    /// While the partition is moving, items have no digest, and clients read them with a get.
    is_settled: bool,
    now: u64,
}

impl Coordinator {
    /// For the group of the item at `any`. `view` is the replica's view, and `now` decides which values have expired.
    pub fn item_describer(&self, any: &Address, view: Option<View>, now: u64) -> ItemDescriber {
        let (shared, layout) = (&self.shared, self.shared.layout());
        ItemDescriber {
            token_key: shared.config.token_key.clone(),
            rule: start::bucket_properties(any, shared).conflict_rule,
            is_strong: layout.is_strong(any.name().bucket),
            is_settled: view == Some(layout.settled_view(layout.partition(&any.store_key.id()))),
            now,
        }
    }
}

impl ItemDescriber {
    /// Fills in an item from [its](crate::group::Query::is_record_of) verified record. The result has no receipt; the client builds that.
    pub fn describe(&self, item: &mut Item, store_key: &StoreKey, record: &Bytes, detail: Detail) {
        let Ok(summary) = record::summary_of_verified(record) else { return };
        item.siblings = u16::try_from(summary.live_at(self.now)).unwrap_or(u16::MAX);
        item.value_bytes = summary.value_bytes;
        // A delete that a majority has accepted was chosen.
        if !self.is_settled || self.is_strong && (item.siblings > 0 || !record::is_accepted(record)) {
            return;
        }
        item.digest = summary.digest;
        if detail != Detail::Digest
            && !self.is_strong
            && let Some(object) = record::versions(record)
        {
            let context = token::seal_object(&self.token_key, store_key, &object);
            let outcome = get::show(&object, self.rule, self.now, detail == Detail::Versions, context);
            item.result = Some(Box::new(Reply { outcome, receipt: Receipt::default() }));
        }
    }

    /// The same for an entry of a secondary index. Only the visible values that yield the entry count as its siblings.
    pub fn describe_entry(
        &self,
        item: &mut Item,
        (index, store_key): (&Definition, &StoreKey),
        record: &Bytes,
        detail: Detail,
    ) {
        let needs_read = self.is_strong && !bug::is_on(Bug::IndexTrustsStrongDigest);
        let Some(object) = record::versions(record).filter(|_| !needs_read) else { return };
        let rule = if bug::is_on(Bug::IndexShowsLoser) { ConflictRule::Siblings } else { self.rule };
        let values = object.present(rule, self.now).filter_map(|version| version.content.bytes());
        let matches = values.filter(|value| index.yields(value, &item.sort_key) == Ok(true)).count();
        self.describe(item, store_key, record, if matches > 0 { detail } else { Detail::Digest });
        item.siblings = u16::try_from(matches).unwrap_or(u16::MAX);
        if bug::is_on(Bug::IndexTrustsStrongDigest) && self.is_settled {
            item.digest = record::digest(record);
        }
    }
}
