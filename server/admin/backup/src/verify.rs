//! Implements `backup verify`, which reads and decodes everything that a restore would, without needing a cluster.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use admin::{AdminError, backup::BackupSummary, client::clock_now};
use bytes::Bytes;
use dynamo::upgrade::ClusterVersion;
use serde::Serialize;

use crate::{
    Observer, Repository, Result, Selection,
    import::Source,
    manifest::{Manifest, decode_users},
};

/// The contents of an intact backup.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    #[serde(flatten)]
    pub summary: BackupSummary,
    /// Number of keys per bucket that are neither deleted nor expired.
    pub buckets: BTreeMap<String, u64>,
    pub users: usize,
    #[serde(skip)]
    pub(crate) value_bytes_max: u64,
    #[serde(skip)]
    pub(crate) record_bytes_max: u64,
    /// The selected keys that have no value.
    #[serde(skip)]
    pub(crate) absent: BTreeSet<Bytes>,
}

/// Verifies the backup with this id, or the latest.
pub async fn verify(repository: &Repository, id: Option<&str>, observer: &dyn Observer) -> Result<Verified> {
    let manifest = &Manifest::find(repository, id).await?;
    Source::new(repository, manifest, &Selection::default(), observer, clock_now()).verify().await
}

impl Source<'_> {
    pub(crate) async fn verify(&self) -> Result<Verified> {
        let Self { manifest, selection, .. } = self;
        if ClusterVersion(manifest.cluster_version) > ClusterVersion::NEWEST {
            let message = format!("the backup needs cluster version {}; nothing was changed", manifest.cluster_version);
            return Err(AdminError::invalid(message).next("use a newer release"));
        }
        let configured =
            manifest.buckets.keys().filter(|it| selection.is_everything() || selection.buckets.contains(*it));
        let verified = RefCell::new(Verified {
            summary: manifest.summary.clone(),
            buckets: configured.map(|name| (name.clone(), 0)).collect(),
            users: decode_users(&manifest.users)?.users().count(),
            absent: selection.keys.clone(),
            ..Verified::default()
        });
        self.for_each_range("verifying", async |records| {
            let verified = &mut *verified.borrow_mut();
            for (key, bytes) in records {
                let Some((address, object)) = self.select(key, &bytes)? else { continue };
                let renamed = selection.renamed(&address).check();
                renamed.map_err(|error| AdminError::invalid(format!("{error}; nothing was changed")))?;
                verified.record_bytes_max = verified.record_bytes_max.max(bytes.len() as u64);
                if let Some(longest) = self.siblings(&address, object).iter().map(|it| it.value.len() as u64).max() {
                    verified.value_bytes_max = verified.value_bytes_max.max(longest);
                    *verified.buckets.entry(address.name().bucket.to_owned()).or_default() += 1;
                    verified.absent.remove(address.name().key);
                }
            }
            Ok(())
        })
        .await?;
        Ok(verified.into_inner())
    }
}
