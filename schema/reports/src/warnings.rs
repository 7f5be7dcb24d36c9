//! The warnings in a node's status. Each has a stable code for tools to match on, so its text may change between
//! releases.
//!
//! The codes are those of the schema, and `docs/guides/troubleshooting.md` explains each one. The catch-all
//! [`Code::Other`] is only for warnings received from other releases.

pub use schema::{convert::Warning, kv_capnp::WarningCode as Code};

#[cfg(test)]
mod tests {
    use super::Code;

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
        let mut names: Vec<String> =
            (1..).map_while(|ordinal: u16| Code::try_from(ordinal).ok()).map(Code::name).collect();
        listed.sort_unstable();
        names.sort_unstable();
        listed.dedup();
        assert_eq!(listed, names);
    }
}
