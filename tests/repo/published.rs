//! Tests for the files that are published with the packages: each package includes the licenses, and lock files name no
//! registry host, so that they work anywhere.

use quorate_tests::repository;

#[test]
fn packages_of_other_languages_carry_the_licences() {
    for package in ["sdk-python", "sdk-node"] {
        for licence in ["LICENSE-MIT", "LICENSE-APACHE"] {
            let (ours, theirs) = (repository::read(licence), repository::read(format!("{package}/{licence}")));
            assert!(ours == theirs, "{package}/{licence} is not the repository's");
        }
    }
}

#[test]
fn lock_files_and_configuration_name_no_registry_host() {
    for file in repository::files() {
        let name = file.rsplit('/').next().expect("a split has a last part");
        let is_configuration =
            [".lock", ".toml", "lock.json", ".npmrc", ".yarnrc", ".mod", ".sum"].iter().any(|end| name.ends_with(end))
                || name == "package.json"
                || name == "pip.conf"
                || (name.starts_with("requirements") && name.ends_with(".txt"));
        if is_configuration {
            let text = repository::read(&file);
            let hit = text.lines().find(|line| names_host(&file, line));
            assert!(hit.is_none(), "{file} names a host: {}", hit.unwrap_or_default());
        }
    }
}

/// Whether a line of a file names the host of a package registry. Cargo's name for its default registry does not count,
/// nor do the donation addresses that npm copies into its lock file.
fn names_host(file: &str, line: &str) -> bool {
    let is_address = line.contains("://") && !line.contains("registry+https://github.com/rust-lang/crates.io-index");
    let is_origin = !file.ends_with("lock.json") || line.contains("\"resolved\"");
    is_address && is_origin || line.contains("registry=") || line.contains("index-url")
}
