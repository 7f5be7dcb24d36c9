//! Collects the warnings of `quorate status`: those that nodes report, and those derived from their replies. A warning
//! that several nodes report is listed once, with their names.

use std::{collections::BTreeSet, fmt};

use reports::{
    names::list,
    warnings::{Code, Warning},
};
use serde_json::{Value, json};

use super::ClockOffset;
use crate::{client::NodeStatus, format};

/// A warning as the command shows it.
#[derive(Debug)]
pub struct Finding {
    code: Code,
    /// The node that the warning is about, unless that is the reporting node.
    node: String,
    text: String,
    /// The nodes that report it.
    reporters: Vec<String>,
    /// The prefix of the text in terminal output.
    label: String,
}

impl Finding {
    pub(super) fn new(label: &str, Warning { code, node, text }: Warning) -> Self {
        Self { code, node, text, reporters: Vec::new(), label: label.to_owned() }
    }

    /// Formats the warning without its code, for warnings that end with a command to copy.
    pub fn without_code(&self) -> String {
        format!("{}{}", self.label, self.text)
    }

    pub(super) fn as_json(&self) -> Value {
        json!({
            "code": self.code.name(),
            "node": Some(&self.node).filter(|node| !node.is_empty()),
            "text": self.text,
            "reported_by": self.reporters,
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.without_code())?;
        if self.code == Code::Other { Ok(()) } else { write!(formatter, " [{}]", self.code.name()) }
    }
}

pub fn of_clock(offset: &ClockOffset) -> Finding {
    Finding::new("warning: ", Code::ClockOffset.warning_about(&offset.name, offset.to_string()))
}

/// The entries of a node's `warnings` with their codes, as JSON.
pub(super) fn of_node_as_json(node: &NodeStatus) -> Value {
    let finding =
        |warning: &Warning| Finding { reporters: vec![node.name.clone()], ..Finding::new("", warning.clone()) };
    node.warnings.iter().map(|warning| finding(warning).as_json()).collect()
}

/// The warnings about these nodes.
pub fn findings(nodes: &[NodeStatus]) -> Vec<Finding> {
    nodes.iter().filter_map(not_responding).chain(reported(nodes)).chain(throttled(nodes)).collect()
}

fn not_responding(node: &NodeStatus) -> Option<Finding> {
    let (name, reason) = (&node.name, node.answer.as_ref().err()?);
    let text = format!("{name} is not responding: {reason}. Check its process, its log and the network");
    Some(Finding::new("", Code::NodeNotResponding.warning_about(name, text)))
}

fn reported(nodes: &[NodeStatus]) -> Vec<Finding> {
    let silent = nodes.iter().filter(|node| node.answer.is_err());
    let silent: BTreeSet<&String> = silent.map(|node| &node.name).collect();
    // If a node does not answer here either, a peer's warning about it repeats the same fact.
    let is_new = |warning: &&Warning| warning.code != Code::PeerUnreachable || !silent.contains(&warning.node);
    let mut findings: Vec<Finding> = Vec::new();
    for node in nodes {
        for finding in unreadable(node)
            .into_iter()
            .chain(node.warnings.iter().filter(is_new).map(|it| Finding::new("", it.clone())))
        {
            match findings.iter_mut().find(|known| known.text == finding.text) {
                Some(known) => known.reporters.push(node.name.clone()),
                None => findings.push(Finding { reporters: vec![node.name.clone()], ..finding }),
            }
        }
    }
    let answering = nodes.iter().filter(|node| node.answer.is_ok()).count();
    for finding in &mut findings {
        finding.label = match finding.reporters.len() {
            count if count > 2 && count == answering => "warning: every node: ".to_owned(),
            _ => format!("warning: {}: ", list(&finding.reporters)),
        };
    }
    findings
}

fn unreadable(node: &NodeStatus) -> Option<Finding> {
    let repair = node.repair.as_ref().filter(|repair| repair.unreadable > 0)?;
    let text = format!(
        "{} unreadable record(s) can't be served; `quorate repair status` shows the rebuild's progress",
        format::grouped(repair.unreadable)
    );
    Some(Finding::new("", Code::UnreadableRecords.warning(text)))
}

/// The nodes that throttle their repairs, in one line.
fn throttled(nodes: &[NodeStatus]) -> Option<Finding> {
    let speed = |node: &NodeStatus| node.repair.as_ref().map(|repair| repair.throttle).filter(|speed| *speed > 0.0);
    let slow: Vec<(f32, String)> = nodes
        .iter()
        .filter_map(|node| Some((speed(node)?, node.name.clone())))
        .filter(|(speed, _)| *speed < 1.0)
        .collect();
    let least = slow.iter().map(|(speed, _)| *speed).reduce(f32::min)?;
    let reporters: Vec<String> = slow.into_iter().map(|(_, name)| name).collect();
    let text = format!(
        "background repair is throttled to as low as {:.0} % to prioritize clients; `quorate slow` shows what delays them",
        least * 100.0
    );
    let label = format!("{}: ", list(&reporters));
    Some(Finding { reporters, ..Finding::new(&label, Code::RepairThrottled.warning(text)) })
}

#[cfg(test)]
mod tests {
    use dynamo::{
        layout::NodeIndex,
        operation::{ErrorCode, Failure},
    };

    use super::{Code, Finding, findings, json};
    use crate::client::{Error, NodeStatus, StatusAnswer};

    fn of(nodes: &[NodeStatus]) -> Vec<String> {
        findings(nodes).iter().map(Finding::without_code).collect()
    }

    fn node(number: u16, warnings: &[&str]) -> NodeStatus {
        NodeStatus {
            index: NodeIndex(number),
            name: format!("n{number}"),
            address: String::new(),
            answer: Ok(StatusAnswer::default()),
            warnings: warnings.iter().map(|&text| Code::Other.warning_about("", text.to_owned())).collect(),
            repair: None,
        }
    }

    #[test]
    fn that_a_node_does_not_answer_is_not_repeated_by_its_peers() {
        let answer = Err(Error::from_failure(Failure::new(ErrorCode::Unavailable, "no answer")));
        let mut peer = node(1, &["own"]);
        peer.warnings.push(Code::PeerUnreachable.warning_about("n9", "node n9 is down".to_owned()));
        let texts = of(&[peer, NodeStatus { answer, ..node(9, &[]) }]);
        assert_eq!(texts.len(), 2, "{texts:?}");
        assert!(texts[0].starts_with("n9 is not responding: ") && texts[1] == "warning: n1: own", "{texts:?}");
    }

    #[test]
    fn a_line_ends_with_its_code_if_it_has_one() {
        let mut nodes = [node(1, &["own"]), node(2, &[])];
        for node in &mut nodes {
            node.warnings.insert(0, Code::SlowDisk.warning("common"));
        }
        let lines = Vec::from_iter(findings(&nodes).iter().map(ToString::to_string));
        assert_eq!(lines, ["warning: n1 and n2: common [slow_disk]", "warning: n1: own"]);
        let expected = json!({"code": "other", "node": null, "text": "own", "reported_by": ["n1"]});
        assert_eq!(findings(&nodes)[1].as_json(), expected);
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
