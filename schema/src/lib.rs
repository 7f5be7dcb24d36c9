//! Quorate's wire protocol: the code generated from the Cap'n Proto schemas in `schema/*.capnp`, and the conversions
//! between the generated types and those of `dynamo`, the crate with the replication logic.

macro_rules! generated {
    ($name:ident, $path:literal) => {
        #[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
                        #[allow(clippy::wildcard_imports, clippy::use_self, clippy::unimplemented, clippy::todo)]
                        #[rustfmt::skip]
                        #[path = $path]
        pub mod $name;
    };
}

generated!(admin_capnp, "generated/admin_capnp.rs");
generated!(common_capnp, "generated/common_capnp.rs");
generated!(kv_capnp, "generated/kv_capnp.rs");
generated!(node_capnp, "generated/node_capnp.rs");
generated!(peer_capnp, "generated/peer_capnp.rs");

pub mod bucket_options;
pub mod bucket_report;
pub mod convert;
pub mod units;

use capnp::traits::HasTypeId;

/// The interface's type id and the ordinal of `Kv.execute`, for direct calls, which bypass `capnp-rpc`.
pub const KV_EXECUTE: (u64, u16) = (kv_capnp::kv::Client::TYPE_ID, 3);

/// The interface's type id and the ordinal of `Peer.execute`, for direct calls.
pub const PEER_EXECUTE: (u64, u16) = (peer_capnp::peer::Client::TYPE_ID, 0);
