//! Status warnings. Tools decide by code, so nodes may reword the text.

pub use schema::{convert::Warning, kv_capnp::WarningCode};

pub fn coded(code: WarningCode, node: &str, text: String) -> Warning {
    Warning { code, node: node.to_owned(), text }
}

/// A node's warnings. If it sent no codes, they are inferred from `texts`.
pub fn resolve(warnings: Vec<Warning>, texts: &[String]) -> Vec<Warning> {
    if warnings.is_empty() { texts.iter().map(|text| from_legacy_text(text)).collect() } else { warnings }
}

/// Matches the wording of releases up to 0.2.0. Do not update it when a message changes.
fn from_legacy_text(text: &str) -> Warning {
    let between = |prefix: &str, end: &str| Some(text.strip_prefix(prefix)?.split_once(end)?.0);
    let down = between("node ", " is down, as seen from here");
    let (code, node) = if let Some(node) = down.or(between("node ", " does not answer in time, as seen from here")) {
        (WarningCode::PeerUnreachable, node)
    } else if let Some(node) = between("reaping is waiting for ", ": ") {
        (WarningCode::ReapingBlocked, node)
    } else if text.starts_with("a backup is being restored") {
        (WarningCode::Restoring, "")
    } else if text.contains("disk is slow") {
        (WarningCode::SlowDisk, "")
    } else {
        (WarningCode::Other, "")
    };
    coded(code, node, text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::{WarningCode, coded, resolve};

    #[test]
    fn text_is_matched_only_if_the_node_sent_no_codes() {
        for (text, code, node) in [
            ("node n1 is down, as seen from here", WarningCode::PeerUnreachable, "n1"),
            ("reaping is waiting for n1.2: it was replaced", WarningCode::ReapingBlocked, "n1.2"),
            ("a backup is being restored, and clients are refused", WarningCode::Restoring, ""),
            ("this node's disk is slow: writes wait 90 ms", WarningCode::SlowDisk, ""),
            ("reaping has stalled: why", WarningCode::Other, ""),
        ] {
            assert_eq!(resolve(Vec::new(), &[text.into()]), [coded(code, node, text.into())]);
            let sent = vec![coded(WarningCode::Other, "", text.into())];
            assert_eq!(resolve(sent.clone(), &[text.into()]), sent);
        }
    }
}
