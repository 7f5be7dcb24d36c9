//! Executes the JSON commands with which a test controls the fake cluster. An *act* is a scripted way in which a node
//! responds to a call.
//!
//! | command | fields | what it does |
//! |---|---|---|
//! | `act` | `node`, `first` (acts), `then` (an act) | the next calls are answered by the acts of `first`, all later ones by `then` (`serve` by default) |
//! | `publish` | `layout`, or `epoch` and `rotate` | every node serves this layout, or its present one with the owners rotated by `rotate` nodes |
//! | `scans_fail` | `node`, `fail` | whether it refuses to list keys |
//! | `link` | `node` | it reports that its ring is one of two regions |
//! | `kill`, `restart` | `node` | its port refuses and its connections break; it listens again |
//! | `seen` | | returns the calls received, in order, the number of their operation ids, and the number of writes applied |
//! | `forget` | | clears the calls received so far and their counts |
//!
//! `node` is a number, `"all"`, or `{"owner": 0, "bucket": …, "key": …}`: the first owner of that key.

use serde_json::{Map, Value, json};
use stage::{Act, Cluster, Node, notation};

/// Runs one command. The error says what is invalid; then nothing was done.
pub(crate) fn execute(cluster: &Cluster, command: &Value) -> Result<Value, String> {
    let fields = command.as_object().ok_or("a command is an object")?;
    let name = fields.get("do").and_then(Value::as_str).ok_or("a command has a do")?;
    match name {
        "act" => {
            only(fields, &["node", "first", "then"])?;
            act(cluster, fields)?;
        }
        "publish" => {
            only(fields, &["layout", "epoch", "rotate"])?;
            publish(cluster, fields)?;
        }
        "scans_fail" => {
            only(fields, &["node", "fail"])?;
            let fail = fields.get("fail").and_then(Value::as_bool).ok_or("fail is true or false")?;
            for node in nodes(cluster, fields)? {
                *node.control.scan_fails.lock().unwrap() = fail;
            }
        }
        "link" => {
            only(fields, &["node"])?;
            for node in nodes(cluster, fields)? {
                *node.control.is_linked.lock().unwrap() = true;
            }
        }
        "kill" => {
            only(fields, &["node"])?;
            nodes(cluster, fields)?.into_iter().for_each(Node::kill);
        }
        "restart" => {
            only(fields, &["node"])?;
            nodes(cluster, fields)?.into_iter().for_each(Node::restart);
        }
        "seen" => {
            only(fields, &[])?;
            return Ok(notation::seen(cluster));
        }
        "forget" => {
            only(fields, &[])?;
            for node in &cluster.nodes {
                node.control.seen.lock().unwrap().clear();
                *node.control.ring_calls.lock().unwrap() = 0;
                *node.control.scan_calls.lock().unwrap() = 0;
            }
        }
        unknown => return Err(format!("no command is called {unknown}")),
    }
    Ok(json!({ "ok": true }))
}

fn act(cluster: &Cluster, fields: &Map<String, Value>) -> Result<(), String> {
    let first = fields.get("first").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let first: Result<Vec<Act>, String> = first.iter().map(notation::act).collect();
    let (first, then) = (first?, fields.get("then").map_or(Ok(Act::Serve), notation::act)?);
    for node in nodes(cluster, fields)? {
        let (mut first, then) = (first.clone().into_iter(), then.clone());
        node.script(move |_| first.next().unwrap_or_else(|| then.clone()));
    }
    Ok(())
}

fn publish(cluster: &Cluster, fields: &Map<String, Value>) -> Result<(), String> {
    let layout = match fields.get("layout") {
        Some(layout) => {
            let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.address.clone()).collect();
            notation::layout(layout, &addresses)?
        }
        None => {
            let epoch = fields.get("epoch").and_then(Value::as_u64).ok_or("epoch is a number")?;
            let rotate = fields.get("rotate").and_then(Value::as_u64).unwrap_or(0) as u16;
            let mut layout = cluster.node(0).control.layout.lock().unwrap().clone();
            let count = layout.members.len() as u16;
            layout.slots.iter_mut().for_each(|slot| *slot = (*slot + rotate) % count);
            layout.epoch = epoch;
            layout
        }
    };
    cluster.publish(&layout);
    Ok(())
}

fn nodes<'a>(cluster: &'a Cluster, fields: &Map<String, Value>) -> Result<Vec<&'a Node>, String> {
    let node = fields.get("node").ok_or("node is missing")?;
    if node == "all" {
        return Ok(cluster.nodes.iter().collect());
    }
    let at = match (node.as_u64(), node["owner"].as_u64(), node["key"].as_str()) {
        (Some(at), _, _) => Some(at as usize),
        (None, Some(place), Some(key)) => {
            let bucket = node["bucket"].as_str().unwrap_or("default");
            cluster.owners_of(bucket, key).get(place as usize).copied()
        }
        _ => None,
    };
    let found = at.and_then(|at| cluster.nodes.get(at));
    found.map(|node| vec![node]).ok_or_else(|| format!("{node} is no node of this stage"))
}

fn only(fields: &Map<String, Value>, known: &[&str]) -> Result<(), String> {
    match fields.keys().find(|name| !["id", "do"].contains(&name.as_str()) && !known.contains(&name.as_str())) {
        Some(unknown) => Err(format!("{unknown} is none of {known:?}")),
        None => Ok(()),
    }
}
