//! Golden bytes of the three formats that are frozen as release c68df649 wrote them: layouts, gossip packets and contexts.
//! Nodes and clients of that release read them, so nothing regenerates these bytes.
//!
//! Captured bytes come from that release's binary, serving the cluster in `directories/format-5.tar.zst`. The others are
//! written out field by field, and cover the cases that this cluster lacks.

mod contexts;
mod gossip;
mod layout;

use std::fmt::Debug;

const FROZEN: &str = "this format is frozen, because nodes and clients of release c68df649 read it. Do not change the golden \
                      bytes: new state belongs in the cluster settings (dynamo/src/settings.rs)";

/// The secret and the identity of the cluster that bytes were captured from.
const SECRET: &[u8] = b"0123456789abcdef0123456789abcdef";
const CLUSTER: u128 = 0xf5fafc11a59e05adb343b239c7469c2b;

/// The hash of its layout.
const LAYOUT_HASH: &str = "cb9c600b400c27cbf3ea44adb762529e";

#[track_caller]
fn assert_frozen<T: PartialEq + Debug>(what: &str, found: T, golden: T) {
    assert_eq!(found, golden, "{what}: {FROZEN}");
}

/// Decodes hexadecimal digits, and ignores whitespace.
pub(crate) fn bytes(hex: &str) -> Vec<u8> {
    let digits: String = hex.split_whitespace().collect();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("two hexadecimal digits");
    (0..digits.len()).step_by(2).map(byte).collect()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
