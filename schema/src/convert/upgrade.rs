//! Encodes and decodes the messages of rolling upgrades: the versions that a node reports, the exchange of cluster
//! settings, and finalization, which raises the cluster version.

use capnp::dynamic_value::Reader;
use dynamo::{
    operation::Failure,
    settings::Settings,
    upgrade::{ClusterVersion, FinalizeStep, NodeVersions},
};

use super::{
    invalid, malformed,
    mapping::{Converted, Mapped, Source, Target, map_fields, map_values, map_with},
};
use crate::{common_capnp::node_versions, node_capnp};

/// Maximum size of the table of cluster settings. Every exchange sends the whole table.
pub const SETTINGS_BYTES_MAX: usize = 1 << 20;

/// A node's cluster settings, for another node to merge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsRequest {
    pub settings: Settings,
    /// The cluster version that the receiver prepares its data directory for.
    pub prepare: Option<ClusterVersion>,
}

/// A node's state after it has merged the settings of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsReply {
    pub settings: Settings,
    pub versions: NodeVersions,
}

map_fields! {
    SettingsRequest: settings = "table",
    prepare = Converted("prepare", |sent: u16| (sent > 0).then_some(ClusterVersion(sent)), |it| it.map_or(0, |it| it.0)),
}
map_fields! { SettingsReply: settings = "table", versions }
map_values! { Settings: |source| read_settings(source), |settings| Reader::Data(&settings.encode()); }
map_with! { NodeVersions: node_versions::Owned, decode_versions, encode_versions }

impl From<FinalizeStep> for node_capnp::FinalizeStep {
    fn from(step: FinalizeStep) -> Self {
        match step {
            FinalizeStep::Check => Self::Check,
            FinalizeStep::Prepare => Self::Prepare,
            FinalizeStep::Raise => Self::Raise,
        }
    }
}

impl From<node_capnp::FinalizeStep> for FinalizeStep {
    fn from(step: node_capnp::FinalizeStep) -> Self {
        match step {
            node_capnp::FinalizeStep::Check => Self::Check,
            node_capnp::FinalizeStep::Prepare => Self::Prepare,
            node_capnp::FinalizeStep::Raise => Self::Raise,
        }
    }
}

fn encode_versions(versions: &NodeVersions, mut wire: node_versions::Builder<'_>) {
    wire.set_supported(versions.supported.0);
    wire.set_prepared(versions.prepared.0);
    wire.set_cluster(versions.cluster.0);
}

fn decode_versions(wire: node_versions::Reader<'_>) -> Result<NodeVersions, Failure> {
    let [cluster, prepared, supported] =
        [wire.get_cluster(), wire.get_prepared(), wire.get_supported()].map(ClusterVersion);
    match [ClusterVersion::UNSET, cluster, prepared, supported].is_sorted() {
        true => Ok(NodeVersions { supported, prepared, cluster }),
        false => Err(invalid("versions", "expected 1 <= cluster <= prepared <= supported")),
    }
}

fn read_settings(source: Source<'_>) -> Result<Settings, Failure> {
    Settings::decode(&source.data(SETTINGS_BYTES_MAX)?).map_err(|error| malformed("table", error))
}
