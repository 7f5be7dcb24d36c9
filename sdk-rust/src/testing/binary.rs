//! Locates the server binary for local clusters.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::SystemTime,
};

use super::LocalClusterError;

/// Returns the path of the server binary.
///
/// It looks at `QUORATE_BINARY`, the newest build next to the running test or in this crate's source tree (building the
/// server if there is none) and `PATH`, in that order.
pub fn binary() -> Result<PathBuf, LocalClusterError> {
    if let Some(named) = env::var_os("QUORATE_BINARY").map(PathBuf::from) {
        let missing = || LocalClusterError(format!("QUORATE_BINARY names {}, which does not exist", named.display()));
        return if named.is_file() { Ok(named) } else { Err(missing()) };
    }
    let tree = source_tree();
    let target = tree.map(|tree| env::var_os("CARGO_TARGET_DIR").map_or_else(|| tree.join("target"), PathBuf::from));
    let built = newest(beside_this().into_iter().chain(target.iter().flat_map(|target| profiles(target))));
    let found = built.or_else(|| build(tree?, target.as_deref()?)).or_else(on_path);
    found.ok_or_else(|| {
        let failed_build = tree.map(|tree| format!(" (`cargo build -p quorate-server` failed in {})", tree.display()));
        LocalClusterError(format!(
            "the Quorate server is not installed{}: set QUORATE_BINARY to the path of the binary, or put it on PATH",
            failed_build.unwrap_or_default()
        ))
    })
}

/// The repository, if this crate is part of it.
fn source_tree() -> Option<&'static Path> {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().filter(|tree| tree.join("server/node/Cargo.toml").is_file())
}

/// Possible locations of a binary that was built with the running test, which is in `deps` or `examples`.
fn beside_this() -> Vec<PathBuf> {
    let this = env::current_exe().unwrap_or_default();
    this.ancestors().skip(1).take(2).map(|folder| folder.join("quorate")).collect()
}

fn profiles(target: &Path) -> [PathBuf; 2] {
    ["debug", "release"].map(|profile| target.join(profile).join("quorate"))
}

fn newest(candidates: impl Iterator<Item = PathBuf>) -> Option<PathBuf> {
    let built = |path: &PathBuf| path.metadata().ok().filter(|found| found.is_file())?.modified().ok();
    let dated = candidates.filter_map(|path| Some((built(&path)?, path)));
    dated.max_by_key(|(time, _): &(SystemTime, PathBuf)| *time).map(|(_, path)| path)
}

fn build(tree: &Path, target: &Path) -> Option<PathBuf> {
    eprintln!("building the quorate binary in {} (first use only)", tree.display());
    let built = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--locked", "--package", "quorate-server", "--bin", "quorate"])
        .current_dir(tree)
        .env("CARGO_TARGET_DIR", target)
        .stdin(Stdio::null())
        .status();
    built.is_ok_and(|status| status.success()).then(|| target.join("debug/quorate"))
}

fn on_path() -> Option<PathBuf> {
    let folders = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&folders).map(|folder| folder.join("quorate")).find(|path| path.is_file())
}
