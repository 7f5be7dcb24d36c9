//! Lint tests for the repository's conventions, such as allowed dependencies, the maximum file length, that the
//! README's commands exist, and that generated code is up to date. Nothing here runs the product.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use quorate_tests::repository;

/// The allowed dependencies of the crates that the simulator runs or that applications compile, apart from development
/// dependencies. Any other is rejected, so that adding one is a deliberate decision made in this table.
const MAY_DEPEND: &[(&str, &[&str])] = &[
    (
        "dynamo",
        &[
            "blake3",
            "branches",
            "bytes",
            "hashbrown",
            "md5",
            "rustc-hash",
            "serde",
            "serde_json",
            "slab",
            "thiserror",
            "xxhash-rust",
        ],
    ),
    (
        "sdk-rust",
        &[
            "base64",
            "bytes",
            "capnp",
            "capnp-rpc",
            "encoding_rs",
            "futures-util",
            "getrandom",
            "percent-encoding",
            "quick_cache",
            "quorate-dynamo",
            "quorate-otlp",
            "quorate-schema",
            "quorate-wire",
            "serde",
            "serde_json",
            "thiserror",
            "tokio",
            "tracing",
        ],
    ),
    // No runtime, sockets or storage engine, so that a simulator can run it.
    (
        "control",
        &[
            "bytes",
            "futures-util",
            "parking_lot",
            "quorate-dynamo",
            "quorate-reports",
            "quorate-schema",
            "tracing",
            "xxhash-rust",
        ],
    ),
    // Bindings: conversions and waking. Whatever knows the protocol is in the client.
    ("sdk-python", &["bytes", "pyo3", "quorate", "rustix"]),
    ("sdk-node", &["bytes", "napi", "napi-derive", "quorate"]),
];

/// The folders of `server/`, from the lowest layer to the highest.
const SERVER_LAYERS: [&str; 5] = ["store", "node", "admin", "gateways", "cli"];

/// Lines after which a file wants splitting.
const FILE_LINES_MAX: usize = 800;

/// Files that are longer than that today, with their length. The numbers may only go down.
const FILE_LINES_KNOWN: &[(&str, usize)] = &[];

/// Half of the files are at most this long.
const FILE_LINES_MEDIAN_MAX: usize = 200;

fn section_names(manifest: &str, section: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut inside = false;
    for line in manifest.lines() {
        if let Some(header) = line.strip_prefix('[') {
            // What only some platforms need counts like the rest.
            let header = header.trim_end();
            inside = header == format!("{section}]")
                || header.starts_with("target.") && header.ends_with(&format!(".{section}]"));
        } else if inside && !line.trim().is_empty() && !line.starts_with('#') {
            let name = line.split(['.', ' ', '=']).next().expect("a split has a first part");
            names.push(name.to_owned());
        }
    }
    names
}

#[test]
fn crates_depend_only_on_what_the_list_allows() {
    for (folder, allowed) in MAY_DEPEND {
        let dependencies = section_names(&repository::read(format!("{folder}/Cargo.toml")), "dependencies");
        assert!(!dependencies.is_empty(), "{folder}: the manifest lists no dependency, so this rule read it wrongly");
        for name in dependencies {
            assert!(allowed.contains(&name.as_str()), "{folder} may not depend on {name}: see MAY_DEPEND");
        }
    }
}

#[test]
fn the_crates_of_the_server_depend_only_on_their_own_layer_and_lower_ones() {
    let mut crates = BTreeMap::new();
    for file in repository::files().iter().filter(|file| file.ends_with("Cargo.toml")) {
        let Some(folder) = file.strip_prefix("server/").and_then(|rest| rest.split('/').next()) else { continue };
        let layer = SERVER_LAYERS.iter().position(|layer| *layer == folder).expect("every crate is in a layer");
        let manifest = repository::read(file);
        let name = manifest.lines().find_map(|line| line.strip_prefix("name = ")).expect("a package has a name");
        crates.insert(name.trim_matches('"').to_owned(), (layer, section_names(&manifest, "dependencies")));
    }
    for (name, (layer, dependencies)) in &crates {
        for dependency in dependencies {
            let is_higher = crates.get(dependency).is_some_and(|(other, _)| other > layer);
            assert!(!is_higher, "{name} may not depend on {dependency}, which is in a higher layer");
        }
    }
    // Scripts run in the proxy, and must not reach a node's files and secrets.
    let (_, of_proxy) = &crates["quorate-redis"];
    assert!(of_proxy.iter().filter_map(|name| crates.get(name)).all(|(layer, _)| SERVER_LAYERS[*layer] == "admin"));
}

#[test]
fn the_command_uses_the_client_behind_one_module() {
    let mut users = Vec::new();
    for file in repository::sources().into_iter().filter(|file| file.starts_with("server/cli/src/")) {
        let text = repository::read(&file);
        if text.lines().any(|line| !line.trim_start().starts_with("//") && mentions_crate(line, "quorate")) {
            users.push(file);
        }
    }
    users.retain(|file| file != "server/cli/src/client.rs");
    assert!(users.is_empty(), "only server/cli/src/client.rs may use the SDK, but these do: {users:?}");
}

/// Whether a line of code names a crate in a path: `quorate::`, `use quorate;`.
fn mentions_crate(line: &str, name: &str) -> bool {
    line.match_indices(name).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = &line[at + name.len()..];
        !before.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':' || c == '"') && after.starts_with("::")
    })
}

#[test]
fn dynamo_is_pure() {
    let root = repository::read("dynamo/src/lib.rs");
    assert!(root.contains("#![no_std]"), "dynamo must be no_std");
    assert!(root.contains("#![forbid(unsafe_code)]"), "dynamo must forbid unsafe code");
    for file in repository::sources().into_iter().filter(|file| file.starts_with("dynamo/src/")) {
        let text = repository::read(&file);
        let production = text.split("#[cfg(test)]\nmod ").next().expect("a split has a first part");
        if file.ends_with("/tests.rs") || file.contains("/tests/") {
            continue;
        }
        // This one map has no random seed, and is never iterated.
        let production =
            production.replace("use hashbrown::HashMap;", "").replace("HashMap<PartitionId, T, FxBuildHasher>", "");
        for banned in [
            "std::time",
            "std::fs",
            "std::net",
            "std::thread",
            "HashMap",
            "HashSet",
            "tokio",
            "capnp",
            "println!",
            "rand::",
        ] {
            let hit = production.lines().find(|line| !line.trim_start().starts_with("//") && line.contains(banned));
            assert!(hit.is_none(), "{file} uses {banned}: {}", hit.unwrap_or_default());
        }
    }
}

#[test]
fn the_control_plane_is_deterministic() {
    for file in repository::sources().into_iter().filter(|file| file.starts_with("control/src/")) {
        let text = repository::read(&file);
        for banned in ["Instant", "SystemTime", "HashMap", "HashSet", "fs::", "net::", "thread::", "select!"] {
            assert!(!text.contains(banned), "{file} uses {banned}, which a simulation can't replay");
        }
    }
}

#[test]
fn control_and_the_daemon_log_under_targets_that_operators_filter_on() {
    let is_checked = |file: &String| file.starts_with("control/src/") || file.starts_with("server/node/daemon/src/");
    for file in repository::sources().into_iter().filter(is_checked) {
        let text = repository::read(&file);
        for level in ["trace!(", "debug!(", "info!(", "warn!(", "error!("] {
            let mut events = text.split(level).skip(1);
            assert!(events.all(|event| event.trim_start().starts_with("target:")), "{file}: {level} needs a target");
        }
    }
}

#[test]
fn files_stay_short() {
    let mut lengths = Vec::new();
    for file in repository::sources() {
        let lines = repository::read(&file).lines().count();
        let known = FILE_LINES_KNOWN.iter().find(|(name, _)| *name == file).map(|(_, lines)| *lines);
        let limit = known.unwrap_or(FILE_LINES_MAX);
        assert!(lines <= limit, "{file} has {lines} lines, more than {limit}: split it by idea");
        if let Some(known) = known {
            assert!(lines == known, "{file} shrank to {lines} lines: lower its number in FILE_LINES_KNOWN");
        }
        lengths.push(lines);
    }
    lengths.sort_unstable();
    let median = lengths[lengths.len() / 2];
    assert!(median <= FILE_LINES_MEDIAN_MAX, "half of the files are longer than {median} lines");
}

#[test]
fn every_file_says_what_it_is() {
    for file in repository::sources() {
        let text = repository::read(&file);
        assert!(text.starts_with("//!"), "{file}: the first paragraph must say what the file is");
    }
}

#[test]
fn the_readme_has_two_commands_on_its_first_screen_and_they_exist() {
    let readme = repository::read("README.md");
    let screen: String = readme.lines().take(40).collect::<Vec<_>>().join("\n");
    for command in ["cargo run -- dev", "tests/run"] {
        assert!(screen.contains(command), "the README's first screen lacks {command}");
    }
    for name in readme_commands(&readme) {
        let source = repository::read("server/cli/src/lib.rs").to_lowercase();
        assert!(
            source.contains(&format!("command::{name}(")),
            "the README names `quorate {name}`, which the command line does not have"
        );
    }
    let run = repository::root().join("tests/run");
    assert!(is_executable(&run), "tests/run must be executable");
    assert!(is_executable(&repository::root().join(".ci/run")), ".ci/run must be executable");
}

/// The first words after `quorate ` in code of the README.
fn readme_commands(readme: &str) -> Vec<String> {
    let mut names: Vec<String> = readme
        .split(['`', '\n'])
        .filter_map(|code| code.trim_start_matches("$ ").strip_prefix("quorate "))
        .filter_map(|rest| rest.split_whitespace().next())
        .filter(|word| word.chars().all(|c| c.is_ascii_lowercase()))
        .map(Into::into)
        .collect();
    names.sort();
    names.dedup();
    assert!(!names.is_empty(), "the README shows no command, so this rule read it wrongly");
    names
}

fn is_executable(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o111 != 0)
}

#[test]
fn links_between_documents_lead_somewhere() {
    for file in repository::files().into_iter().filter(|file| file.ends_with(".md")) {
        let text = repository::read(&file);
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if target.contains("://") || target.starts_with('#') {
                continue;
            }
            let path = target.split('#').next().expect("a split has a first part");
            let base = repository::root().join(&file);
            let base = base.parent().expect("a file stands in a folder");
            assert!(base.join(path).exists(), "{file} links to {target}, which is not there");
        }
    }
}

#[test]
fn the_compiled_schemas_are_up_to_date() {
    let output = Command::new(repository::root().join("schema/generate")).arg("--check").output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Evaluated only where the switches are constants, so this does not compile if anything that is built together with
/// these tests enables the bug bank: Cargo unifies features, and the server would have it, too.
#[cfg(not(clippy))] // Clippy checks the workspace with the failpoints.
const _: () = assert!(!dynamo::bug::is_on(dynamo::bug::Bug::AcknowledgeBeforeDurable));

#[test]
fn nothing_but_a_feature_of_the_simulator_that_is_off_by_default_turns_the_bug_bank_on() {
    for file in repository::files().into_iter().filter(|file| file.ends_with("Cargo.toml")) {
        let text = repository::read(&file);
        // A line that only tests for the feature does not enable it.
        let is_switch = |line: &&str| !line.starts_with(['#', 'r']) && line.contains("bug-bank");
        let lines: Vec<&str> = text.lines().filter(is_switch).collect();
        let allowed: &[&str] = match file.as_str() {
            "dynamo/Cargo.toml" => &["bug-bank = []"],
            "tests/sim/Cargo.toml" => &["bugs = [\"quorate-dynamo/bug-bank\"]"],
            _ => &[],
        };
        assert_eq!(lines, allowed, "{file}");
    }
    assert!(!repository::read("tests/sim/Cargo.toml").contains("default = ["), "a default feature is on for everybody");
}
