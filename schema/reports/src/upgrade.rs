//! The progress of a rolling upgrade, derived from the members' reports.

use std::collections::BTreeMap;

use dynamo::upgrade::{ClusterVersion, NodeVersions, Obstacle, obstacle};

use crate::names::{list, subject};

/// The names of the status counters that carry a node's [`NodeVersions`].
pub use schema::convert::COUNTER_CLUSTER;
pub const COUNTER_PREPARED: &str = "cluster_version_prepared";
pub const COUNTER_SUPPORTED: &str = "cluster_version_supported";

/// The release that runs [`ClusterVersion::OLDEST`].
pub const ROLLBACK_RELEASE: &str = "0.4.0";

/// The software release that a node runs, and its cluster versions (feature levels).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The node's [`crate::release::version`] string.
    pub release: String,
    pub versions: NodeVersions,
}

/// The members of a ring by name, each with its software if that is known.
#[derive(Clone, Debug)]
pub struct UpgradeState(pub Vec<(String, Option<Program>)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// All members run the same release, and the cluster version matches that release.
    Complete,
    /// The members run different releases.
    Mixed,
    /// All members run the same release, but can still roll back.
    Pending,
    /// Some members are prepared for a version that the cluster does not have yet.
    Finalizing,
}

impl Program {
    /// The release that the node can roll back to, if any.
    pub fn rollback_release(&self) -> Option<&'static str> {
        (self.versions.prepared < self.versions.supported).then_some(ROLLBACK_RELEASE)
    }
}

impl Stage {
    pub const ALL: [Self; 4] = [Self::Complete, Self::Mixed, Self::Pending, Self::Finalizing];

    /// The label in JSON and metrics.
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
    /// The highest cluster version that a member knows of.
    pub fn version(&self) -> ClusterVersion {
        self.known().map(|versions| versions.cluster).fold(ClusterVersion::OLDEST, Ord::max)
    }

    /// The version that finalizing leads to: the newest that a member supports.
    pub fn target(&self) -> ClusterVersion {
        self.known().map(|versions| versions.supported).fold(self.version(), Ord::max)
    }

    pub fn stage(&self) -> Stage {
        let version = self.version();
        if self.by_release(|_| true).len() > 1 || self.known().any(|versions| versions.supported < self.target()) {
            Stage::Mixed
        } else if self.known().any(|versions| versions.prepared > version) {
            Stage::Finalizing
        } else if self.target() > version {
            Stage::Pending
        } else {
            Stage::Complete
        }
    }

    /// What blocks an upgrade to this version.
    pub fn obstacle(&self, version: ClusterVersion) -> Option<Obstacle<String>> {
        let versions =
            |(name, program): &(String, Option<Program>)| (name.clone(), program.as_ref().map(|p| p.versions));
        obstacle(version, &self.0.iter().map(versions).collect::<Vec<_>>())
    }

    /// "n1 and n2 run 0.5.0, n3 runs 0.4.0", for the members that match `filter`.
    pub fn who_runs_what(&self, filter: impl Fn(NodeVersions) -> bool) -> String {
        let groups = self.by_release(filter).into_iter().rev();
        let phrases = groups.map(|(release, names)| format!("{} {release}", subject(&names, "runs", "run")));
        phrases.collect::<Vec<_>>().join(", ")
    }

    /// The stage in a sentence, with the next step.
    pub fn describe(&self) -> String {
        let (version, target) = (self.version(), self.target());
        let unknown = self.0.iter().filter(|(_, program)| program.is_none());
        let mut absent: Vec<String> = unknown.map(|(name, _)| name.clone()).collect();
        absent.sort();
        let (state, next) = match self.stage() {
            Stage::Complete => (format!("the cluster version is {version}, and there is nothing to finalize"), None),
            Stage::Mixed => (
                format!("mixed versions: {}. The cluster version is {version}", self.who_runs_what(|_| true)),
                Some("run the same release on all nodes"),
            ),
            Stage::Pending => {
                let state = format!(
                    "finalization is pending: the cluster version is {version}, so nodes can still roll back to \
                     {ROLLBACK_RELEASE}"
                );
                (state, Some("quorate upgrade finalize"))
            }
            Stage::Finalizing => (
                format!(
                    "finalization is incomplete: the cluster version is {version} until every member is prepared for {target}"
                ),
                Some("quorate upgrade finalize"),
            ),
        };
        match (absent.is_empty(), next) {
            (true, None) => state,
            (true, Some(next)) => format!("{state}; next: {next}"),
            (false, None) => format!("{state}. {} not answer", subject(&absent, "does", "do")),
            (false, Some(next)) => format!("{state}; next: start {}, then {next}", list(&absent)),
        }
    }

    fn known(&self) -> impl Iterator<Item = NodeVersions> {
        self.0.iter().filter_map(|(_, program)| Some(program.as_ref()?.versions))
    }

    fn by_release(&self, filter: impl Fn(NodeVersions) -> bool) -> BTreeMap<String, Vec<String>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (name, program) in &self.0 {
            if let Some(program) = program.as_ref().filter(|program| filter(program.versions)) {
                groups.entry(program.release.clone()).or_default().push(name.clone());
            }
        }
        groups.values_mut().for_each(|names| names.sort());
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
            let release = format!("0.{}.0", supported.0);
            (versions != [0; 3]).then_some(Program { release, versions: NodeVersions { supported, prepared, cluster } })
        };
        UpgradeState((1..).zip(members).map(|(at, versions)| (format!("n{at}"), program(*versions))).collect())
    }

    #[test]
    fn every_stage_names_the_next_step() {
        let cases: [(&[[u16; 3]], _, _); 7] = [
            (&[[4, 4, 4], [4, 4, 4]], Stage::Complete, "is 4, and there is nothing to finalize"),
            (&[[5, 4, 4], [4, 4, 4], [5, 4, 4]], Stage::Mixed, "n1 and n3 run 0.5.0, n2 runs 0.4.0"),
            (&[[5, 4, 4], [5, 4, 4]], Stage::Pending, "roll back to 0.4.0; next: quorate upgrade finalize"),
            (&[[5, 4, 4], [0, 0, 0]], Stage::Pending, "next: start n2, then quorate upgrade finalize"),
            (&[[5, 5, 4], [5, 4, 4]], Stage::Finalizing, "is 4 until every member is prepared for 5"),
            (&[[5, 5, 4], [5, 5, 4]], Stage::Finalizing, "next: quorate upgrade finalize"),
            (&[[5, 5, 5], [5, 5, 4], [0, 0, 0]], Stage::Complete, "nothing to finalize. n3 does not answer"),
        ];
        for (members, stage, expected) in cases {
            let state = state(members);
            assert_eq!(state.stage(), stage, "{members:?}");
            assert!(state.describe().contains(expected), "{}", state.describe());
        }
    }
}
