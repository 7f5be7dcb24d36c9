//! Tests that the checked-in seed corpus is up to date, and that every fuzz target has a libFuzzer binary. This is a
//! separate test binary, because the target that runs a node blames that node for any panic in the process.

use std::{collections::BTreeSet, fs, path::Path};

use quorate_fuzz::TARGETS;

#[test]
fn seeds_are_accepted_and_stand_in_the_corpus() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("libfuzzer/corpus");
    for target in TARGETS {
        let folder = corpus.join(target.name);
        let seeds = (target.seeds)();
        if std::env::var_os("QUORATE_UPDATE").is_some() {
            fs::create_dir_all(&folder).expect("a folder");
            seeds.iter().for_each(|(name, input)| fs::write(folder.join(name), input).expect("a file"));
        }
        for (name, input) in &seeds {
            (target.body)(input);
            let checked_in = fs::read(folder.join(name)).unwrap_or_default();
            assert!(checked_in == *input, "{}/{name} is out of date: run with QUORATE_UPDATE=1", folder.display());
        }
    }
}

#[test]
fn every_target_has_a_binary_for_libfuzzer() {
    let manifest =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("libfuzzer/Cargo.toml")).expect("there is one");
    let binaries: BTreeSet<&str> = manifest
        .lines()
        .filter_map(|line| line.strip_prefix("path = \"fuzz_targets/")?.strip_suffix(".rs\""))
        .collect();
    assert_eq!(binaries, TARGETS.iter().map(|target| target.name).collect());
}
