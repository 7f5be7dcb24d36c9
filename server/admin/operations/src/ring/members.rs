//! Builds lists of nodes for offline ring planning, from command-line specifications or a configuration file, and
//! applies hypothetical changes to them.

use std::{collections::BTreeSet, str::FromStr};

use dynamo::{
    ident::{Id, NodeId},
    layout::{Member, MemberState, NODES_MAX},
};

use crate::AdminError;

const WEIGHT_DEFAULT: u32 = 100;

/// A node specification: `name=n1,zone=a,weight=200`, or `count=10,zone=a` for ten nodes with generated names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    name: Option<String>,
    count: u32,
    zone: Option<String>,
    weight: u32,
}

impl FromStr for NodeSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut node = Self { name: None, count: 1, zone: None, weight: WEIGHT_DEFAULT };
        let mut counted = false;
        for (at, part) in text.split(',').enumerate() {
            let (field, value) = match part.split_once('=') {
                Some((field, value)) => (field.trim(), value.trim()),
                None if at == 0 => ("name", part.trim()),
                None => return Err(format!("\"{part}\" is not field=value; the fields are name, count, zone, weight")),
            };
            if value.is_empty() {
                return Err(format!("{field} has no value"));
            }
            match field {
                "name" => node.name = Some(value.to_owned()),
                "zone" => node.zone = Some(value.to_owned()),
                "weight" => node.weight = positive(field, value)?,
                "count" => {
                    node.count = positive(field, value)?;
                    counted = true;
                }
                _ => return Err(format!("unknown field {field}; the fields are name, count, zone, weight")),
            }
        }
        match (&node.name, counted) {
            (None, false) => Err("a node needs a name".to_owned()),
            (Some(_), true) => Err("several nodes can't share a name: specify either name or count".to_owned()),
            (None, true) | (Some(_), false) if node.count as usize > NODES_MAX => {
                Err(format!("a cluster can have at most {NODES_MAX} nodes"))
            }
            (None, true) | (Some(_), false) => Ok(node),
        }
    }
}

fn positive(field: &str, value: &str) -> Result<u32, String> {
    match value.parse() {
        Ok(number) if number > 0 => Ok(number),
        Ok(_) | Err(_) => Err(format!("{field} must be a number of at least 1, not {value}")),
    }
}

/// Parses `NAME=WEIGHT`.
pub fn new_weight(text: &str) -> Result<(String, u32), String> {
    let (name, weight) = text.rsplit_once('=').ok_or("expected NAME=WEIGHT")?;
    Ok((name.to_owned(), positive("the weight", weight)?))
}

/// Changes to a list of nodes.
#[derive(Debug, Default)]
pub struct Changes {
    pub add: Vec<NodeSpec>,
    /// Nodes that hand over their data and then leave.
    pub leave: Vec<String>,
    /// Nodes that are gone, and hand over nothing.
    pub remove: Vec<String>,
    pub reweight: Vec<(String, u32)>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.add.is_empty() && self.leave.is_empty() && self.remove.is_empty() && self.reweight.is_empty()
    }

    /// The list after the changes.
    pub fn apply(&self, cluster: &str, members: &[Member]) -> Result<Vec<Member>, AdminError> {
        let mut members = members.to_vec();
        for name in &self.leave {
            find(&mut members, name)?.state = MemberState::Leaving;
        }
        for (name, weight) in &self.reweight {
            find(&mut members, name)?.weight = *weight;
        }
        for name in &self.remove {
            find(&mut members, name)?.state = MemberState::Lost;
        }
        append(cluster, &mut members, &self.add)?;
        Ok(members)
    }
}

fn find<'a>(members: &'a mut [Member], name: &str) -> Result<&'a mut Member, AdminError> {
    let names = members.iter().map(|member| member.name.as_str()).take(20).collect::<Vec<_>>().join(", ");
    members
        .iter_mut()
        .find(|member| member.name == name)
        .ok_or_else(|| AdminError::invalid(format!("there is no node {name}; the nodes are {names}")))
}

/// Adds the specified nodes to a list. A node without a zone gets its own, because it shares no known failure domain.
pub fn append(cluster: &str, members: &mut Vec<Member>, arguments: &[NodeSpec]) -> Result<(), AdminError> {
    let mut taken: BTreeSet<String> = members.iter().map(|member| member.name.clone()).collect();
    let mut made_up = (1_u32..).map(|number| format!("n{number}"));
    for argument in arguments {
        for _ in 0..argument.count {
            let name = match &argument.name {
                Some(name) => name.clone(),
                None => made_up.find(|name| !taken.contains(name)).unwrap_or_default(),
            };
            if !taken.insert(name.clone()) {
                return Err(AdminError::invalid(format!("duplicate node name {name}")));
            }
            let zone = argument.zone.clone().unwrap_or_else(|| name.clone());
            members.push(member(cluster, name, zone, argument.weight, Vec::new()));
        }
    }
    Ok(())
}

pub fn member(cluster: &str, name: String, zone: String, weight: u32, addresses: Vec<String>) -> Member {
    // The same digest by which nodes of a configured cluster get their identity.
    let id = NodeId(u128::from_be_bytes(Id::of(cluster.as_bytes(), name.as_bytes()).0));
    Member { id, name, zone, weight, addresses, state: MemberState::Active }
}

#[derive(Debug)]
pub struct NodeList {
    pub cluster: String,
    /// The replication factor, N.
    pub replicas: u8,
    pub members: Vec<Member>,
}

#[cfg(test)]
mod tests {
    use dynamo::layout::MemberState;

    use super::{Changes, NodeSpec, append, new_weight};

    fn parse(text: &str) -> Result<NodeSpec, String> {
        text.parse()
    }

    #[test]
    fn a_node_has_a_name_or_a_count_a_zone_and_a_weight() {
        let mut members = Vec::new();
        let arguments = ["name=a,zone=z,weight=3", "b", "count=2,zone=y"].map(|text| parse(text).unwrap());
        append("c", &mut members, &arguments).unwrap();
        let shown: Vec<_> =
            members.iter().map(|member| format!("{} {} {}", member.name, member.zone, member.weight)).collect();
        assert_eq!(shown, ["a z 3", "b b 100", "n1 y 100", "n2 y 100"]);
    }

    #[test]
    fn a_wrong_node_is_refused_with_the_reason() {
        for (text, reason) in [
            ("zone=a", "needs a name"),
            ("name=a,count=2", "share a name"),
            ("a,weight=0", "at least 1"),
            ("a,weight=x", "at least 1"),
            ("a,colour=red", "unknown field colour"),
            ("a,zone", "not field=value"),
            ("name=", "no value"),
            ("count=70000", "at most 65535"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(reason), "{error} should contain {reason}");
        }
        let twice = [parse("a").unwrap(), parse("a").unwrap()];
        assert!(append("c", &mut Vec::new(), &twice).is_err());
    }

    #[test]
    fn changes_name_nodes_that_exist() {
        let mut members = Vec::new();
        append("c", &mut members, &["a", "b", "c"].map(|text| parse(text).unwrap())).unwrap();
        let (add, leave, remove) = (vec![parse("d").unwrap()], vec!["a".to_owned()], vec!["b".to_owned()]);
        let changes = Changes { add, leave, remove, reweight: vec![new_weight("c=5").unwrap()] };
        let changed = changes.apply("c", &members).unwrap();
        let names: Vec<_> = changed.iter().map(|member| (member.name.as_str(), member.weight)).collect();
        assert_eq!(names, [("a", 100), ("b", 100), ("c", 5), ("d", 100)]);
        assert_eq!([changed[0].state, changed[1].state], [MemberState::Leaving, MemberState::Lost]);
        let error = Changes { remove: vec!["x".into()], ..Changes::default() }.apply("c", &members).unwrap_err();
        assert!(error.message.contains("a, b, c"), "{error}");
    }
}
