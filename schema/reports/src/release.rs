//! The version of this build.

use std::sync::OnceLock;

use dynamo::upgrade::NodeVersions;

/// The version number of this release.
pub const NUMBER: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Sets the commit that the program was built from. The executable passes it in, so that a commit does not rebuild this crate.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The version number, and the commit as build metadata if it is known: `0.2.0+1a2b3c4d`.
pub fn version() -> String {
    COMMIT.get().map_or_else(|| NUMBER.to_owned(), |commit| format!("{NUMBER}+{commit}"))
}

/// Splits a [`version`] string into the version number and the commit.
pub fn split(version: &str) -> (&str, Option<&str>) {
    version.split_once('+').map_or((version, None), |(number, commit)| (number, Some(commit)))
}

/// The software identifier in the handshake.
pub fn software() -> String {
    format!("quorate/{}", version())
}

/// The versions that count for a node, given the [`software`] and the versions in its handshake.
///
/// Release 0.3.0 reports cluster version 4 too, but lacks messages that this release sends at that version.
pub fn peer_versions(software: &str, reported: Option<NodeVersions>) -> NodeVersions {
    reported.filter(|_| !software.starts_with("quorate/0.3.")).unwrap_or(NodeVersions::UNSET)
}
