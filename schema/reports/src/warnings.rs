//! The warnings in a node's status. Each has a stable code for tools to match on, so its text may change between
//! releases.
//!
//! Every warning that this release creates has a specific [`Code`]. The catch-all [`WarningCode::Other`] is only for
//! warnings received from other releases.

pub use schema::{convert::Warning, kv_capnp::WarningCode};

macro_rules! codes {
    ($($variant:ident = $ordinal:literal, $name:literal;)*) => {
        /// The kind of a warning. `docs/guides/troubleshooting.md` explains each one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Code {
            $($variant = $ordinal,)*
        }

        impl Code {
            const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name in output and in the manual.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

// The numbers are the ordinals of `WarningCode` in `kv.capnp`. Neither they nor the names ever change.
codes! {
    Restoring = 1, "restoring";
    SlowDisk = 2, "slow_disk";
    PeerUnreachable = 3, "peer_unreachable";
    ReapingBlocked = 4, "reaping_blocked";
    ReapingStalled = 5, "reaping_stalled";
    FallbacksUnset = 6, "fallbacks_unset";
    WritesRefused = 7, "writes_refused";
    LargeWritesRefused = 8, "large_writes_refused";
    StorageNearlyFull = 9, "storage_nearly_full";
    DiskFull = 10, "disk_full";
    DiskNearlyFull = 11, "disk_nearly_full";
    DiskNotCompacted = 12, "disk_not_compacted";
    InodesLow = 13, "inodes_low";
    HintsNearlyFull = 14, "hints_nearly_full";
    ShardDamaged = 15, "shard_damaged";
    ShardFailed = 16, "shard_failed";
    HintStoreFailed = 17, "hint_store_failed";
    HintsDamaged = 18, "hints_damaged";
    TooFewNodes = 19, "too_few_nodes";
    NodeNotJoined = 20, "node_not_joined";
    NodeLeaving = 21, "node_leaving";
    NodeLeft = 22, "node_left";
    NodeForceRemoved = 23, "node_force_removed";
    DuplicateIdentity = 24, "duplicate_identity";
    GossipStopped = 25, "gossip_stopped";
    GossipBlocked = 26, "gossip_blocked";
    PromotionLimit = 27, "promotion_limit";
    RingChangeLimit = 28, "ring_change_limit";
    RegionClosed = 29, "region_closed";
    RegionUnreachable = 30, "region_unreachable";
    ReleaseTooOld = 31, "release_too_old";
    DefaultSecret = 32, "default_secret";
    NoTls = 33, "no_tls";
    NoUsers = 34, "no_users";
    NoOperator = 35, "no_operator";
    ConcurrentGrant = 36, "concurrent_grant";
    CertificateInvalid = 37, "certificate_invalid";
    CertificateExpiring = 38, "certificate_expiring";
    CertificateNotReloaded = 39, "certificate_not_reloaded";
    CaExpiring = 40, "ca_expiring";
    CaExpired = 41, "ca_expired";
    NodeNotResponding = 42, "node_not_responding";
    ClockOffset = 43, "clock_offset";
    UnreadableRecords = 44, "unreadable_records";
    RepairThrottled = 45, "repair_throttled";
    JoinerDown = 46, "joiner_down";
    LeaverDown = 47, "leaver_down";
    ReplacedNodeDown = 48, "replaced_node_down";
    CacheTombstones = 49, "cache_tombstones";
}

/// A warning of this release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodedWarning {
    pub code: Code,
    /// The name of the other node that it concerns, or empty.
    pub node: String,
    /// What is wrong, and what to do next.
    pub text: String,
}

impl Code {
    pub fn warning(self, text: impl Into<String>) -> CodedWarning {
        self.warning_about("", text)
    }

    pub fn warning_about(self, node: &str, text: impl Into<String>) -> CodedWarning {
        CodedWarning { code: self, node: node.to_owned(), text: text.into() }
    }

    /// `None` for [`WarningCode::Other`].
    pub fn from_wire(code: WarningCode) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| *known as u16 == u16::from(code))
    }
}

impl From<CodedWarning> for Warning {
    fn from(CodedWarning { code, node, text }: CodedWarning) -> Self {
        Self { code: WarningCode::try_from(code as u16).unwrap_or(WarningCode::Other), node, text }
    }
}

pub fn coded(code: WarningCode, node: &str, text: String) -> Warning {
    Warning { code, node: node.to_owned(), text }
}

#[cfg(test)]
mod tests {
    use super::{Code, WarningCode};

    #[test]
    fn the_schema_has_the_same_codes_under_the_same_numbers() {
        let in_schema =
            (1..).map_while(|ordinal: u16| Some((ordinal, format!("{:?}", WarningCode::try_from(ordinal).ok()?))));
        let here = Code::ALL.iter().map(|code| (*code as u16, format!("{code:?}")));
        assert_eq!(Vec::from_iter(in_schema), Vec::from_iter(here));
    }

    #[test]
    fn the_manual_lists_every_code_once_with_a_next_step() {
        let page = include_str!("../../../docs/guides/troubleshooting.md");
        let (_, section) = page.split_once("\n### Space\n").unwrap();
        let rows = section.lines().filter_map(|line| line.strip_prefix("| `")?.strip_suffix(" |")?.split_once("` | "));
        let mut listed = Vec::new();
        for (name, rest) in rows {
            assert!(rest.split_once(" | ").is_some_and(|(_, next)| !next.is_empty()), "{name} has no next step");
            listed.push(name);
        }
        let mut names: Vec<&str> = Code::ALL.iter().map(|code| code.name()).collect();
        listed.sort_unstable();
        names.sort_unstable();
        listed.dedup();
        assert_eq!(listed, names);
    }
}
