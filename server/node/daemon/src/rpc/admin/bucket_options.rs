//! Handles the `Admin.bucketOptions` RPC, which reads and sets a bucket's storage options, such as its quota and
//! compression. Any user who may read a bucket can see them, and the users who own it can change them.

use std::sync::Arc;

use dynamo::{
    access::{AccessError, BACKUPS, OWNED_BUCKETS_MAX, Role, StorageChange},
    feed::log::ALL_BUCKETS,
    operation::{ErrorCode, Failure},
};
use reports::autopilot::refused;
use schema::bucket_options::{ChangeMode, Compression, OptionChange, Options, OptionsReply, OptionsRequest};
use serde_json::json;
use server::membership::unblocked;

use super::{Admin, backups::RETENTION_MS_MAX};

/// Limit on precautionary entries, which disable eviction in case a change that enables it is still propagating.
/// Entries are permanent, so none is added for that purpose once this many buckets have options.
const PRECAUTIONS_MAX: usize = OWNED_BUCKETS_MAX / 2;

impl Admin {
    pub(super) async fn answer_bucket_options(&self, request: OptionsRequest) -> Result<OptionsReply, Failure> {
        match request {
            OptionsRequest::List { with_sizes } => self.list_options(with_sizes).await,
            OptionsRequest::Change { bucket, change, mode } => {
                self.change_options(bucket.clone(), change, mode).await?;
                Ok(OptionsReply::from([self.options_of(&bucket)]))
            }
        }
    }

    async fn list_options(&self, with_sizes: bool) -> Result<OptionsReply, Failure> {
        let (snapshot, store) = (self.driver.node.access.snapshot(), Arc::clone(&self.driver.node.store));
        let limited = snapshot.table.limited_buckets().map(|(name, _)| name);
        let names = limited.chain(snapshot.table.bucket_storages().map(|(name, _)| name));
        let mut listed: OptionsReply =
            names.filter(|name| self.may(Role::Read, name)).map(|name| self.options_of(name)).collect();
        if !with_sizes {
            return Ok(listed);
        }
        let _turn = self.turn.lock().await;
        unblocked(move || {
            for (name, options) in listed.iter_mut().filter(|(_, options)| options.compression != Compression::None) {
                options.sizes = store.compression(name);
            }
            Ok(listed)
        })
        .await
    }

    async fn change_options(&self, bucket: String, asked: OptionChange, mode: ChangeMode) -> Result<(), Failure> {
        let (node, change) = (&self.driver.node, StorageChange::from(asked));
        if !change.applies_to(&bucket) {
            return Err(refused(AccessError::Name(bucket)));
        }
        let table = Arc::clone(&node.access.snapshot().table);
        let known = table.buckets_with_options();
        let is_known = known.contains(bucket.as_str());
        if mode == ChangeMode::RecordDrop {
            self.caller.as_ref().map_or(Ok(()), |caller| caller.check(Role::Owner, &bucket))?;
            let indexes = node.membership.indexes().of_bucket(bucket.as_bytes()).to_vec();
            let has_settings =
                is_known || !indexes.is_empty() || node.membership.layout().buckets.contains_key(&bucket);
            self.drop_indexes(indexes).await?;
            return if has_settings { self.record_drop(bucket).await } else { Ok(()) };
        }
        let overrides = mode == ChangeMode::Override
            && change.evicts == Some(false)
            && self.may(Role::Owner, &bucket)
            && (is_known || known.len() < PRECAUTIONS_MAX);
        let is_user = self.may(Role::Read, &bucket) || self.may(Role::Write, &bucket);
        if is_user && table.has_storage(&bucket, change) && !overrides {
            return Ok(());
        }
        // Incremental backups read the log of all buckets, so their role may enable it or keep it longer.
        let extends_all = bucket == ALL_BUCKETS && change.feed_ms > Some(table.bucket_storage(&bucket).feed_ms);
        if !(extends_all && self.may(Role::Read, BACKUPS)) {
            self.caller.as_ref().map_or(Ok(()), |caller| caller.check(Role::Owner, &bucket))?;
        } else if change.feed_ms > Some(RETENTION_MS_MAX) && !self.may(Role::Owner, &bucket) {
            let message = "the backup role may keep the change log for at most 8 days; ask an operator for more";
            return Err(Failure::new(ErrorCode::Forbidden, message));
        }
        let owned = || known.iter().filter(|name| self.may(Role::Owner, name)).count();
        if !is_known && !self.may(Role::Operator, "*") && owned() >= OWNED_BUCKETS_MAX {
            return Err(refused(format!("an owner can set options for at most {OWNED_BUCKETS_MAX} bucket names")));
        }
        // A change in a closed region might never reach the others.
        node.membership.regions.role().check_open()?;
        if mode == ChangeMode::Check {
            return node.access.check_storage(&bucket, change);
        }
        let (access, action) = (Arc::clone(&node.access), format!("change bucket {bucket}: {}", json!(asked)));
        unblocked(move || access.set_storage(&bucket, change)).await.inspect(|()| self.audit(Some(action)))
    }

    fn options_of(&self, bucket: &str) -> (String, Options) {
        let options = Options::of(&self.driver.node.access.snapshot().table, bucket);
        (bucket.to_owned(), if self.may(Role::Owner, bucket) { options } else { Options { max_bytes: 0, ..options } })
    }

    pub(super) fn may(&self, role: Role, bucket: &str) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.may(role, bucket))
    }
}
