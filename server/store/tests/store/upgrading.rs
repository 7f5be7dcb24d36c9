//! Tests that data directories written by earlier releases (`tests/compat/directories`) are migrated completely, even
//! if the process is killed at any of its flushes, or the disk is full.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use dynamo::{ident::NodeId, peer::PartitionStatus};
use store::{Store, StoreConfig};

use crate::{
    damage::copy_directory,
    disk::{Disk, fill_file},
    process::{KillOnDrop, command, preloadable, role, said, say},
};

const ARCHIVES: [&str; 3] = ["format-2", "format-3", "format-4"];

/// C source of a preloaded library that ends the process before the flush whose number is in an environment variable.
const KILLER: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/killer.c"));

/// Unpacks an archive, and returns the data directory of its first node.
fn unpack(archive: &str, folder: &Path) -> PathBuf {
    let path = format!("{}/../../tests/compat/directories/{archive}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let unpacked = Command::new("tar").args(["--no-same-owner", "-xzf", &path, "-C"]).arg(folder).arg("./n1").status();
    assert!(unpacked.unwrap().success());
    folder.join("n1")
}

fn open(directory: &Path) -> Store {
    let identity = Store::read_identity(directory).unwrap().unwrap();
    let config = StoreConfig::new(directory, identity.cluster, identity.node);
    Store::open(&StoreConfig { is_filesystem_forced: true, ..config }).unwrap()
}

/// Returns a directory's partitions, after checking their totals against the records, and the number of hints per
/// target node.
fn content(directory: &Path) -> (Vec<PartitionStatus>, Vec<(NodeId, u64)>) {
    let store = open(directory);
    let report = store.verify();
    assert!(report.is_sound() && store.status().is_sound() && store.status().records() > 0, "{report:?}");
    let hints = store.hints().backlog().into_iter().map(|(node, usage)| (node, usage.records)).collect();
    (store.partition_statuses(), hints)
}

/// True if a shard has records packed into blocks, which earlier releases would not find.
fn has_blocks(directory: &Path) -> bool {
    ["shard-0", "shard-1"].into_iter().any(|shard| {
        let (file, name) = (fs::read(directory.join("data").join(shard).join("data.mdb")).unwrap(), b"blocks");
        // LMDB's description of a table follows its name, and has the number of entries at offset 32.
        let is_filled = |entry: &[u8]| entry.starts_with(name) && entry[name.len() + 32..] != [0; 8];
        file.windows(name.len() + 40).any(is_filled)
    })
}

#[test]
fn a_change_of_format_that_is_killed_at_any_flush_goes_on_and_hides_nothing_from_the_version_before() {
    if let Some((_, directory)) = role() {
        drop(open(&directory));
        return say("closed");
    }
    let name =
        "upgrading::a_change_of_format_that_is_killed_at_any_flush_goes_on_and_hides_nothing_from_the_version_before";
    let mut wrote_blocks = false;
    for (number, archive) in ARCHIVES.into_iter().enumerate() {
        let folder = tempfile::tempdir().unwrap();
        let Some(killer) = preloadable(folder.path(), KILLER) else {
            return crate::harness::skip("killed upgrades: no C compiler");
        };
        let original = unpack(archive, folder.path());
        fs::remove_file(original.join("ballast")).unwrap();
        let format = |directory: &Path| fs::read_to_string(directory.join("data/FORMAT")).unwrap();
        let mut contents = Vec::new();
        // A small run is killed at every tenth flush, and at other ones in each archive.
        let step = (1.0 / crate::harness::times()).ceil().min(10.0) as usize;
        for flush in (3 * number % step..).step_by(step) {
            assert!(flush < 500, "{archive}: the process never got to its end");
            let copy = tempfile::tempdir().unwrap();
            copy_directory(&original, copy.path());
            let mut child = command(name, "opening", copy.path());
            let mut child =
                KillOnDrop(child.env("LD_PRELOAD", &killer).env("KILLED_AT", flush.to_string()).spawn().unwrap());
            let has_closed = said(&mut child.0).count() > 0;
            drop(child);
            let (is_old, has_blocks) = (format(copy.path()) == format(&original), has_blocks(copy.path()));
            assert!(!(is_old && has_blocks), "{archive}, killed at flush {flush}");
            wrote_blocks |= has_blocks;
            contents.push(content(copy.path()));
            if has_closed {
                assert!(!is_old && flush > 10, "{archive}: {flush} flushes");
                break;
            }
        }
        let whole = content(&original);
        assert_eq!(
            contents.iter().position(|content| *content != whole),
            None,
            "{archive}: the flush that lost something"
        );
    }
    assert!(wrote_blocks, "no journal had new keys, so the order of the steps was not tested");
}

#[test]
fn on_a_full_disk_the_ballast_makes_room_for_a_change_of_format() {
    for archive in ARCHIVES {
        let folder = tempfile::tempdir().unwrap();
        let Some(disk) = Disk::mount(folder.path(), 96) else {
            return crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        };
        let directory = unpack(archive, disk.path());
        // The archive has it as a hole.
        let ballast = directory.join("ballast");
        fs::write(&ballast, fs::read(&ballast).unwrap()).and_then(|()| fs::File::open(&ballast)?.sync_all()).unwrap();
        fill_file(&disk.path().join("hog"));
        assert!(content(&directory) == content(&unpack(archive, folder.path())), "{archive}");
    }
}
