//! Strips the expired values in this node's hints, which pile up for as long as their owner is down.
//!
//! It merges a stripped copy into each hint. If the hint was delivered meanwhile, that leaves a new one without a value,
//! which can bring nothing back, so audits need not wait for this work.

use std::time::Instant;

use bytes::Bytes;
use dynamo::{
    hint::{HintKey, HintOperation},
    layout::View,
    operation::{Address, Failure},
    reap::{Filter, Horizon, Purpose, Scope},
    record::{self, Record},
};
use store::{CompletionQueue, HintSubmission, SCAN_BYTES_MAX, SCAN_RECORDS_MAX};
use tokio::time::sleep;

use crate::worker::NodeParts;

pub(super) async fn strip_hints(node: &NodeParts, horizon: Horizon) -> Result<(), Failure> {
    let (hints, filter) = (node.store.hints(), Filter { scope: Scope::All, horizon, purpose: Purpose::Strip });
    let (completions, mut arrived) = (CompletionQueue::new(), Vec::new());
    for (target, _) in hints.backlog() {
        let mut after = None;
        loop {
            let (began, page) = (Instant::now(), hints.scan(target, after, SCAN_RECORDS_MAX, SCAN_BYTES_MAX)?);
            after = page.last().map(|(key, _)| *key);
            if after.is_none() {
                break;
            }
            let merges: Vec<_> = page.iter().filter_map(|(key, hint)| stripped(key, hint, &filter)).collect();
            let count = merges.len();
            if count > 0 {
                hints.submit(&completions, merges).map_err(|rejected| rejected.failure)?;
            }
            arrived.clear();
            while arrived.len() < count {
                completions.arrived().await;
                completions.drain(&mut arrived);
            }
            sleep(began.elapsed()).await;
        }
    }
    Ok(())
}

fn stripped(key: &HintKey, hint: &Bytes, filter: &Filter) -> Option<HintSubmission> {
    let HintKey { target, bits, prefix, store_key } = *key;
    filter.select(&store_key, hint)?;
    let Record { bucket, key, mut object, .. } = record::decode(&store_key, hint).ok()?;
    object.strip(filter.horizon.expired);
    let record = record::encode(&Address { store_key, bucket, key }, &object).into();
    let operation = HintOperation::Keep { view: View { prefix, bits, lo: 0, hi: 0 }, target, store_key, record };
    Some(HintSubmission { token: Some(0), operation })
}
