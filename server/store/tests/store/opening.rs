//! Tests for opening a data directory: which directories are accepted, which are refused and with what error, and that
//! a refusal changes nothing.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::{
        fs::{FileExt, PermissionsExt},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use dynamo::{ident::NodeId, replica::ReplicaReply};
use store::{OpenError, Store, StoreConfig};

use crate::{
    damage::copy_directory,
    hints::{A, keep, list, object, one},
    process::{KillOnDrop, command, role, said, say},
    support::{CLUSTER, NODE, Worker, config, is_stored, open, put, values},
};

fn refusal(config: &StoreConfig) -> OpenError {
    Store::open(config).err().expect("it must be refused")
}

/// The contents of a directory that a refusal must not change: everything but the lock files, which record who has it
/// open.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut contents = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            contents.extend(self::contents(&entry.path()));
        } else if entry.file_name() != "LOCK" && entry.file_name() != "lock.mdb" {
            let mut content = fs::read(entry.path()).unwrap();
            // Opening may pad a file with zeros, so that no corrupt offset points past its end.
            while content.ends_with(&[0; 4096]) {
                content.truncate(content.len() - 4096);
            }
            content.truncate(content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
            contents.insert(entry.path(), content);
        }
    }
    contents
}

/// Creates and closes a small store with one record.
fn founded(directory: &Path) -> StoreConfig {
    let config = StoreConfig { max_bytes: Some(4 << 20), shards: Some(2), ..config(directory) };
    let store = open(&config);
    assert!(is_stored(&Worker::new(&store).one(put("k", "v"))));
    config
}

#[test]
fn who_a_node_is_and_its_layout_are_kept() {
    let directory = tempfile::tempdir().unwrap();
    let config = founded(directory.path());
    let store = Store::open(&config).unwrap();
    let identity = *store.identity();
    assert_eq!((identity.cluster, identity.node, identity.shards), (CLUSTER, NODE, 2));
    assert_ne!(identity.directory, [0; 16]);
    assert_eq!(store.layout().unwrap(), b"a layout");
    let layout = vec![0xee; 2_000_000];
    store.put_layout(2, &layout, 7).unwrap();
    drop(store);
    // The initial layout is ignored unless a new store is created.
    let store = Store::open(&StoreConfig { initial_layout: Some(b"another".to_vec()), ..config }).unwrap();
    assert_eq!((store.layout().unwrap(), *store.identity()), (layout, identity));
    assert_eq!(values(&store, "k"), Ok(vec!["v".into()]));
}

#[test]
fn a_second_process_is_refused_and_kill_9_frees_the_lock() {
    if let Some((_, directory)) = role() {
        let _store = open(&config(&directory));
        say("open");
        thread::sleep(Duration::from_secs(600));
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let name = "opening::a_second_process_is_refused_and_kill_9_frees_the_lock";
    let mut child = KillOnDrop(command(name, "hold", directory.path()).spawn().unwrap());
    assert_eq!(said(&mut child.0).next().as_deref(), Some("open"));
    let error = refusal(&config(directory.path()));
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    let process = child.0.id().to_string();
    assert!(error.to_string().contains(&process), "{error} does not name process {process}");
    drop(child);
    open(&config(directory.path()));
}

#[test]
fn the_same_process_is_refused_too() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&config(directory.path()));
    let error = refusal(&config(directory.path()));
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    drop(store);
    open(&config(directory.path()));
}

#[test]
fn nothing_is_founded_where_it_was_not_allowed_or_where_something_else_is() {
    let directory = tempfile::tempdir().unwrap();
    let error = refusal(&StoreConfig { initial_layout: None, ..config(directory.path()) });
    assert!(matches!(error, OpenError::Absent { .. }), "{error}");
    fs::write(directory.path().join("thesis.tex"), "chapter 1").unwrap();
    let error = refusal(&config(directory.path()));
    assert!(matches!(&error, OpenError::ForeignFiles { found, .. } if found == "thesis.tex"), "{error}");
    let error = refusal(&config(&directory.path().join("thesis.tex")));
    assert!(matches!(error, OpenError::Io { .. }), "{error}");
}

#[test]
fn an_error_after_files_were_created_does_not_deny_that() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("new");
    fs::create_dir(&path).unwrap();
    // A file where the new store is built.
    fs::write(path.join("founding"), "").unwrap();
    let error = refusal(&config(&path));
    assert!(matches!(error, OpenError::Io { .. }) && path.join("LOCK").exists(), "{error}");
    let text = error.to_string();
    assert!(text.contains("Files may have been created here") && !text.contains("Nothing was changed"), "{text}");
}

#[test]
fn a_founding_that_was_interrupted_is_done_again() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir_all(directory.path().join("founding/node")).unwrap();
    fs::write(directory.path().join("founding/node/data.mdb"), "half a page").unwrap();
    open(&config(directory.path()));
}

#[test]
fn directories_of_others_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let config = founded(directory.path());
    let before = contents(directory.path());
    let error = refusal(&StoreConfig { cluster: 1, ..config.clone() });
    assert!(matches!(error, OpenError::WrongIdentity { what: "cluster", .. }), "{error}");
    let error = refusal(&StoreConfig { node: NodeId(1), ..config.clone() });
    assert!(matches!(error, OpenError::WrongIdentity { what: "node", .. }), "{error}");
    let error = refusal(&StoreConfig { shards: Some(4), ..config.clone() });
    assert!(matches!(error, OpenError::Configuration(_)), "{error}");
    assert_eq!(contents(directory.path()), before);
    // A shard's files under another shard's name.
    let [first, second] = ["shard-0", "shard-1"].map(|name| directory.path().join("data").join(name));
    fs::rename(&first, directory.path().join("data/aside")).unwrap();
    fs::rename(&second, &first).unwrap();
    fs::rename(directory.path().join("data/aside"), &second).unwrap();
    let error = refusal(&config);
    assert!(matches!(error, OpenError::WrongIdentity { .. }), "{error}");
}

#[test]
fn other_formats_and_missing_files_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let config = founded(directory.path());
    let data = directory.path().join("data");
    let format = fs::read_to_string(data.join("FORMAT")).unwrap();
    fs::write(data.join("FORMAT"), format.replace("format 5", "format 9")).unwrap();
    let error = refusal(&config);
    assert!(matches!(&error, OpenError::OtherFormat { found, .. } if found.contains("format 9")), "{error}");
    fs::write(data.join("FORMAT"), format).unwrap();
    for lost in [
        "FORMAT",
        "node/data.mdb",
        "shard-1/data.mdb",
        "shard-1/journal",
        "shard-1",
        "node",
        "hints/data.mdb",
        "hints/journal",
        "hints",
    ] {
        let (from, to) = (data.join(lost), directory.path().join("elsewhere"));
        fs::rename(&from, &to).unwrap();
        let error = refusal(&config);
        assert!(matches!(error, OpenError::Missing { .. }), "{lost}: {error}");
        let _ = fs::remove_dir_all(&from);
        fs::rename(&to, &from).unwrap();
    }
    assert_eq!(values(&open(&config), "k"), Ok(vec!["v".into()]));
}

#[test]
fn a_directory_of_the_format_without_journals_is_brought_over_and_an_interrupted_change_goes_on() {
    let original = tempfile::tempdir().unwrap();
    let config = StoreConfig { shards: Some(2), ..config(original.path()) };
    let store = open(&config);
    let puts = (0..300).map(|number| put(&format!("old {number}"), vec![number as u8; 300])).collect();
    assert!(Worker::new(&store).run(puts).iter().all(is_stored));
    let hint = keep(A, "hinted", &object(1, "kept"));
    assert_eq!(one(&mut Worker::new(&store), hint), ReplicaReply::Stored);
    drop(store);
    let data = original.path().join("data");
    let parts = ["shard-0", "shard-1", "hints"].map(|part| format!("{part}/journal"));
    parts.iter().for_each(|journal| fs::remove_dir_all(data.join(journal)).unwrap());
    fs::write(data.join("FORMAT"), "quorate data directory, format 2\n").unwrap();
    // The state that a killed migration may leave: `created` journals, the last of them half created.
    for created in 0..=parts.len() {
        let directory = tempfile::tempdir().unwrap();
        copy_directory(original.path(), directory.path());
        for journal in &parts[..created] {
            let journal = directory.path().join("data").join(journal);
            fs::create_dir(&journal).unwrap();
            fs::write(journal.join("segment-0000000000000000"), "half of it").unwrap();
            fs::write(journal.join("unfinished"), "less").unwrap();
        }
        let config = StoreConfig { directory: directory.path().to_owned(), ..config.clone() };
        for _ in 0..2 {
            let store = open(&config);
            for number in 0..300 {
                let expected = vec![vec![number as u8; 300].into()];
                assert_eq!(values(&store, &format!("old {number}")), Ok(expected), "{created} journals were there");
            }
            assert_eq!(list(store.hints(), A, 10, 1 << 20).len(), 1);
            assert!(store.verify().is_sound() && !store.was_unclean());
            let format = fs::read_to_string(directory.path().join("data/FORMAT")).unwrap();
            assert_eq!(format, "quorate data directory, format 5\n");
        }
    }
}

#[test]
fn a_damaged_header_is_refused_and_nothing_is_changed() {
    let directory = tempfile::tempdir().unwrap();
    let config = founded(directory.path());
    for file in ["node/data.mdb", "shard-0/data.mdb", "shard-1/data.mdb"] {
        let path = directory.path().join("data").join(file);
        let sound = fs::read(&path).unwrap();
        let open_file = File::options().write(true).open(&path).unwrap();
        // Zeros over a header page; noise over one; a flipped bit in the magic number of the second.
        for (at, bytes) in [(0, vec![0; 4096]), (4096, vec![0xa5; 200]), (4096 + 16, vec![sound[4096 + 16] ^ 1])] {
            open_file.write_all_at(&bytes, at).unwrap();
            let before = contents(directory.path());
            let error = refusal(&config);
            assert!(matches!(error, OpenError::Damaged { .. }), "{file} at {at}: {error}");
            assert_eq!(contents(directory.path()), before);
            open_file.write_all_at(&sound[..8192], 0).unwrap();
        }
        open_file.set_len(5_000).unwrap();
        let error = refusal(&config);
        assert!(matches!(error, OpenError::Damaged { .. }), "{file} cut: {error}");
        fs::write(&path, sound).unwrap();
    }
    assert_eq!(values(&open(&config), "k"), Ok(vec!["v".into()]));
}

#[test]
fn new_folders_around_a_store_are_durable() {
    if let Some((_, directory)) = role() {
        drop(open(&config(&directory.join("new/and/newer"))));
        return say("founded");
    }
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("calls");
    let this = command("opening::new_folders_around_a_store_are_durable", "found", directory.path());
    let mut traced = std::process::Command::new("strace");
    traced.args(["-f", "-y", "-e", "trace=fsync", "-o"]).arg(&log).arg(this.get_program()).args(this.get_args());
    traced.envs(this.get_envs().filter_map(|(key, value)| Some((key, value?))));
    let traced = traced.output();
    if !traced.as_ref().is_ok_and(|output| output.status.success()) {
        crate::harness::skip("seeing what is made durable needs strace, and the right to use it");
        return;
    }
    let calls = fs::read_to_string(&log).unwrap();
    let root = directory.path().canonicalize().unwrap();
    for folder in ["", "new", "new/and", "new/and/newer"] {
        let folder = root.join(folder);
        let call = format!("<{}>)", folder.display().to_string().trim_end_matches('/'));
        assert!(calls.contains(&call), "{} was not synced", folder.display());
    }
}

#[test]
fn a_directory_of_another_user_is_refused() {
    if let Some((_, directory)) = role() {
        let error = refusal(&config(&directory));
        assert!(matches!(&error, OpenError::Io { .. }), "{error}");
        assert!(error.to_string().contains("belongs to user 0, and this process runs as user 65534"), "{error}");
        return say("refused");
    }
    let directory = tempfile::tempdir().unwrap();
    founded(directory.path());
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o700)).unwrap();
    let mut command = command("opening::a_directory_of_another_user_is_refused", "open", directory.path());
    let Ok(child) = command.uid(65_534).gid(65_534).spawn() else {
        crate::harness::skip("only root can become another user");
        return;
    };
    let mut child = KillOnDrop(child);
    assert_eq!(said(&mut child.0).collect::<Vec<_>>(), ["refused"]);
}

#[test]
fn an_overlay_file_system_is_refused_unless_forced() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| {
        let path = directory.path().join(name);
        fs::create_dir(&path).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (lower, upper, work, merged) = (at("lower"), at("upper"), at("work"), at("merged"));
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    let mount =
        std::process::Command::new("mount").args(["-t", "overlay", "overlay", "-o", &options, &merged]).output();
    if !mount.is_ok_and(|output| output.status.success()) {
        crate::harness::skip("mounting an overlay needs root and a kernel that has it");
        return;
    }
    let config = config(&Path::new(&merged).join("node"));
    let refused = Store::open(&StoreConfig { is_filesystem_forced: false, ..config.clone() }).err();
    let forced = Store::open(&config).map(drop);
    let _ = std::process::Command::new("umount").args(["-l", &merged]).status();
    assert!(matches!(&refused, Some(OpenError::UnsafeFilesystem { kind: "overlayfs", .. })), "{refused:?}");
    forced.unwrap();
}

#[test]
fn closing_answers_what_was_taken_and_takes_nothing_more() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&config(directory.path()));
    let began = Instant::now();
    let mut worker = Worker::new(&store);
    assert!(worker.run((0..500).map(|number| put(&format!("{number}"), "v")).collect()).iter().all(is_stored));
    drop(worker);
    store.close();
    assert!(began.elapsed() < Duration::from_secs(600));
    assert_eq!(open(&config(directory.path())).status().records(), 500);
}
