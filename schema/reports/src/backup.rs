//! The backup and restore metadata that a cluster keeps in its settings, and the JSON requests and reports of the
//! `Admin.backups` RPC. Nodes never access the backup files: the `quorate` command reads and writes them.

use std::collections::BTreeMap;

use dynamo::{ident::NodeId, operation::value_hash, settings::Settings};
use serde::{Deserialize, Serialize};

/// The cluster setting that lists the latest backups, as JSON.
pub const SETTING_HISTORY: &str = "backup.history";

/// The cluster setting that holds the id of the backup being restored; empty if there is none.
pub const SETTING_RESTORING: &str = "backup.restoring";

/// The cluster setting that holds the id of the backup whose import has begun. Once it is set, no other backup can be
/// restored.
pub const SETTING_IMPORTING: &str = "backup.importing";

/// The cluster setting that holds the *lineage*: a random id that a cluster shares with the clusters restored from it.
/// The ring's id is not enough, because a new cluster with the same configuration gets the same ring id.
pub const SETTING_LINEAGE: &str = "backup.lineage";

/// The cluster setting that holds the time of the restore in milliseconds, which distinguishes a restored cluster from
/// its original.
pub const SETTING_RESTORED: &str = "backup.restored";

/// The prefix of the settings that regions exchange: one for each lineage, with its [`SETTING_RESTORED`].
const SHARED_LINEAGE: &str = "backup.lineages.";

/// The prefix of the settings that list dropped buckets, latest first. Each node has its own list, so that concurrent
/// drops do not overwrite each other.
const DROPS: &str = "backup.drops.";

/// Maximum number of entries per list of dropped buckets. Every node stores all lists, at 2 KiB each.
const DROPS_MAX: usize = 128;

/// Maximum number of lists of dropped buckets. Further nodes share the existing lists, because settings are never
/// removed and their total size is limited.
const DROP_LISTS_MAX: usize = 32;

/// A sentinel [`drop_hash`] that stands for the drops that no longer fit in their list.
pub const FORGOTTEN_DROPS: u64 = 0;

/// The cluster setting with a [`RestoreProgress`], as JSON.
pub const SETTING_PROGRESS: &str = "backup.progress";

/// The error that clients get during a restore. It is also shown as a warning in a node's status.
pub const RESTORING: &str = "a backup is being restored, and clients are refused until `quorate backup restore` \
                             completes; if it was interrupted, run it again";

/// Maximum number of keys in a [`BackupAction::Read`]. The node reads them all at once.
pub const READ_KEYS_MAX: usize = 128;

/// Limits on the history's length and on each string in it, because nodes exchange their settings regularly.
const HISTORY_MAX: usize = 20;
const TEXT_CHARS_MAX: usize = 256;

/// Each request is answered by a [`BackupReport`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum BackupAction {
    Status,
    /// Also return the users and limits.
    Users,
    /// Give the cluster this lineage, unless it has one.
    Identify {
        lineage: String,
    },
    /// Log the changes of all buckets for at least this long. Only an explicit request overrides an operator's choice.
    KeepLog {
        retention_ms: u64,
        is_explicit: bool,
    },
    /// Return only the next page of this node's cluster-wide change log, which covers all buckets. An empty cursor is
    /// treated as having missed changes.
    Changes {
        cursor: Vec<u64>,
        /// As in [`schema::convert::ExportRequest`].
        #[serde(default)]
        with_transactions: bool,
    },
    /// Add a backup to the [list of running ones](dynamo::transaction::backups). This and the next two return only the
    /// [`TransactionState`].
    BeginBackup,
    RenewBackup {
        id: u64,
    },
    CheckTransactions,
    EndBackup {
        id: u64,
    },
    /// Copy the partition with this ring position from the primary region. Only its owners can.
    Pull {
        position: u64,
    },
    /// Return only the values that a running backup is to store for strong keys, or for as many leading ones as fit.
    Read {
        id: u64,
        keys: Vec<StrongKey>,
    },
    /// Add a completed backup to the history.
    Record(BackupSummary),
    /// Make all nodes refuse clients.
    BeginRestore {
        id: String,
    },
    /// Commit to the restore, after the closed cluster was found to be empty.
    BeginImport {
        id: String,
    },
    /// Remember where an interrupted import can resume.
    NoteProgress(RestoreProgress),
    /// Undo `BeginRestore`, unless the import has begun.
    CancelRestore {
        id: String,
    },
    /// Give all nodes the backup's users, then admit clients. It is one request because the caller may not be a user.
    FinishRestore {
        backup: BackupSummary,
        users: String,
        #[serde(default)]
        settings: crate::settings::Saved,
    },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    pub history: BackupHistory,
    pub lineage: Option<String>,
    pub importing: Option<String>,
    pub progress: Option<RestoreProgress>,
    pub settings: crate::settings::Saved,
    /// The encoded [`dynamo::access::AccessTable`] in base64, if it was asked for.
    pub users: String,
    /// The records on this node, including tombstones and hints, but not the list of running backups.
    pub records: u64,
    pub wall_ms: u64,
    pub value_bytes_max: u64,
    pub record_bytes_max: u64,
    /// Whether `cluster.secret` is set.
    pub has_secret: bool,
    /// See [`lineages`].
    pub lineages: BTreeMap<String, u64>,
    /// See [`drops`].
    pub drops: Option<BTreeMap<u64, u64>>,
    pub has_enabled_log: bool,
    /// The retention of the log, or 0 for `off`, if that had been set and the request has overridden it.
    pub replaced_log_ms: Option<u64>,
    pub log: LogPage,
    /// Whether the cluster has strong buckets, and a version with transactions.
    pub allows_transactions: bool,
    pub transactions: TransactionState,
    pub values: Vec<Option<StrongValue>>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TransactionState {
    /// The ID of the request's backup, if that has been listed as running ever since it began.
    pub backup: Option<u64>,
    /// Whether any transaction may have committed.
    pub are_used: bool,
    /// Whether another region decides them.
    pub are_remote: bool,
}

/// A stored bucket name and key, in base64.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StrongKey {
    pub bucket: String,
    pub key: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StrongValue {
    /// In base64.
    pub value: String,
    pub clock: u64,
    pub expires: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogPage {
    /// The store keys that have changed, in base64.
    pub keys: String,
    /// Opaque; empty if the node has no log. After a gap, it is the end of the log.
    pub cursor: Vec<u64>,
    pub has_gap: bool,
    pub has_more: bool,
    /// The records in this node's replicas, without those of transactions. Only the last page has it.
    pub records: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupHistory {
    /// The id of the backup that is being restored.
    pub restoring: Option<String>,
    /// Newest first. Pruning does not remove entries.
    pub backups: Vec<BackupSummary>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSummary {
    pub id: String,
    pub location: String,
    /// The cluster's lineage, or its ring's id if an upgrade was not finalized.
    pub cluster: String,
    pub started_ms: u64,
    pub finished_ms: u64,
    /// Including tombstones. An increment from the log derives it from the nodes' counts.
    pub records: u64,
    /// The size of the segments that it added, and of all that a restore reads.
    pub bytes_written: u64,
    pub bytes_total: u64,
    pub incremental: bool,
    pub encrypted: bool,
    /// Whether it read only the keys in the change log.
    pub from_log: bool,
    /// When it, or a backup that it builds on, last found corrupt files; 0 if none has.
    pub damage_found_ms: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoreProgress {
    pub id: String,
    /// The first `ranges` of the backup are on all their owners in the layout of this epoch.
    pub epoch: u64,
    pub ranges: usize,
    /// A hash of the damage that was skipped, if any.
    pub damage: Option<u64>,
    /// What the verification counted.
    pub keys: u64,
    pub buckets: usize,
}

impl BackupHistory {
    pub fn of(settings: &Settings) -> Self {
        let backups = settings.get(SETTING_HISTORY).and_then(|json| serde_json::from_slice(json).ok());
        Self { restoring: restoring(settings), backups: backups.unwrap_or_default() }
    }

    /// The value of [`SETTING_HISTORY`] with one more backup.
    pub fn with(mut self, mut backup: BackupSummary) -> Vec<u8> {
        for text in [&mut backup.id, &mut backup.location, &mut backup.cluster] {
            *text = text.chars().take(TEXT_CHARS_MAX).collect();
        }
        self.backups.retain(|known| *known != backup);
        self.backups.insert(0, backup);
        while self.backups.len() > HISTORY_MAX {
            // A frequent schedule must not make the cluster forget its other locations.
            let is_superseded =
                |at: &usize| self.backups[..*at].iter().any(|it| it.location == self.backups[*at].location);
            let oldest = (0..self.backups.len()).rfind(is_superseded);
            self.backups.remove(oldest.unwrap_or(HISTORY_MAX));
        }
        serde_json::to_vec(&self.backups).expect("strings and numbers are serializable")
    }

    /// The latest backup that was made in a location.
    pub fn latest_in(&self, location: &str) -> Option<&BackupSummary> {
        self.backups.iter().find(|backup| backup.location.chars().eq(location.chars().take(TEXT_CHARS_MAX)))
    }
}

/// The lineages of all present and former regions, each with the time of its restore, or 0.
pub fn lineages(settings: &Settings) -> BTreeMap<String, u64> {
    let time = |text: &[u8]| String::from_utf8_lossy(text).parse::<u64>().unwrap_or(0);
    let own = text_of(settings, SETTING_LINEAGE).map(|name| (name, settings.get(SETTING_RESTORED).map_or(0, time)));
    settings.under(SHARED_LINEAGE).map(|(name, text)| (name.to_owned(), time(text))).chain(own).collect()
}

/// Identifies a bucket in the [`drops`].
pub fn drop_hash(bucket: &str) -> u64 {
    value_hash(bucket.as_bytes()) as u64
}

/// The time of each bucket's last drop.
pub fn drops(settings: &Settings) -> BTreeMap<u64, u64> {
    let mut latest = BTreeMap::new();
    for [hash, time] in settings.under(DROPS).flat_map(|(_, list)| decode_drops(list)) {
        latest.entry(hash).and_modify(|known| *known = time.max(*known)).or_insert(time);
    }
    latest
}

/// Records a drop as later than all known ones, so that a backup needs only the latest time to determine which drops
/// followed it.
pub fn record_drop(settings: &mut Settings, bucket: &str, wall_ms: u64, node: NodeId) {
    let time = drops(settings).values().map(|time| time.saturating_add(1)).fold(wall_ms, u64::max);
    let (own, owners) = (format!("{:x}", node.0), Vec::from_iter(settings.under(DROPS).map(|(owner, _)| owner)));
    let shares = owners.len() >= DROP_LISTS_MAX && !owners.contains(&own.as_str());
    let owner = if shares { owners[node.0 as usize % owners.len()] } else { own.as_str() };
    let (name, hash) = (format!("{DROPS}{owner}"), drop_hash(bucket));
    let mut list = vec![[hash, time]];
    list.extend(decode_drops(settings.get(&name).unwrap_or_default()).filter(|[other, _]| *other != hash));
    if list.len() > DROPS_MAX {
        list.truncate(DROPS_MAX);
        list[DROPS_MAX - 1][0] = FORGOTTEN_DROPS;
    }
    settings.set_versioned(&name, list.into_iter().flatten().flat_map(u64::to_be_bytes).collect(), time);
}

/// Pairs of a hash and a time.
fn decode_drops(list: &[u8]) -> impl Iterator<Item = [u64; 2]> {
    list.as_chunks::<8>().0.as_chunks::<2>().0.iter().map(|pair| pair.map(u64::from_be_bytes))
}

/// [`Settings::shared`] with the [`drops`] and [`lineages`]. Regions must agree on the result.
pub fn shared_settings(settings: &Settings) -> Settings {
    let mut shared = settings.shared();
    for (node, list) in settings.under(DROPS) {
        let latest = decode_drops(list).next().map_or(0, |[_, time]| time);
        shared.set_versioned(&format!("{DROPS}{node}"), list.into(), latest);
    }
    for (lineage, restored_ms) in lineages(settings) {
        shared.set_versioned(&format!("{SHARED_LINEAGE}{lineage}"), restored_ms.to_string().into(), restored_ms);
    }
    shared
}

pub fn restoring(settings: &Settings) -> Option<String> {
    text_of(settings, SETTING_RESTORING)
}

pub fn text_of(settings: &Settings, name: &str) -> Option<String> {
    settings.get(name).filter(|text| !text.is_empty()).map(|text| String::from_utf8_lossy(text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_are_exact_until_they_are_forgotten_and_concurrent_ones_merge() {
        let mut here = Settings::default();
        let (mut there, last) = (here.clone(), DROPS_MAX as u64 + 9);
        record_drop(&mut here, "here", 1, NodeId(1));
        for time in 1..=last {
            record_drop(&mut there, &time.to_string(), 1, NodeId(2));
            here.join(&shared_settings(&there));
        }
        let kept = (11..=last).map(|time| (drop_hash(&time.to_string()), time));
        let expected: BTreeMap<_, _> = kept.chain([(drop_hash("here"), 1), (FORGOTTEN_DROPS, 10)]).collect();
        assert_eq!(expected.len(), DROPS_MAX + 1);
        assert_eq!(drops(&here), expected);
        (3..99).for_each(|node| record_drop(&mut here, "more", 1, NodeId(node)));
        assert_eq!(here.under(DROPS).count(), DROP_LISTS_MAX);
    }

    #[test]
    fn the_history_keeps_the_latest_backups_once_each() {
        let mut settings = Settings::default();
        for id in (0..=HISTORY_MAX).chain([HISTORY_MAX]) {
            let location = "é".repeat(TEXT_CHARS_MAX + 1);
            let backup = BackupSummary { id: id.to_string(), location, ..BackupSummary::default() };
            settings.set(SETTING_HISTORY, &BackupHistory::of(&settings).with(backup), 0, NodeId(1));
        }
        let backups = BackupHistory::of(&settings).backups;
        assert!(backups.iter().map(|backup| backup.id.parse::<usize>().unwrap()).eq((1..=HISTORY_MAX).rev()));
        assert_eq!(backups[0].location, "é".repeat(TEXT_CHARS_MAX));
    }
}
