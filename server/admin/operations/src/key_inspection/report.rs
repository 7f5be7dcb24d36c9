//! Formats a key inspection (each node's stored data for one key) as JSON.

use dynamo::{
    ident::{KeyName, NodeId},
    layout::Layout,
};
use serde_json::{Value, json};

use super::{Agreement, KeyInspection, NodeInspection};
use crate::{
    client::{Content, Held, Version},
    encoding::{insert_clock, insert_name, insert_value},
    format,
};

pub fn as_json(name: KeyName<'_>, layout: &Layout, partition: u32, inspection: &KeyInspection, now: u64) -> Value {
    let silent = inspection.owners().filter(|holder| holder.node.answer.is_err());
    let mut answer = json!({
        "bucket": name.bucket,
        "partition": partition,
        "owners": inspection.owners().map(|holder| &*holder.node.name).collect::<Vec<_>>(),
        "agree": !matches!(inspection.agreement(), Agreement::Different(_)),
        "silent_owners": silent.map(|holder| &*holder.node.name).collect::<Vec<_>>(),
        "not_reaped_because": inspection.reap_blockers(now),
        "nodes": inspection.nodes.iter().map(|holder| node_inspection_json(layout, holder, now)).collect::<Vec<_>>(),
    });
    insert_name(&mut answer, name);
    answer
}

pub fn name_of(layout: &Layout, target: NodeId) -> String {
    let member = layout.members.iter().find(|member| member.id == target);
    member.map_or_else(|| format!("former node {target}"), |member| member.name.clone())
}

pub fn kind(version: &Version, now: u64) -> &'static str {
    match version.content {
        Content::Tombstone if version.is_stripped() => "expired",
        Content::Tombstone => "tombstone",
        Content::Value { .. } if version.is_emptied() => "deleted",
        Content::Value { .. } if version.is_expired(now) => "expired",
        Content::Value { .. } => "value",
    }
}

fn node_inspection_json(layout: &Layout, holder: &NodeInspection, now: u64) -> Value {
    let NodeInspection { is_owner, node } = holder;
    match &node.answer {
        Err(reason) => json!({"node": node.name, "owner": is_owner, "error": reason.to_string()}),
        Ok(inspection) => json!({
            "node": node.name,
            "owner": is_owner,
            "held": held_json(&inspection.held, now),
            "hints": inspection.hints.iter().map(|hint| json!({
                "for": name_of(layout, hint.target),
                "held": held_json(&hint.held, now),
            })).collect::<Vec<_>>(),
            "running": inspection.running,
        }),
    }
}

fn held_json(held: &Held, now: u64) -> Value {
    match held {
        Held::Absent => Value::Null,
        Held::Corrupt => json!({"unreadable": true}),
        Held::Object { object, digest } => json!({
            "digest": format!("{digest:032x}"),
            "context": object.context.iter()
                .map(|(actor, seq)| json!({"actor": format!("{:016x}", actor.0), "seq": seq})).collect::<Vec<_>>(),
            "versions": object.versions.iter().map(|version| version_json(version, now)).collect::<Vec<_>>(),
        }),
    }
}

fn version_json(version: &Version, now: u64) -> Value {
    let mut object = json!({
        "actor": format!("{:016x}", version.dot.actor.0),
        "seq": version.dot.seq,
        "written": format::clock(version.clock),
        "expires": version.has_expiry().then(|| format::clock(version.expires)),
        "kind": kind(version, now),
    });
    insert_clock(&mut object, version.clock);
    if let Content::Value { bytes, hash } = &version.content {
        if !version.is_emptied() {
            insert_value(&mut object, bytes);
        }
        object["xxh3_128"] = format!("{hash:032x}").into();
    }
    object
}
