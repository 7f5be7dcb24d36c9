//! Handles the `Admin.indexes` RPC, which lists, adds and drops secondary indexes. Any user of a bucket can see them, and
//! the users who own it can change them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use control::ClusterState;
use dynamo::{
    access::Role,
    ident::NodeId,
    index::{Catalog, Definition},
    operation::Failure,
    settings::Settings,
    upgrade::Feature,
};
use schema::indexes::{IndexInfo, IndexesReply, IndexesRequest};
use server::{membership::unblocked, worker::NodeIndexes};
use tokio::time::timeout;

use super::Admin;

/// How long to wait for the members to store a change. One that hangs learns of it later.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(2);

impl Admin {
    pub(super) async fn answer_indexes(&self, request: IndexesRequest) -> Result<IndexesReply, Failure> {
        let bucket = match request {
            IndexesRequest::List { bucket } => bucket,
            IndexesRequest::Add { bucket, indexes } => {
                self.add_indexes(&bucket, indexes.into_iter().map(|spec| spec.in_bucket(&bucket)).collect()).await?;
                Some(bucket)
            }
            IndexesRequest::Drop { bucket, name } => {
                self.check_owner_of(&bucket)?;
                let definition = Arc::clone(self.driver.node.membership.indexes().find(&bucket, &name)?);
                self.drop_indexes(vec![definition]).await?;
                Some(bucket)
            }
        };
        let is_user = |bucket: &str| self.may(Role::Read, bucket) || self.may(Role::Write, bucket);
        if let (Some(caller), Some(bucket)) = (&self.caller, bucket.as_deref().filter(|bucket| !is_user(bucket))) {
            caller.check(Role::Read, bucket)?;
        }
        let (owner, catalog) = (NodeIndexes(&self.driver), self.driver.node.membership.indexes());
        owner.report_blockers();
        let is_listed = |index: &Definition| bucket.as_ref().is_none_or(|name| *name == index.bucket);
        let listed = catalog.iter().filter(|index| is_listed(index) && is_user(&index.bucket));
        Ok(listed.map(|index| (index.bucket.clone(), IndexInfo::new(index, owner.progress(index)))).collect())
    }

    /// The caller must own their bucket.
    pub(super) async fn drop_indexes(&self, dropped: Vec<Arc<Definition>>) -> Result<(), Failure> {
        let Some(first) = dropped.first() else { return Ok(()) };
        let names: Vec<_> = dropped.iter().map(|index| &index.name).collect();
        let act = format!("drop indexes {names:?} of bucket {}", first.bucket);
        let remove = move |settings: &mut Settings, wall_ms, node| {
            dropped.iter().for_each(|index| index.remove(settings, wall_ms, node));
            Ok(())
        };
        self.change_indexes(act, remove).await
    }

    async fn add_indexes(&self, bucket: &str, added: Vec<Definition>) -> Result<(), Failure> {
        let membership = &self.driver.node.membership;
        let catalog = membership.indexes();
        if added.iter().all(|index| catalog.contains(index)) {
            return Ok(());
        }
        self.check_owner_of(bucket)?;
        membership.check_enabled(Feature::Indexes)?;
        let names: Vec<_> = added.iter().map(|index| (&index.name, &index.fields)).collect();
        let act = format!("add indexes {names:?} to bucket {bucket}");
        let is_limited = !self.may(Role::Operator, "*");
        let mut owned: BTreeSet<String> = Catalog::buckets_with_names(&membership.state().settings.get()).collect();
        owned.insert(bucket.to_owned());
        owned.retain(|bucket| is_limited && self.may(Role::Owner, bucket));
        let add = move |settings: &mut Settings, wall_ms, node| {
            for index in &added {
                Catalog::of(settings).check_addition(index)?;
                index.check_room(settings, |bucket| owned.contains(bucket))?;
                index.store(settings, wall_ms, node);
            }
            Ok(())
        };
        self.change_indexes(act, add).await
    }

    /// Applies all of a change or nothing, and passes it on to the members.
    async fn change_indexes(
        &self,
        act: String,
        change: impl FnOnce(&mut Settings, u64, NodeId) -> Result<(), Failure> + Send + 'static,
    ) -> Result<(), Failure> {
        let membership = Arc::clone(&self.driver.node.membership);
        // A change in a closed region might never reach the others.
        membership.regions.role().check_open()?;
        unblocked(move || {
            let mut result = Ok(());
            membership.edit_settings(None, |settings| {
                let mut draft = settings.clone();
                result = change(&mut draft, membership.wall_ms(), membership.id).map(|()| *settings = draft);
            })?;
            result
        })
        .await?;
        self.audit(Some(act));
        drop(timeout(SPREAD_TIMEOUT, self.spread_settings()).await);
        Ok(())
    }

    fn check_owner_of(&self, bucket: &str) -> Result<(), Failure> {
        self.caller.as_ref().map_or(Ok(()), |caller| caller.check(Role::Owner, bucket))
    }
}
