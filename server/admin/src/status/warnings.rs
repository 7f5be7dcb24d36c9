//! The warnings of nodes. One that several nodes report is listed once, with their names.

use std::collections::BTreeSet;

use reports::{names::list, warnings::WarningCode};

use crate::{client::NodeStatus, format};

pub fn of(nodes: &[NodeStatus]) -> Vec<String> {
    let mut texts: Vec<(String, Vec<String>)> = Vec::new();
    let mut tell = |text: String, name: &str| match texts.iter_mut().find(|(known, _)| *known == text) {
        Some((_, names)) => names.push(name.to_owned()),
        None => texts.push((text, vec![name.to_owned()])),
    };
    let silent = nodes.iter().filter(|node| node.answer.is_err());
    let silent: BTreeSet<&String> = silent.map(|node| &node.name).collect();
    for node in nodes {
        if let Some(repair) = node.repair.as_ref().filter(|repair| repair.unreadable > 0) {
            let text = format!(
                "{} unreadable record(s) can't be served; `quorate repair status` shows the rebuild's progress",
                format::grouped(repair.unreadable)
            );
            tell(text, &node.name);
        }
        for warning in &node.warnings {
            // If a node does not answer here either, a peer's warning about it repeats the same fact.
            if warning.code != WarningCode::PeerUnreachable || !silent.contains(&warning.node) {
                tell(warning.text.clone(), &node.name);
            }
        }
    }
    let answering = nodes.iter().filter(|node| node.answer.is_ok()).count();
    let whose = |names: &[String]| match names.len() {
        count if count > 2 && count == answering => "every node".to_owned(),
        _ => list(names),
    };
    let silent = nodes.iter().filter_map(|node| Some((node, node.answer.as_ref().err()?)));
    let silent = silent.map(|(node, reason)| format!("{} is not responding: {reason}", node.name));
    let warnings = texts.iter().map(|(text, names)| format!("warning: {}: {text}", whose(names)));
    silent.chain(warnings).chain(slow(nodes)).collect()
}

/// The nodes that throttle their repairs, in one line.
fn slow(nodes: &[NodeStatus]) -> Option<String> {
    let speed = |node: &NodeStatus| node.repair.as_ref().map(|repair| repair.throttle).filter(|speed| *speed > 0.0);
    let slow: Vec<(f32, String)> = nodes
        .iter()
        .filter_map(|node| Some((speed(node)?, node.name.clone())))
        .filter(|(speed, _)| *speed < 1.0)
        .collect();
    let least = slow.iter().map(|(speed, _)| *speed).reduce(f32::min)?;
    let names: Vec<String> = slow.into_iter().map(|(_, name)| name).collect();
    Some(format!(
        "{}: background repair is throttled to as low as {:.0} % to prioritize clients",
        list(&names),
        least * 100.0
    ))
}

#[cfg(test)]
mod tests {
    use dynamo::{
        layout::NodeIndex,
        operation::{ErrorCode, Failure},
    };
    use reports::warnings::resolve;

    use super::of;
    use crate::client::{Error, NodeStatus, StatusAnswer};

    fn node(number: u16, warnings: &[&str]) -> NodeStatus {
        NodeStatus {
            index: NodeIndex(number),
            name: format!("n{number}"),
            address: String::new(),
            answer: Ok(StatusAnswer::default()),
            warnings: resolve(Vec::new(), &warnings.iter().map(|&text| text.to_owned()).collect::<Vec<_>>()),
            repair: None,
        }
    }

    #[test]
    fn that_a_node_does_not_answer_is_not_repeated_by_its_peers() {
        for warning in ["node n9 is down, as seen from here", "node n9 does not answer in time, as seen from here"] {
            let answer = Err(Error::from_failure(Failure::new(ErrorCode::Unavailable, "no answer")));
            let texts = of(&[node(1, &[warning, "own"]), NodeStatus { answer, ..node(9, &[]) }]);
            assert_eq!(texts.len(), 2, "{texts:?}");
            assert!(texts[0].starts_with("n9 is not responding: ") && texts[1] == "warning: n1: own", "{texts:?}");
        }
    }

    #[test]
    fn what_every_node_says_is_said_once() {
        let nodes = [
            node(1, &["common", "node n9 is down, as seen from here"]),
            node(2, &["common", "own"]),
            node(3, &["common"]),
        ];
        let expected =
            ["warning: every node: common", "warning: n1: node n9 is down, as seen from here", "warning: n2: own"];
        assert_eq!(of(&nodes), expected);
    }
}
