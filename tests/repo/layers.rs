//! Tests the layering of the modules inside each crate: a module may import only from lower layers.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tests::repository;

/// The layers of `dynamo`: a file may use only files of a lower rank.
const DYNAMO_RANKS: &[(&str, u8)] = &[
    ("bug", 0),
    ("codec", 0),
    ("cpu_cache", 0),
    ("tick", 0),
    ("ident", 0),
    ("hlc", 0),
    ("random", 0),
    ("peer_health", 1),
    ("hedging", 1),
    ("upgrade", 1),
    ("transaction", 1),
    ("segment", 1),
    ("range_read", 1),
    ("layout", 1),
    ("ring", 2),
    ("departures", 2),
    ("staging", 2),
    ("version", 2),
    ("operation", 2),
    ("peer", 3),
    ("region_role", 3),
    ("rebalance_progress", 4),
    ("planner", 5),
    ("acceptor", 3),
    ("access", 3),
    ("settings", 3),
    ("autopilot", 6),
    ("proposer", 4),
    ("record", 3),
    ("token", 3),
    ("crdt", 3),
    ("reserved", 4),
    ("region_codec", 5),
    ("custody", 4),
    ("command", 5),
    ("group", 4),
    ("local_partitions", 4),
    ("quorum", 4),
    ("replica", 4),
    ("merkle", 5),
    ("index", 5),
    ("reap", 5),
    ("hint", 5),
    ("cluster_time", 6),
    ("coordinator", 6),
    ("watch", 6),
    ("feed", 6),
    ("round", 6),
    ("exchange", 7),
    ("handoff", 7),
    ("rebuild", 7),
    ("rebalance", 8),
    ("maintenance", 9),
];

/// The layers of the Rust client. The bindings for other languages are on top, and no lower layer may use them.
const SDK_RANKS: &[(&str, u8)] = &[
    ("error", 0),
    ("random", 0),
    ("events", 0),
    ("bytes_in", 0),
    ("deadline", 0),
    ("cluster_clock", 0),
    ("operators", 0),
    ("context", 1),
    ("client_level", 1),
    ("credentials", 1),
    ("url", 2),
    ("recent_reads", 1),
    ("routing", 1),
    ("trace", 1),
    ("submission", 2),
    ("open_calls", 1),
    ("unsent", 1),
    ("found", 2),
    ("entry", 2),
    ("retry", 2),
    ("transport", 2),
    ("update_queue", 3),
    ("engine", 3),
    ("driver", 4),
    ("machine", 4),
    ("builder", 5),
    ("read_cache", 5),
    ("view", 5),
    ("session", 6),
    ("handle", 7),
    ("many", 8),
    ("request", 8),
    ("bucket", 9),
    ("expiry", 10),
    ("types", 10),
    ("lock", 10),
    ("scan", 10),
    ("list", 11),
    ("update", 10),
    ("single_value", 11),
    ("expire", 12),
    ("client", 11),
    ("group", 12),
    ("node", 12),
    ("watch", 12),
    ("feed", 12),
    ("ranking", 13),
    ("buckets", 13),
    ("index", 12),
    ("transaction", 14),
    ("frontend", 14),
    ("codec", 13),
    ("testing", 14),
    ("bridge", 15),
];

/// The order of modules inside the server, by the same rule. What a module needs from one above it is passed to it.
const SERVER_RANKS: &[(&str, u8)] = &[
    ("config", 0),
    ("process", 1),
    ("range_reads", 1),
    ("membership", 2),
    ("gossip", 3),
    ("peer", 3),
    ("access", 4),
    ("maintenance", 5),
    ("worker", 6),
    ("rpc", 7),
];

/// The layers of `control`.
const CONTROL_RANKS: &[(&str, u8)] = &[
    ("sync", 0),
    ("members", 0),
    ("regions", 0),
    ("listing", 1),
    ("tables", 1),
    ("state", 2),
    ("host", 3),
    ("indexes", 3),
    ("transactions", 3),
    ("survey", 4),
    ("upgrade", 5),
    ("lock_out", 6),
    ("ring", 7),
    ("reaper", 7),
    ("autopilot", 8),
];

/// The layers of the daemon.
const DAEMON_RANKS: &[(&str, u8)] = &[
    ("certificates", 0),
    ("config", 0),
    ("host", 0),
    ("identity", 0),
    ("init", 0),
    ("log", 0),
    ("signals", 0),
    ("background", 1),
    ("buckets", 1),
    ("regions", 1),
    ("rpc", 2),
    ("metrics", 3),
    ("node", 4),
];

/// The layers of the store, by the same rule. Its `lib.rs` describes them.
const STORE_RANKS: &[(&str, u8)] = &[
    ("bug", 0),
    ("error", 0),
    ("limits", 0),
    ("wall_clock", 0),
    ("config", 1),
    ("disk", 1),
    ("format", 1),
    ("watch_waiters", 1),
    ("group_commit", 2),
    ("recent_reads", 2),
    ("recent_writes", 2),
    ("lmdb", 3),
    ("wal", 4),
    ("migrate", 5),
    ("directory", 6),
    ("feed", 6),
    ("expiry", 6),
    ("index", 6),
    ("merkle", 6),
    ("shard", 7),
    ("hints", 8),
    ("scrub", 8),
    ("api", 9),
    ("tests", 10),
];

/// The modules inside each layer of the store, lowest first: a module may use only those before it.
const STORE_MODULES: &[(&str, &str)] = &[
    ("disk", "filesystem directory_lock ballast health waits read_pool"),
    ("format", "partitioning compressed block key sorted_entries changeset changeset_codec"),
    ("group_commit", "latency polling completion pipelines queue replies"),
    (
        "lmdb",
        "schema metadata lock_file compression_state file_state mapping traits page header cursor pages outline prefetch audit \
         free_list carving dictionaries packing compression packing_writer guard space tables",
    ),
    (
        "wal",
        "record_cache overlay shared_tables read_view edit prefetch abort_reason checkpoint_policy commit_log \
         recovery compaction",
    ),
    ("expiry", "entry index query"),
    ("index", "entries gaps jobs sorted ranking"),
    ("merkle", "forest change_log listing recount recovery"),
    (
        "shard",
        "view_feed drop_cursors state bucket_sizes index_jobs index_updates index_settling rows writer adoption \
         bucket_count indexing feed_upkeep expiry_upkeep idle_work writer_loop compaction",
    ),
    ("hints", "environment shared rows writer handle reading noting scrub compaction"),
    ("scrub", "full incremental progress salvage"),
    (
        "api",
        "compaction_schedule compactor watchdog store cold_reads compression feed cluster_state \
         disk_usage disk_contents partitions sampling status tree_queries snapshot scan listing secondary rankings sweep \
         scrub",
    ),
];

/// The layers of `server/admin/operations`.
const ADMIN_RANKS: &[(&str, u8)] = &[
    ("regions", 2),
    ("encoding", 0),
    ("error", 0),
    ("format", 0),
    ("client", 1),
    ("fields", 1),
    ("autopilot", 2),
    ("clients", 2),
    ("backup", 2),
    ("coverage", 2),
    ("disk_use", 2),
    ("drain", 2),
    ("hot_keys", 2),
    ("indexes", 2),
    ("key_inspection", 2),
    ("kv", 2),
    ("load", 2),
    ("repair", 2),
    ("ring", 2),
    ("settings", 2),
    ("slow_requests", 2),
    ("transaction", 2),
    ("upgrade", 2),
    ("users", 2),
    ("bucket", 3),
    ("limits", 3),
    ("reap", 3),
    ("status", 3),
];

#[test]
fn ideas_in_dynamo_build_on_each_other_in_one_direction() {
    check_ranks("dynamo/src/", DYNAMO_RANKS);
}

#[test]
fn modules_of_the_client_build_on_each_other_in_one_direction() {
    check_ranks("sdk-rust/src/", SDK_RANKS);
}

#[test]
fn modules_of_the_server_import_each_other_in_one_direction() {
    check_ranks("server/node/src/", SERVER_RANKS);
}

#[test]
fn modules_of_control_import_each_other_in_one_direction() {
    check_ranks("control/src/", CONTROL_RANKS);
}

#[test]
fn modules_of_the_daemon_import_each_other_in_one_direction() {
    check_ranks("server/node/daemon/src/", DAEMON_RANKS);
}

#[test]
fn layers_of_the_store_import_each_other_in_one_direction() {
    check_ranks("server/store/src/", STORE_RANKS);
}

#[test]
fn modules_inside_a_layer_of_the_store_import_each_other_in_one_direction() {
    let (mut modules, mut uses) = (0, 0);
    for file in repository::sources() {
        let Some(path) = file.strip_prefix("server/store/src/") else { continue };
        let names: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        if names == ["lib"] || matches!(names[..], [.., "tests"] | [_, "tests", _] | [_, _, "bugs"]) {
            continue;
        }
        let text = repository::read(&file);
        // Through a re-export or the name of its own layer, a module could reach a sibling unnoticed.
        for name in names_from_root(&text, names.len()) {
            let is_other_layer = name != names[0] && STORE_RANKS.iter().any(|(layer, _)| *layer == name);
            assert!(is_other_layer, "{file} uses crate::{name}: name the layer that defines it, or use `super::`");
        }
        let order = STORE_MODULES.iter().find(|(layer, _)| *layer == names[0]).map_or("", |(_, order)| *order);
        let rank = |module: &str| order.split(' ').position(|other| other == module);
        let Some(&module) = names.get(1) else {
            assert!(order.is_empty() || !production_code(&text).contains("use "), "{file} may only declare modules");
            continue;
        };
        let own = rank(module).unwrap_or_else(|| panic!("{file}: give {module} a place in STORE_MODULES"));
        // Seen from the layer, as if it were a crate of its own.
        for other in names_from_root(&text.replace("crate::", "outside::"), names.len() - 1) {
            assert!(rank(&other).is_none_or(|rank| rank <= own), "{file} may not use {other}, which comes after it");
            uses += 1;
        }
        modules += usize::from(names.len() == 2);
    }
    let listed: usize = STORE_MODULES.iter().map(|(_, order)| order.split(' ').count()).sum();
    assert_eq!(listed, modules, "STORE_MODULES lists modules that the store does not have");
    assert!(uses > modules, "hardly any module of the store uses a sibling, so this rule read them wrongly");
}

#[test]
fn modules_of_admin_import_each_other_in_one_direction() {
    check_ranks("server/admin/operations/src/", ADMIN_RANKS);
}

/// Checks that the files of each module of a crate use only modules of a smaller rank, tests apart.
fn check_ranks(folder: &str, ranks: &[(&str, u8)]) {
    let ranks: BTreeMap<&str, u8> = ranks.iter().copied().collect();
    let exports = exports(&repository::read(format!("{folder}lib.rs")));
    let (mut modules, mut uses) = (BTreeSet::new(), 0);
    for file in repository::sources() {
        let Some(path) = file.strip_prefix(folder).filter(|path| *path != "lib.rs") else { continue };
        let names: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        let module = names[0].to_owned();
        let rank = *ranks.get(&*module).unwrap_or_else(|| panic!("{file}: give {module} a rank"));
        modules.insert(module.clone());
        if path.ends_with("/tests.rs") || path.contains("/tests/") {
            continue;
        }
        for name in names_from_root(&repository::read(&file), names.len()) {
            let other = exports.get(&name).unwrap_or(&name);
            let Some(other_rank) = ranks.get(&**other).filter(|_| *other != module) else { continue };
            assert!(*other_rank < rank, "{file} may not use {other}, whose rank is not smaller");
            uses += 1;
        }
    }
    let gone: Vec<_> = ranks.keys().filter(|module| !modules.contains(**module)).collect();
    assert!(gone.is_empty(), "{folder} has no modules {gone:?} any more: take away their ranks");
    assert!(uses > modules.len(), "{folder}: hardly any module uses another, so this rule read them wrongly");
}

/// The modules behind the names that the root of a crate exports.
fn exports(root: &str) -> BTreeMap<String, String> {
    let mut exports = BTreeMap::new();
    for statement in root.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let Some((module, names)) = statement.split_once("::") else { continue };
        let last_names = names.split(',').filter_map(|path| path.rsplit("::").next());
        exports.extend(
            last_names.flat_map(|name| name.split(is_no_name)).map(|name| (name.to_owned(), module.to_owned())),
        );
    }
    exports
}

/// The first names of all paths from the root of a crate: `a` and `b` of `use crate::{a::c, b}`. Code that only tests
/// have does not count. `depth` is the number of names in the path of the file's module: that many `super` lead to the
/// root as well.
fn names_from_root(text: &str, depth: usize) -> BTreeSet<String> {
    let code = production_code(text).replace(&"super::".repeat(depth), "crate::");
    let first_name = |path: &str| path.trim_start().split(is_no_name).next().map(str::to_owned);
    let mut names = BTreeSet::new();
    for rest in code.split("crate::").skip(1) {
        let Some(group) = rest.strip_prefix('{') else {
            names.extend(first_name(rest));
            continue;
        };
        let (mut open, mut start) = (0, 0);
        for (at, c) in group.char_indices() {
            match c {
                '{' => open += 1,
                '}' if open > 0 => open -= 1,
                '}' | ',' if open == 0 => {
                    names.extend(first_name(&group[start..at]));
                    start = at + 1;
                    if c == '}' {
                        break;
                    }
                }
                _ => {}
            }
        }
    }
    // Behind the last comma of a group.
    names.remove("");
    names
}

fn is_no_name(c: char) -> bool {
    !c.is_alphanumeric() && c != '_'
}

/// A file's code without comments and without what only tests have. Modules inside the file lose one `super`, as if their code stood outside.
fn production_code(text: &str) -> String {
    let (mut code, mut is_inline) = (String::new(), false);
    let mut lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    while let Some(line) = lines.next() {
        if line.trim_start() == "#[cfg(test)]" {
            let end = format!("{}}}", &line[..line.len() - line.trim_start().len()]);
            let item = lines.find(|line| !line.trim_start().starts_with("#["));
            let is_block = item.is_some_and(|item| item.ends_with('{'));
            let is_whole = item.is_some_and(|item| item.ends_with(['}', ';']));
            if !is_whole {
                lines.find(|line| if is_block { *line == end } else { line.ends_with(';') });
            }
            continue;
        }
        is_inline = (is_inline || line.starts_with("mod ") && line.ends_with('{')) && line != "}";
        code.push_str(&if is_inline { line.replacen("super::", "", 1) } else { line.to_owned() });
        code.push('\n');
    }
    code
}

#[test]
fn every_way_to_write_an_import_is_read() {
    let code = "//! See [`crate::doc`].
use super::one::One;
use crate::{
    two::{Two, inner::crate_like},
    three,
};
use dynamo::ring;
fn four() { crate::four::call(); }
mod inline {
    use super::own;
}
#[cfg(test)]
use crate::tests_only;
#[cfg(test)]
mod tests {
    use crate::tests_only;
}
pub(crate) use crate::six;
";
    let names = |code, depth| names_from_root(code, depth).into_iter().collect::<Vec<_>>().join(" ");
    assert_eq!(names(code, 1), "four one six three two");
    assert_eq!(names("use super::sibling;\nuse super::super::two::Two;", 2), "two");
}
