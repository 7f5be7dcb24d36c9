//! Frees the space of expired values in this node's hints, which accumulate for as long as their target node is down.
//!
//! It merges a *stripped* copy, which has tombstones in place of the expired values, into each hint. If the hint was
//! delivered meanwhile, that leaves a new hint without a value. Such a hint can't resurrect anything, so the purging of
//! tombstones need not wait for this work.

use bytes::Bytes;
use dynamo::{
    hint::{HintKey, HintOperation},
    layout::View,
    operation::{Address, Failure},
    reap::{Filter, Horizon, Purpose, Scope},
    record::{self, Record},
};

use crate::Host;

pub(super) async fn strip_hints(host: &impl Host, horizon: Horizon) -> Result<(), Failure> {
    let filter = Filter::new(Scope::All, horizon, Purpose::Strip);
    for target in host.hint_targets() {
        let mut after = None;
        loop {
            let (began, page) = (host.uptime(), host.scan_hints(target, after)?);
            after = page.last().map(|(key, _)| *key);
            if after.is_none() {
                break;
            }
            let merges: Vec<_> = page.iter().filter_map(|(key, hint)| stripped(key, hint, &filter)).collect();
            if !merges.is_empty() {
                host.write_hints(merges).await?;
            }
            host.sleep(host.elapsed(began)).await;
        }
    }
    Ok(())
}

fn stripped(key: &HintKey, hint: &Bytes, filter: &Filter) -> Option<HintOperation> {
    let HintKey { target, bits, prefix, store_key } = *key;
    filter.select(&store_key, hint)?;
    let Record { bucket, key, mut object, .. } = record::decode(&store_key, hint).ok()?;
    object.strip(filter.horizon.expired);
    let record = record::encode(&Address { store_key, bucket, key }, &object).into();
    Some(HintOperation::Keep { view: View { prefix, bits, lo: 0, hi: 0 }, target, store_key, record })
}
