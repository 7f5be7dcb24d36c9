//! A backup's manifest: a JSON file that lists its segments and settings, stored in the checksummed `envelope` format.
//! It is written last, so a backup without one does not exist.

use std::collections::BTreeMap;

use admin::{AdminError, backup::BackupSummary};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use dynamo::{
    access::AccessTable,
    ident::StoreKey,
    layout::{BucketProperties, ConflictRule, Level, bucket_of_str},
};
use flate2::Compression;
use futures_util::{Stream, StreamExt, stream};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use time::{OffsetDateTime, format_description::well_known::Iso8601};

use crate::{
    MANIFESTS_IN_FLIGHT, Repository, Result, changes::Positions, compute, damaged, envelope, layer::Layer,
    repository::MANIFESTS, segment::Segment,
};

/// File name of an interrupted backup's partial manifest. It can't be restored; the next backup builds on it.
pub(crate) const CHECKPOINT: &str = "checkpoint";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Manifest {
    pub(crate) summary: BackupSummary,
    /// The cluster version that determines the format of the records and users.
    pub(crate) cluster_version: u16,
    /// The highest fencing token that was seen.
    pub(crate) strong_clock: u64,
    pub(crate) buckets: BTreeMap<String, Properties>,
    /// An encoded [`AccessTable`], in base64.
    pub(crate) users: String,
    pub(crate) settings: BTreeMap<String, String>,
    /// The key ranges in ascending order; the last one ends at the greatest possible key.
    pub(crate) ranges: Vec<Range>,
    /// Start time of the full scan that produced the ranges.
    pub(crate) walked_ms: u64,
    /// The incremental changes since that full scan, oldest first.
    pub(crate) layers: Vec<Layer>,
    pub(crate) positions: Positions,
    /// Identifies the ring whose change logs `positions` refers to.
    pub(crate) source: String,
    /// When the cluster was itself restored from a backup; 0 if it is the original.
    pub(crate) restored_ms: u64,
    /// The time of the last drop of a bucket before the backup, or 0. `None` if the cluster did not record drops.
    pub(crate) last_drop: Option<u64>,
    /// Whether this cluster has taken over the backup location by making a full backup.
    pub(crate) is_exclusive: bool,
    /// Whether the cluster had used transactions, which a partial restore can split.
    pub(crate) has_transactions: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Range {
    /// The range's inclusive end. The range starts after the end of the previous one.
    pub(crate) last: [u8; 32],
    pub(crate) records: u64,
    /// The range's segment files, oldest first.
    pub(crate) segments: Vec<Segment>,
}

/// The store keys in `(after, last]`. No key hashes to all zeros.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) after: StoreKey,
    pub(crate) last: StoreKey,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Properties(#[serde(with = "PropertiesFormat")] pub(crate) BucketProperties);

#[derive(Serialize, Deserialize)]
#[serde(remote = "BucketProperties")]
struct PropertiesFormat {
    #[serde(with = "LevelFormat")]
    level: Level,
    r: u8,
    w: u8,
    #[serde(with = "RuleFormat")]
    conflict_rule: ConflictRule,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Level", rename_all = "kebab-case")]
enum LevelFormat {
    One,
    Available,
    Quorum,
    All,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ConflictRule", rename_all = "kebab-case")]
enum RuleFormat {
    Siblings,
    LastWriterWins,
    Strong,
}

/// The ids of the backups in a location, oldest first.
pub async fn ids(repository: &Repository) -> Result<Vec<String>> {
    let names = repository.list(MANIFESTS).await?.into_keys();
    Ok(names.map(|name| name[MANIFESTS.len() + 1..].to_owned()).filter(|id| time_of(id).is_some()).collect())
}

/// The summaries of these backups, in the same order.
pub fn summaries(repository: &Repository, ids: &[String]) -> impl Stream<Item = Result<BackupSummary>> {
    stream::iter(ids).map(move |id| summary(repository, id)).buffered(MANIFESTS_IN_FLIGHT)
}

pub async fn summary(repository: &Repository, id: &str) -> Result<BackupSummary> {
    #[derive(Deserialize)]
    struct Head {
        summary: BackupSummary,
    }
    let Head { summary } = read_json(repository, &name_of(id)).await?;
    Ok(BackupSummary { location: repository.location.name.clone(), ..summary })
}

async fn read_json<T: DeserializeOwned>(repository: &Repository, name: &str) -> Result<T> {
    let json = envelope::open(repository.key.as_ref(), name, &repository.get(name, None).await?)?;
    serde_json::from_slice(&json).map_err(|error| damaged(name, &format!("is malformed: {error}")))
}

pub(crate) fn name_of(id: &str) -> String {
    format!("{MANIFESTS}/{id}")
}

/// Such as `20261227T024632Z`.
pub(crate) fn id_at(wall_ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp((wall_ms / 1000) as i64).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.to_hms());
    format!("{year:04}{:02}{day:02}T{hour:02}{minute:02}{second:02}Z", u8::from(month))
}

/// The inverse of [`id_at`].
pub(crate) fn time_of(id: &str) -> Option<u64> {
    let seconds = u64::try_from(OffsetDateTime::parse(id, &Iso8601::DEFAULT).ok()?.unix_timestamp()).ok()?;
    Some(seconds * 1000).filter(|wall_ms| id_at(*wall_ms) == id)
}

pub(crate) fn decode_users(text: &str) -> Result<AccessTable> {
    let table = STANDARD.decode(text).ok().and_then(|bytes| AccessTable::decode(&bytes).ok());
    table.ok_or_else(|| AdminError::failed("can't decode the users and limits").next("use a newer release"))
}

pub(crate) fn encode_users(table: &AccessTable) -> String {
    STANDARD.encode(table.encode())
}

impl Manifest {
    /// The backup with this id, or the latest. A damaged one is an error: an older one is the operator's choice.
    pub(crate) async fn find(repository: &Repository, id: Option<&str>) -> Result<Self> {
        let (wanted, location) =
            (id.map(str::trim).filter(|id| !id.eq_ignore_ascii_case("latest")), &repository.location.name);
        match ids(repository).await?.iter().rfind(|id| wanted.is_none_or(|wanted| wanted.eq_ignore_ascii_case(id))) {
            Some(id) => Self::read(repository, &name_of(id)).await,
            None => Err(match wanted {
                Some(id) => AdminError::invalid(format!("{location} has no backup {id:?}")).next("quorate backup list"),
                None => AdminError::invalid(format!("{location} has no complete backup")),
            }),
        }
    }

    /// `None` if it is missing or damaged.
    pub(crate) async fn read_intact(repository: &Repository, name: &str) -> Result<Option<Self>> {
        match Self::read(repository, name).await {
            Err(error) if error.code == crate::DAMAGED => Ok(None),
            read => read.map(Some),
        }
    }

    pub(crate) async fn read(repository: &Repository, name: &str) -> Result<Self> {
        let mut manifest: Self = read_json(repository, name).await?;
        let is_complete = manifest.ranges.last().is_some_and(|range| range.last == [u8::MAX; 32]);
        if !is_complete || manifest.spans().any(|(span, _)| span.after >= span.last) {
            return Err(damaged(name, "does not cover all keys"));
        }
        // The backup may have been copied here.
        manifest.summary.location.clone_from(&repository.location.name);
        Ok(manifest)
    }

    pub(crate) async fn write(&self, repository: &Repository, name: &str) -> Result<()> {
        let json = serde_json::to_vec(self).map_err(|error| AdminError::failed(error.to_string()))?;
        let (key, sealed_name) = (repository.key.clone(), name.to_owned());
        let sealed = compute(move || envelope::seal(key.as_ref(), &sealed_name, &json, Compression::default()));
        let mut sealed = sealed.await?;
        if !self.layers.is_empty() {
            envelope::mark_layered(name, &mut sealed);
        }
        repository.put(name, sealed).await
    }

    pub(crate) fn spans(&self) -> impl Iterator<Item = (Span, &Range)> {
        let starts = [[0; 32]].into_iter().chain(self.ranges.iter().map(|range| range.last));
        starts
            .zip(&self.ranges)
            .map(|(after, range)| (Span { after: StoreKey(after), last: StoreKey(range.last) }, range))
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &Segment> {
        let layers = self.layers.iter().flat_map(|layer| &layer.files).map(|file| &file.segment);
        self.ranges.iter().flat_map(|range| &range.segments).chain(layers)
    }

    /// The properties that applied to a stored bucket name.
    pub(crate) fn properties(&self, bucket: &[u8]) -> BucketProperties {
        let known = str::from_utf8(bucket).ok().and_then(|name| self.buckets.get(bucket_of_str(name)));
        known.map(|properties| properties.0.clone()).unwrap_or_default()
    }
}

impl Range {
    pub(crate) fn empty(last: StoreKey) -> Self {
        Self { last: last.0, records: 0, segments: Vec::new() }
    }
}

impl Span {
    pub(crate) const ALL: Self = Self { after: StoreKey([0; 32]), last: StoreKey([u8::MAX; 32]) };

    pub(crate) fn contains(&self, key: &StoreKey) -> bool {
        self.after < *key && *key <= self.last
    }

    /// Its part of the key space, out of 1.
    pub(crate) fn share(&self) -> f64 {
        (self.last.first_bits() - self.after.first_bits()) as f64 / u64::MAX as f64
    }
}
