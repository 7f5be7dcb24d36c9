//! Classifies `QUORATE_*` environment variables as settings, variables of other software (such as those that Kubernetes
//! injects), or misspelled settings.

use super::{
    settings::{SETTINGS, Setting},
    unknown::suggest,
};

/// The prefix of a node's variables.
const PREFIX: &str = "QUORATE_";

/// Variables with this prefix that are not settings of a node: those of commands and of this repository's tests.
const OTHERS: [&str; 11] = [
    "QUORATE_RETENTION_COUNT",
    "QUORATE_RETENTION_AGE",
    "QUORATE_BACKUP_KEY_FILE",
    "QUORATE_CONFIG",
    "QUORATE_ENDPOINTS",
    "QUORATE_URL",
    "QUORATE_TOKEN",
    "QUORATE_OUTPUT",
    "QUORATE_LOCK_TOKEN",
    "QUORATE_BINARY",
    "QUORATE_TOKEN_FILE",
];

/// The protocols in Kubernetes and Docker service variables.
const PROTOCOLS: [&str; 3] = ["tcp", "udp", "sctp"];

/// Whether a variable may be meant as a setting of a node.
pub(super) fn is_ours(name: &str, value: &str) -> bool {
    name.starts_with(PREFIX) && !is_injected(name, value)
}

/// Kubernetes and Docker inject variables for services and linked containers. Those of a service named quorate share
/// our prefix: QUORATE_SERVICE_HOST, QUORATE_PORT=tcp://10.0.0.1:7601, QUORATE_PORT_7601_TCP_ADDR.
fn is_injected(name: &str, value: &str) -> bool {
    let has_scheme =
        PROTOCOLS.iter().any(|protocol| value.strip_prefix(protocol).is_some_and(|rest| rest.starts_with("://")));
    let is_port_of_service = || {
        let mut rest = name.split("_PORT_").skip(1);
        rest.any(|rest| {
            let (port, protocol) = rest.split_once('_').unwrap_or((rest, ""));
            let protocol = protocol.split('_').next().unwrap_or_default();
            port.parse::<u16>().is_ok() && PROTOCOLS.iter().any(|known| known.eq_ignore_ascii_case(protocol))
        })
    };
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.starts_with("QUORATE_ENV_")
        || name.ends_with("_PORT") && has_scheme
        || name == "QUORATE_NAME" && value.starts_with('/')
        || is_port_of_service()
}

/// The warning for a variable that is not a known setting.
pub(super) fn misspelt(name: &str) -> Option<String> {
    if is_known(name) {
        return None;
    }
    Some(match meant(name) {
        Some(setting) => format!("{name} is not a setting and has no effect; did you mean {}?", setting.variable()),
        None => format!("{name} is not a setting and has no effect; `quorate config default` lists all settings"),
    })
}

/// The error for a variable that looks like a setting without which a node would lose or expose its data.
pub(super) fn hazard(name: &str) -> Option<String> {
    let protects = |it: &&Setting| it.key == "data" || it.section == "tls" || it.name.contains("secret");
    let setting = meant(name).filter(protects).filter(|_| !is_known(name))?;
    Some(format!("{name} is not a setting; rename it to {}, or unset it", setting.variable()))
}

fn is_known(name: &str) -> bool {
    OTHERS.contains(&name) || SETTINGS.iter().any(|setting| setting.variable() == name)
}

fn meant(name: &str) -> Option<&'static Setting> {
    Setting::named(suggest(name.strip_prefix(PREFIX).unwrap_or(name))?)
}
