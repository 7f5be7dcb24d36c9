//! Quorate's wire protocol: the code generated from the Cap'n Proto schemas in `schema/*.capnp`, and the conversions
//! between the generated types and those of `dynamo`, the crate with the replication logic.

macro_rules! generated {
    ($name:ident) => {
        #[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
        #[allow(clippy::wildcard_imports, clippy::use_self, clippy::unimplemented, clippy::todo)]
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));
        }
    };
}

generated!(admin_capnp);
generated!(common_capnp);
generated!(kv_capnp);
generated!(node_capnp);
generated!(peer_capnp);

pub mod bucket_options;
pub mod bucket_report;
pub mod convert;
pub mod indexes;
pub mod units;

use capnp::traits::HasTypeId;

/// The interface's type id and the ordinal of `Kv.execute`, for direct calls, which bypass `capnp-rpc`.
pub const KV_EXECUTE: (u64, u16) = (kv_capnp::kv::Client::TYPE_ID, 3);

/// The interface's type id and the ordinal of `Peer.execute`, for direct calls.
pub const PEER_EXECUTE: (u64, u16) = (peer_capnp::peer::Client::TYPE_ID, 0);
