//! Lists the documentation pages whose code examples are run as tests. The build script uses this file too, so it
//! depends only on the file system.

use std::path::{Path, PathBuf};

/// Pages whose code in Rust, Python and JavaScript runs, relative to the repository's root.
pub const RUNNABLE: &[&str] = &[
    "README.md",
    "sdk-rust/README.md",
    "sdk-python/README.md",
    "sdk-node/README.md",
    "docs/guides/cookbook.md",
    "docs/guides/data-types.md",
    "docs/guides/testing.md",
    "docs/guides/indexes.md",
    "docs/guides/transactions.md",
    "docs/guides/from-dynamodb.md",
];

pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(3).expect("the crate stands three folders deep").to_path_buf()
}
