//! The formats of the data directory, and the steps that migrate an older one while the store opens. Whether a node may
//! migrate, and to which cluster version, is for its caller to decide.
//!
//! Format 2 had no journals. Opening such a directory creates them, and updates the format number last. Nothing is
//! written to a journal before that, so an interrupted migration starts over, or is ignored by a release that knows
//! only format 2.
//!
//! Data of formats 3 and 4 is valid in format 5. Every shard first gets an empty `blocks` table, which those formats
//! ignore. Then the format number changes, and only then are the journals replayed, which writes blocks.
//!
//! Formats 6 to 8 are format 5 at cluster versions 3 to 5 ([`dynamo::upgrade`]). Only [`Format::prepare`] sets them.
//! Opening a directory never does, because that would prevent a rollback, even after an offline dump.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use dynamo::upgrade::ClusterVersion;

use crate::{disk::filesystem, error::OpenError, lmdb::traits::Journalled, wal::commit_log};

const WITHOUT_JOURNALS: u8 = 2;

/// The format of new directories, to which older ones are migrated.
const UNPREPARED: u8 = 5;

/// The formats of directories that are prepared for a cluster version.
const PREPARED: [(u8, ClusterVersion); 2] = [(7, ClusterVersion::OLDEST), (NEWEST, ClusterVersion::CONDITIONS)];
const NEWEST: u8 = 8;

const FORMAT_FILE: &str = "FORMAT";

/// The format of the directory as a whole (names, tables, metadata entries), as it was when the directory was opened.
#[derive(Debug)]
pub(crate) struct Format {
    file: PathBuf,
    number: u8,
}

impl Format {
    /// The file that has the format of the store in a folder.
    pub(crate) fn file(folder: &Path) -> PathBuf {
        folder.join(FORMAT_FILE)
    }

    /// Marks a new store.
    pub(crate) fn create(folder: &Path) -> Result<(), OpenError> {
        write(&Self::file(folder), UNPREPARED)
    }

    /// Refuses a store whose format is unknown.
    pub(crate) fn read(folder: &Path) -> Result<Self, OpenError> {
        let file = Self::file(folder);
        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(OpenError::Missing { path: file }),
            Err(error) => return Err(OpenError::io(file, "could not read the format")(error)),
        };
        let found = text.lines().next().unwrap_or_default();
        let Some(number) = (WITHOUT_JOURNALS..=NEWEST).find(|number| line(*number) == found) else {
            let known = format!("{:?}", line(NEWEST));
            return Err(OpenError::OtherFormat { path: file, found: format!("{found:?}"), known });
        };
        Ok(Self { file, number })
    }

    /// The step between opening the tables of all shards and replaying their journals.
    pub(crate) fn after_tables(&self) -> Result<(), OpenError> {
        if matches!(self.number, 3 | 4) { self.finish_migration() } else { Ok(()) }
    }

    /// The step before the journal of a shard, or of the hints, is opened.
    pub(crate) fn before_journal(&self, tables: &impl Journalled, identity: [u8; 16]) -> Result<(), OpenError> {
        if self.number == WITHOUT_JOURNALS { commit_log::create(tables, identity) } else { Ok(()) }
    }

    /// The step when all journals are open, before anything is written to them.
    pub(crate) fn after_journals(&self) -> Result<(), OpenError> {
        if self.number == WITHOUT_JOURNALS { self.finish_migration() } else { Ok(()) }
    }

    /// The cluster version that the directory was prepared for.
    pub(crate) fn prepared(&self) -> ClusterVersion {
        let found = PREPARED.iter().find(|(number, _)| *number == self.number);
        found.map_or(ClusterVersion::UNSET, |(_, version)| *version)
    }

    /// Durably makes programs refuse the directory that don't support `version`.
    pub(crate) fn prepare(&self, version: ClusterVersion) -> Result<(), OpenError> {
        let Some((number, _)) = PREPARED.iter().find(|(_, prepared)| *prepared == version) else {
            unreachable!("cluster version {version} has no directory format of its own")
        };
        write(&self.file, *number)
    }

    fn finish_migration(&self) -> Result<(), OpenError> {
        write(&self.file, UNPREPARED)?;
        let path = self.file.display();
        tracing::info!(%path, "the data directory was migrated to a new format; older versions can no longer open it");
        Ok(())
    }
}

fn line(number: u8) -> String {
    format!("quorate data directory, format {number}")
}

fn write(file: &Path, number: u8) -> Result<(), OpenError> {
    filesystem::write_durably(file, &format!("{}\n", line(number)))
}
