//! Tests that opening a store syncs every parent folder on its path. If a power cut lost a folder's directory entry,
//! everything in it would be lost too. An `LD_PRELOAD` library reports which folders were synced.

use std::{collections::BTreeSet, fs, path::Path};

use crate::{
    process::{KillOnDrop, command, preloadable, role, said, say},
    support::{config, open},
};

const SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
int fsync(int fd) {
  char name[64], path[4096];
  snprintf(name, sizeof name, "/proc/self/fd/%d", fd);
  ssize_t length = readlink(name, path, sizeof path - 1);
  int log = open(getenv("SYNCED"), O_WRONLY | O_CREAT | O_APPEND, 0600);
  if (length < 0 || log < 0) abort();
  path[length] = '\n';
  if (write(log, path, length + 1) != length + 1) abort();
  close(log);
  return ((int (*)(int))dlsym(RTLD_NEXT, "fsync"))(fd);
}
"#;

#[test]
fn a_start_makes_durable_every_folder_on_the_way_to_the_store() {
    if let Some((_, directory)) = role() {
        drop(open(&config(&directory)));
        return say("opened");
    }
    let folder = tempfile::tempdir().unwrap();
    let Some(library) = preloadable(folder.path(), SHIM) else {
        return crate::harness::skip("which folders are made durable: no C compiler");
    };
    let base = folder.path().canonicalize().unwrap();
    let store = base.join("made/with/the store");
    // The second start simulates a node that was killed right after renaming its new store into place.
    for start in ["founding", "again"] {
        let log = base.join(start);
        let name = "parent_directories::a_start_makes_durable_every_folder_on_the_way_to_the_store";
        let mut child = command(name, start, &store);
        let mut child = KillOnDrop(child.env("LD_PRELOAD", &library).env("SYNCED", &log).spawn().unwrap());
        assert_eq!(said(&mut child.0).collect::<Vec<_>>(), ["opened"]);
        let text = fs::read_to_string(&log).unwrap();
        let synced: BTreeSet<&Path> = text.lines().map(Path::new).collect();
        for folder in store.ancestors().take_while(|folder| folder.starts_with(&base)) {
            assert!(synced.contains(folder), "{start}: {} was not made durable: {synced:?}", folder.display());
        }
    }
}
