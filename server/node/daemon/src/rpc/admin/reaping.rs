//! Handles the RPCs that purge (*reap*) tombstones: `Admin.reaping` and `Admin.reapMany`. The latter checks thousands
//! of keys, but does not report why a key would be kept.

use std::collections::{BTreeMap, btree_map::Entry};

use control::reaper;
use dynamo::{
    hlc,
    layout::View,
    operation::{Address, Failure},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
};
use reports::reap::ReapRequest;
use schema::convert::{ReapCheck, ReapManyRequest};
use serde_json::{Value, json};
use server::process::clock::wall_ms;

use super::Admin;
use crate::host::NodeHost;

/// How many keys to check before yielding: less than a millisecond's work.
const KEYS_PER_TURN: usize = 64;

impl Admin {
    pub(super) async fn answer_reaping(&self, request: ReapRequest) -> Result<Value, Failure> {
        let host = NodeHost::new(&self.driver.node);
        match request {
            ReapRequest::Status => Ok(json!(host.node.reaping.status(host.node.clock.uptime()))),
            ReapRequest::Poll { id } => Ok(json!(reaper::poll_run(&host, id)?)),
            ReapRequest::Run { bucket, key, dry_run } => {
                let scope = reaper::scope(bucket, key)?;
                if let Some(known) = host.regions.get().filter(|known| known.me != known.list.primary) {
                    let primary = known.list.name(known.list.primary);
                    host.regions.check_unlinked(&format!("Run it in {primary}, the primary, which reaps for all"))?;
                }
                let run = reaper::request_run(&host, scope, dry_run).await?;
                self.audit((!dry_run).then(|| "reap".to_owned()));
                Ok(json!(run))
            }
        }
    }

    /// Checks whether records can be reaped.
    pub(super) async fn check_reapable(&self, many: &ReapManyRequest) -> Result<Vec<ReapCheck>, Failure> {
        self.driver.node.membership.regions.check_unlinked("Use `quorate reap` of the current release")?;
        let (clock, mut running, mut results) =
            (hlc::clock_of(wall_ms()), BTreeMap::new(), Vec::with_capacity(many.addresses.len()));
        for some in many.addresses.chunks(KEYS_PER_TURN) {
            let views: Vec<View> = some.iter().map(|address| self.view(address)).collect();
            for view in &views {
                // Keys mostly arrive in partition order.
                if let Entry::Vacant(unknown) = running.entry(view.prefix) {
                    unknown.insert(self.running(*view).await?);
                }
            }
            let is_quiet = |view: &View| running.get(&view.prefix) == Some(&0);
            let checks = self.check_keys(some, &views, clock)?;
            results.extend(
                checks
                    .into_iter()
                    .zip(&views)
                    .map(|(result, view)| ReapCheck { is_clear: result.is_clear && is_quiet(view), ..result }),
            );
            tokio::task::yield_now().await;
        }
        Ok(results)
    }

    /// Checks some keys in the store.
    fn check_keys(&self, keys: &[Address], views: &[View], clock: u64) -> Result<Vec<ReapCheck>, Failure> {
        let store = &self.driver.node.store;
        let question = |(address, view): (&Address, &View)| ReplicaRequest {
            view: *view,
            store_key: address.store_key,
            action: ReplicaAction::Read,
        };
        let questions: Vec<ReplicaRequest> = keys.iter().zip(views).map(question).collect();
        let mut records = Vec::with_capacity(keys.len());
        store.snapshot().read_all(&questions, &mut records);
        let check = |((address, view), found): ((&Address, &View), ReplicaReply)| {
            let (is_dead, digest) = match found {
                ReplicaReply::Absent => (true, None),
                // A former owner's records are removed when it has handed over the partition.
                _ if !self.owns(*view) => (true, None),
                ReplicaReply::Record(bytes) => match record::decode(&address.store_key, &bytes) {
                    Ok(record) => {
                        let is_dead = record.object.live().all(|version| version.is_expired(clock));
                        (is_dead && record.object.is_settled(), Some(record.digest))
                    }
                    Err(_) => (false, None),
                },
                _ => (false, None),
            };
            let is_hinted = !store.hints().hints_for_key(&address.store_key)?.is_empty();
            Ok(ReapCheck { is_clear: is_dead && !is_hinted, digest })
        };
        keys.iter().zip(views).zip(records).map(check).collect()
    }
}
