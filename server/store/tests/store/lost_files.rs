//! A store whose files are deleted or replaced while it is open acknowledges no more writes.

use std::{
    fs,
    os::unix::fs::{FileExt, symlink},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use dynamo::replica::ReplicaReply;
use store::{Health, Store, StoreConfig};

use crate::{
    harness::TEST_TIMEOUT,
    support::{self, Worker, address, is_stored, put, values, view_of},
};

const CAUSE: &str = "was deleted, replaced or unmounted";
const SEGMENT: &str = "data/shard-0/journal/segment-0000000000000000";

fn open(directory: &Path) -> Store {
    let store = support::open(&StoreConfig { shards: Some(1), ..support::config(directory) });
    assert!(is_stored(&Worker::new(&store).one(put("before", "value"))));
    store
}

fn aside(path: &Path) -> PathBuf {
    path.with_extension("aside")
}

fn delete(path: &Path) {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
}

fn move_away(path: &Path) {
    fs::rename(path, aside(path)).unwrap();
}

fn swap_for_copy(path: &Path) {
    move_away(path);
    assert!(Command::new("cp").arg("-R").arg(aside(path)).arg(path).status().unwrap().success());
}

/// Waits until every part of the store has failed, and checks that it says why.
fn await_failure(store: &Store) {
    let began = Instant::now();
    while store.status().is_sound() || store.hints().status().health == Health::Sound {
        assert!(began.elapsed() < TEST_TIMEOUT, "the loss was not noticed");
        thread::sleep(Duration::from_millis(20));
    }
    let health = &store.status().shards[0].health;
    assert!(matches!(health, Health::Failed(what) if what.contains(CAUSE)), "{health:?}");
    assert!(!is_stored(&Worker::new(store).one(put("after", "value"))));
}

#[test]
fn the_first_write_after_a_loss_is_refused_and_reads_go_on() {
    for part in ["", "data/shard-0/data.mdb", "data/shard-0/journal", SEGMENT] {
        for harm in [delete, move_away, swap_for_copy] {
            let folder = tempfile::tempdir().unwrap();
            let root = folder.path().join("node");
            let store = open(&root);
            harm(&if part.is_empty() { root } else { root.join(part) });
            assert!(!is_stored(&Worker::new(&store).one(put("after", "value"))), "{part}");
            assert!(!store.status().is_sound());
            assert_eq!(values(&store, "before").unwrap(), ["value"]);
        }
    }
}

#[test]
fn an_idle_store_notices_the_loss_of_any_part() {
    let parts = [SEGMENT, "data/hints", "data/hints/data.mdb", "data/node/data.mdb", "data/FORMAT"];
    let folder = tempfile::tempdir().unwrap();
    let open_and_harm = |(number, part): (usize, &str)| {
        let root = folder.path().join(number.to_string());
        let store = open(&root);
        delete(&root.join(part));
        store
    };
    let stores: Vec<Store> = parts.into_iter().enumerate().map(open_and_harm).collect();
    stores.iter().for_each(await_failure);
}

/// A store whose data file has just been overwritten with a copy from several checkpoints ago.
fn overwritten(directory: &Path) -> Store {
    let (store, path) = (open(directory), directory.join("data/shard-0/data.mdb"));
    let older = fs::read(&path).unwrap();
    for key in ["first", "second", "third"] {
        assert!(is_stored(&Worker::new(&store).one(put(key, "value"))));
        assert!(store.verify().is_sound());
    }
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&older, 0).unwrap();
    store
}

#[test]
fn an_overwritten_data_file_is_named_whether_a_reader_or_the_writer_meets_it_first() {
    for is_reader_first in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let store = overwritten(folder.path());
        let write = || {
            let reply = Worker::new(&store).one(put("after", "value"));
            assert!(matches!(&reply, ReplicaReply::Failed(it) if it.message.contains(CAUSE)), "{reply:?}");
        };
        if !is_reader_first {
            write();
        }
        let view = view_of(&address("first").store_key);
        let step = store.continue_scrub(view.prefix, view.bits);
        assert!(step.ok().is_none_or(|step| step.is_missing), "the reader must meet the damage");
        write();
        let health = &store.status().shards[0].health;
        assert!(matches!(health, Health::Damaged(what) if what.contains(CAUSE)), "{health:?}");
    }
}

#[test]
fn metadata_is_not_stored_in_a_deleted_file() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    delete(&folder.path().join("data/node"));
    assert!(store.put_known_peers(b"peers").is_err());
}

#[test]
fn a_journal_on_another_path_is_checked_there() {
    let folder = tempfile::tempdir().unwrap();
    let (root, elsewhere) = (folder.path().join("node"), folder.path().join("journal"));
    open(&root).close();
    fs::rename(root.join("data/shard-0/journal"), &elsewhere).unwrap();
    symlink(&elsewhere, root.join("data/shard-0/journal")).unwrap();
    let store = open(&root);
    swap_for_copy(&elsewhere);
    assert!(!is_stored(&Worker::new(&store).one(put("after", "value"))));
}

#[test]
fn a_link_to_the_directory_must_stay() {
    let folder = tempfile::tempdir().unwrap();
    let (root, link) = (folder.path().join("node"), folder.path().join("link"));
    fs::create_dir(&root).unwrap();
    symlink(&root, &link).unwrap();
    let store = open(&link);
    fs::remove_file(&link).unwrap();
    await_failure(&store);
}
