//! An empty crate that makes `cargo run`, `tests/run` and `packaging/build --dev` share one build.
//!
//! Cargo recompiles a dependency, and everything above it, when another selection of packages enables other features of
//! it. This crate is a default member, and its manifest enables the features that otherwise only tests and bindings
//! would. Nothing depends on it, so released packages and users of the client do not get those features.
