//! The oracles excuse only what the manual admits.

use sim::exemption::TABLE;

#[test]
fn the_manual_states_every_exemption() {
    let page = include_str!("../../../../docs/concepts/guarantees.md").split_whitespace().collect::<Vec<_>>().join(" ");
    let missing: Vec<_> = TABLE.iter().filter(|row| !page.contains(row.manual)).collect();
    assert!(missing.is_empty(), "docs/concepts/guarantees.md lacks {missing:#?}");
}
