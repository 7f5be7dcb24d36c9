//! Build script that embeds the optimization level and the commit ID, which `--version` and `status` show. The commit
//! comes from the variable `BUILD_COMMIT`, or else from Git's `HEAD`. Debug builds don't query Git, because every
//! commit would then rebuild the command and its tests.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = env::var("BUILD_COMMIT").ok().or_else(|| is_release.then(head).flatten()).unwrap_or_default();
    assert!(commit.bytes().all(|byte| byte.is_ascii_alphanumeric()), "BUILD_COMMIT must be letters and digits");
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={}", env::var("OPT_LEVEL").unwrap_or_default());
}

fn head() -> Option<String> {
    // An unpacked archive may lie inside another project's repository.
    if git(&["rev-parse", "--show-prefix"])? != "server/cli/" {
        return None;
    }
    // The reflog changes with every commit and checkout. Cargo would run this at every build for a file that does not exist.
    let watched = ["HEAD", "logs/HEAD"].into_iter().filter_map(|file| git(&["rev-parse", "--git-path", file]));
    watched.filter(|path| Path::new(path).exists()).for_each(|path| println!("cargo::rerun-if-changed={path}"));
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
