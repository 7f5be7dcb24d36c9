//! Provides Python and Node with this repository's client packages, for tests that run programs in those languages. It
//! uses the packages that `tests/run` has built, or builds them on demand. If a language is not installed, the test
//! summary reports what was skipped.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::{repository, skip};

/// The newest version that a `go.mod` of this tree asks for.
const GO_MINOR_MIN: u32 = 23;

/// Returns a Python interpreter that has the client package: `QUORATE_PYTHON`, or the one that
/// `tests/support/build-python` builds. `what` names the test for the skip message.
pub fn python(what: &str) -> Option<PathBuf> {
    if !succeeds("python3", &["-c", "import ensurepip, sys, venv; assert sys.version_info >= (3, 14)"]) {
        skip(&format!("{what}: no Python >= 3.14 with venv on this machine"));
        return None;
    }
    Some(std::env::var_os("QUORATE_PYTHON").map_or_else(|| built("tests/support/build-python"), PathBuf::from))
}

/// Returns the folder of the built Node package: `QUORATE_NODE_PACKAGE`, or the one that `tests/support/build-node`
/// builds. `what` names the test for the skip message.
pub fn node_package(what: &str) -> Option<PathBuf> {
    let is_recent = "assert(parseInt(process.versions.node) >= 26)";
    if !succeeds("node", &["-e", is_recent]) || !succeeds("npm", &["--version"]) {
        skip(&format!("{what}: no Node >= 26 with npm on this machine"));
        return None;
    }
    Some(std::env::var_os("QUORATE_NODE_PACKAGE").map_or_else(|| built("tests/support/build-node"), PathBuf::from))
}

/// Returns a factory for `go` commands in `folder` that download no other toolchain and modify no files. `what` names
/// the test for the skip message.
pub fn go(what: &str, folder: &Path) -> Option<impl Fn() -> Command + use<>> {
    let version =
        Command::new("go").args(["env", "GOVERSION"]).output().map(|output| output.stdout).unwrap_or_default();
    let minor = String::from_utf8_lossy(&version).trim().split('.').nth(1).and_then(|minor| minor.parse::<u32>().ok());
    if minor.is_none_or(|minor| minor < GO_MINOR_MIN) {
        skip(&format!("{what}: no Go 1.{GO_MINOR_MIN} or later (https://go.dev/doc/install)"));
        return None;
    }
    let folder = folder.to_owned();
    Some(move || {
        let mut command = Command::new("go");
        command.current_dir(&folder).env("GOTOOLCHAIN", "local").env("GOFLAGS", "-mod=readonly").env("GOWORK", "off");
        command
    })
}

/// Lets JavaScript modules in a folder import the package.
pub fn link_node_package(package: &Path, folder: &Path) {
    std::fs::create_dir(folder.join("node_modules")).expect("the folder can be written");
    std::os::unix::fs::symlink(package, folder.join("node_modules/quorate")).expect("a link can be made");
}

fn succeeds(program: &str, arguments: &[&str]) -> bool {
    let quiet = || Stdio::null();
    Command::new(program).args(arguments).stdout(quiet()).stderr(quiet()).status().is_ok_and(|status| status.success())
}

/// The path that a build script prints last.
fn built(script: &str) -> PathBuf {
    let output =
        Command::new(repository::root().join(script)).output().unwrap_or_else(|error| panic!("{script}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script} failed:\n{errors}");
    let path = String::from_utf8_lossy(&output.stdout).lines().last().map(PathBuf::from);
    let path = path.unwrap_or_else(|| panic!("{script} names no path:\n{errors}"));
    assert!(path.exists(), "{script} names {}, which is not there", path.display());
    path
}
