//! Helpers for reading the repository's files: its root, its sources and its manifests. The lint tests in `tests/repo`
//! use them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is two folders deep").to_path_buf()
}

/// Reads a file relative to the repository root. Panics if it is missing, so that no rule passes without a check.
pub fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Every file that git tracks or would track, relative to the root, sorted.
pub fn files() -> Vec<String> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .expect("git lists the files");
    assert!(output.status.success(), "git ls-files failed: {}", String::from_utf8_lossy(&output.stderr));
    let mut files: Vec<String> =
        String::from_utf8(output.stdout).expect("names are UTF-8").lines().map(Into::into).collect();
    files.retain(|file| root().join(file).is_file());
    files.sort();
    assert!(files.len() > 20, "the list of files is implausibly short");
    files
}

/// The Rust sources written by hand, relative to the root.
pub fn sources() -> Vec<String> {
    files().into_iter().filter(|file| file.ends_with(".rs") && !file.contains("/generated/")).collect()
}

/// The output of `cargo metadata` for every package in the lock file.
pub fn packages() -> Vec<serde_json::Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked"])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("cargo metadata is JSON");
    metadata["packages"].as_array().expect("it lists packages").clone()
}
