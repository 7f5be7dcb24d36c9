//! Encodes and decodes the messages of rolling upgrades: the versions that a node reports, the exchange of cluster
//! settings, and finalization, which raises the cluster version.

use dynamo::{
    operation::Failure,
    settings::Settings,
    upgrade::{ClusterVersion, FinalizeStep, NodeVersions},
};

use super::{ReplyHeader, RequestHeader, bounded_data, decode_optional_failure, encode_failure, invalid, malformed};
use crate::{common_capnp::node_versions, node_capnp, peer_capnp as wire};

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

impl SettingsRequest {
    pub fn encode(&self, header: &RequestHeader, mut wire: wire::settings_request::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        wire.set_table(&self.settings.encode());
        wire.set_prepare(self.prepare.map_or(0, |version| version.0));
    }

    pub fn decode(wire: wire::settings_request::Reader<'_>) -> Result<(RequestHeader, Self), Failure> {
        let prepare = Some(wire.get_prepare()).filter(|version| *version > 0).map(ClusterVersion);
        Ok((RequestHeader::decode(wire.get_header())?, Self { settings: decode_settings(wire.get_table())?, prepare }))
    }
}

impl SettingsReply {
    pub fn encode(result: &Result<Self, Failure>, header: &ReplyHeader, mut wire: wire::settings_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        match result {
            Ok(reply) => {
                wire.set_table(&reply.settings.encode());
                encode_versions(wire.init_versions(), reply.versions);
            }
            Err(failure) => encode_failure(wire.init_error(), failure),
        }
    }

    pub fn decode(wire: wire::settings_reply::Reader<'_>) -> Result<(ReplyHeader, Self), Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let (settings, versions) = (decode_settings(wire.get_table())?, decode_versions(wire.get_versions())?);
        Ok((ReplyHeader::decode(wire.get_header()), Self { settings, versions }))
    }
}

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

pub(super) fn encode_versions(mut wire: node_versions::Builder<'_>, versions: NodeVersions) {
    wire.set_supported(versions.supported.0);
    wire.set_prepared(versions.prepared.0);
    wire.set_cluster(versions.cluster.0);
}

pub(super) fn decode_versions(wire: capnp::Result<node_versions::Reader<'_>>) -> Result<NodeVersions, Failure> {
    let wire = wire.map_err(|error| malformed("versions", error))?;
    let [cluster, prepared, supported] =
        [wire.get_cluster(), wire.get_prepared(), wire.get_supported()].map(ClusterVersion);
    match [ClusterVersion::UNSET, cluster, prepared, supported].is_sorted() {
        true => Ok(NodeVersions { supported, prepared, cluster }),
        false => Err(invalid("versions", "expected 1 <= cluster <= prepared <= supported")),
    }
}

fn decode_settings(wire: capnp::Result<&[u8]>) -> Result<Settings, Failure> {
    let bytes = bounded_data("table", wire, SETTINGS_BYTES_MAX)?;
    Settings::decode(&bytes).map_err(|error| malformed("table", error))
}
