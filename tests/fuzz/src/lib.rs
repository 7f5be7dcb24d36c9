//! Fuzz targets for every place where bytes enter from outside or from a disk. Each target has a *body*: a function
//! that takes arbitrary bytes and panics if the code under test misbehaves. libFuzzer can run it (`tests/fuzz/run`, in
//! the layout of cargo-fuzz), and so can a plain test without external tools ([`drive`]).
//!
//! Checksums and authentication codes would reject nearly every input at once. So targets for such formats try each
//! input twice: unchanged, and with a valid checksum.

pub mod bodies;
pub mod drive;
pub mod seeds;

#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The target's name, which is also the name of its libFuzzer binary and of its corpus.
    pub name: &'static str,
    pub body: fn(&[u8]),
    pub seeds: fn() -> Vec<(&'static str, Vec<u8>)>,
}

/// All targets; those that need a whole node come last.
pub const TARGETS: &[Target] = &[
    Target { name: "frames", body: bodies::frames::frames, seeds: seeds::frames },
    Target { name: "structs", body: bodies::structs::structs, seeds: seeds::structs },
    Target { name: "tokens", body: bodies::encodings::tokens, seeds: seeds::tokens },
    Target { name: "records", body: bodies::encodings::records, seeds: seeds::records },
    Target { name: "hints", body: bodies::encodings::hints, seeds: seeds::hints },
    Target { name: "layouts", body: bodies::encodings::layouts, seeds: seeds::layouts },
    #[cfg(feature = "node")]
    Target { name: "sessions", body: bodies::node::sessions, seeds: seeds::frames },
    #[cfg(feature = "node")]
    Target { name: "configurations", body: bodies::node::configurations, seeds: seeds::configurations },
];

/// Runs the named target on one input.
pub fn run(name: &str, bytes: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("the binaries and the targets are the same");
    (target.body)(bytes);
}
