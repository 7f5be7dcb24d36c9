//! The code generated from `echo.capnp`. It is a crate of its own so that only tests build it.

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
#[allow(clippy::wildcard_imports, clippy::use_self, clippy::unimplemented, clippy::todo)]
pub mod echo_capnp {
    include!(concat!(env!("OUT_DIR"), "/echo_capnp.rs"));
}
