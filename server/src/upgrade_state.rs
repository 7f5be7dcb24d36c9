//! How far a rolling upgrade is, judged from what the members report: by a node for its metrics and errors, and by the command.

use std::collections::BTreeMap;

use dynamo::upgrade::{ClusterVersion, NodeVersions, Obstacle, obstacle};

use crate::name_list::{list, subject};

/// The counters in the status of a node that carry its [`NodeVersions`].
pub const COUNTER_CLUSTER: &str = "cluster_version";
pub const COUNTER_PREPARED: &str = "cluster_version_prepared";
pub const COUNTER_SUPPORTED: &str = "cluster_version_supported";

/// For the operator who creates a cluster's first strong bucket.
pub const STRONG_BUCKET_WARNING: &str = "clients of the first release (0.1.0, commit 42c0db0) can't connect to a cluster with a strong \
                                         bucket, whatever buckets they use; later clients can";

/// What a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// As [`crate::release::version`] gives it on that node.
    pub release: String,
    pub versions: NodeVersions,
}

/// The members of a ring by name, each with its program unless that is unknown.
#[derive(Clone, Debug)]
pub struct UpgradeState(pub Vec<(String, Option<Program>)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The members run one release, and the cluster has its version.
    Complete,
    /// The members run different releases.
    Mixed,
    /// The members run one release, and can go back to the one before.
    Pending,
    /// Some members are prepared for a version that the cluster does not have yet.
    Finalizing,
}

impl Program {
    /// The release for people. Two releases have the number 0.1.0, and are told apart by their commits.
    pub fn name(&self) -> String {
        match self.versions.supported {
            ClusterVersion::FIRST => format!("{} (42c0db0)", self.release),
            ClusterVersion::USERS => format!("{} (c68df649)", self.release),
            _ => self.release.clone(),
        }
    }
}

impl Stage {
    pub const ALL: [Self; 4] = [Self::Complete, Self::Mixed, Self::Pending, Self::Finalizing];

    /// The stage in a word, for JSON and metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Mixed => "mixed",
            Self::Pending => "pending",
            Self::Finalizing => "finalizing",
        }
    }
}

impl UpgradeState {
    /// The highest cluster version that a member knows of or that all of them are prepared for.
    pub fn version(&self) -> ClusterVersion {
        let agreed = dynamo::upgrade::agreed(self.0.iter().map(|(_, program)| Some(program.as_ref()?.versions)));
        // Nodes raise the version past this one only when they have reached each other; older ones report none.
        self.known().map(|versions| versions.cluster).fold(agreed.min(ClusterVersion::USERS), Ord::max)
    }

    /// The version that finalizing leads to: the newest that a member supports.
    pub fn target(&self) -> ClusterVersion {
        self.known().map(|versions| versions.supported).fold(self.version(), Ord::max)
    }

    pub fn stage(&self) -> Stage {
        let version = self.version().max(ClusterVersion::USERS);
        if self.by_release(|_| true).len() > 1 {
            Stage::Mixed
        } else if self.known().any(|versions| versions.prepared > version) {
            Stage::Finalizing
        } else if self.target() > version {
            Stage::Pending
        } else {
            Stage::Complete
        }
    }

    /// What keeps the cluster from a version.
    pub fn obstacle(&self, version: ClusterVersion) -> Option<Obstacle<String>> {
        let versions =
            |(name, program): &(String, Option<Program>)| (name.clone(), program.as_ref().map(|p| p.versions));
        obstacle(version, &self.0.iter().map(versions).collect::<Vec<_>>())
    }

    /// "n1 and n2 run 0.2.0, n3 runs 0.1.0 (c68df649)", of the members that `is_meant` picks.
    pub fn who_runs_what(&self, is_meant: impl Fn(NodeVersions) -> bool) -> String {
        let groups = self.by_release(is_meant).into_iter().rev();
        let phrases = groups.map(|(release, names)| format!("{} {release}", subject(&names, "runs", "run")));
        phrases.collect::<Vec<_>>().join(", ")
    }

    /// The stage in a sentence, with the next step.
    pub fn describe(&self) -> String {
        let (version, target) = (self.version(), self.target());
        let absent: Vec<String> =
            self.0.iter().filter(|(_, program)| program.is_none()).map(|(name, _)| name.clone()).collect();
        let start = if absent.is_empty() { String::new() } else { format!("start {}, then ", list(&absent)) };
        match self.stage() {
            Stage::Complete => format!("cluster version {version}; there is nothing to finalize"),
            Stage::Mixed => format!(
                "mixed versions: {}. The cluster version is {version}; next: run one release on all nodes",
                self.who_runs_what(|_| true)
            ),
            Stage::Pending => format!(
                "finalization is pending: the cluster version is {version}, so nodes can still go back to the release before; next: \
                 {start}quorate upgrade finalize"
            ),
            // Also a new ring before its founders have met.
            Stage::Finalizing if self.known().all(|versions| versions.prepared == target) => {
                let next = if absent.is_empty() {
                    "check that they reach each other".to_owned()
                } else {
                    format!("start {}", list(&absent))
                };
                format!(
                    "the cluster version is {version}, and rises to {target} when all members have met; next: {next}"
                )
            }
            Stage::Finalizing => format!(
                "finalization is incomplete: the cluster version is {version} until every member is prepared for {target}; next: \
                 {start}quorate upgrade finalize"
            ),
        }
    }

    fn known(&self) -> impl Iterator<Item = NodeVersions> {
        self.0.iter().filter_map(|(_, program)| Some(program.as_ref()?.versions))
    }

    fn by_release(&self, is_meant: impl Fn(NodeVersions) -> bool) -> BTreeMap<String, Vec<String>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (name, program) in &self.0 {
            if let Some(program) = program.as_ref().filter(|program| is_meant(program.versions)) {
                groups.entry(program.name()).or_default().push(name.clone());
            }
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use dynamo::upgrade::{ClusterVersion, NodeVersions};

    use super::{Program, Stage, UpgradeState};

    /// Members as (supported, prepared, cluster); zeros for one that is absent.
    fn state(members: &[[u16; 3]]) -> UpgradeState {
        let program = |versions: [u16; 3]| {
            let [supported, prepared, cluster] = versions.map(ClusterVersion);
            let release = if supported < ClusterVersion::SETTINGS { "0.1.0" } else { "0.2.0" }.to_owned();
            (versions != [0; 3]).then_some(Program { release, versions: NodeVersions { supported, prepared, cluster } })
        };
        UpgradeState((1..).zip(members).map(|(at, versions)| (format!("n{at}"), program(*versions))).collect())
    }

    #[test]
    fn every_stage_names_the_next_step() {
        let cases: [(&[[u16; 3]], _, _); 8] = [
            (&[[3, 3, 1], [0, 0, 0]], Stage::Finalizing, "rises to 3 when all members have met; next: start n2"),
            (&[[2, 2, 1], [2, 2, 1]], Stage::Complete, "cluster version 2; there is nothing"),
            (
                &[[2, 2, 1], [1, 1, 1]],
                Stage::Mixed,
                "n1 runs 0.1.0 (c68df649), n2 runs 0.1.0 (42c0db0). The cluster version is 1",
            ),
            (&[[3, 2, 2], [2, 2, 1], [3, 2, 2]], Stage::Mixed, "n1 and n3 run 0.2.0, n2 runs 0.1.0 (c68df649)"),
            (&[[3, 2, 2], [3, 2, 2]], Stage::Pending, "before; next: quorate upgrade finalize"),
            (&[[3, 2, 1], [0, 0, 0]], Stage::Pending, "next: start n2, then quorate upgrade finalize"),
            (&[[3, 3, 2], [3, 2, 2]], Stage::Finalizing, "is 2 until every member is prepared for 3"),
            (&[[3, 3, 3], [3, 3, 2], [0, 0, 0]], Stage::Complete, "cluster version 3; there is nothing"),
        ];
        for (members, stage, expected) in cases {
            let state = state(members);
            assert_eq!(state.stage(), stage, "{members:?}");
            assert!(state.describe().contains(expected), "{}", state.describe());
        }
    }
}
