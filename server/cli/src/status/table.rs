//! Formats the status of each node as tables, for `quorate status`.

use admin::status;
use dynamo::layout::Layout;

use crate::{
    client::NodeStatus,
    output::{self, Rows},
};

pub(super) fn nodes(nodes: &[NodeStatus]) -> Rows {
    let mut rows = Rows::new(
        "NODE | ADDRESS | STATE | VERSION | >UP | >EPOCH | >KEYS | >DISK | >CAPACITY | >USED | >FREE | >MEMORY | \
         >CONNECTIONS | PEERS | GOSSIP",
    );
    for node in nodes {
        let (name, address) = (node.name.clone(), node.address.clone());
        let [capacity, used, free] = match status::capacity(node) {
            Some(it) => {
                [output::bytes(it.capacity_bytes), format!("{}%", it.used_percent), output::bytes(it.disk_free_bytes)]
            }
            None => ["-"; 3].map(str::to_owned),
        };
        match &node.answer {
            Ok(answer) => rows.push([
                name,
                address,
                answer.state.clone(),
                answer.version.clone(),
                output::duration(answer.uptime_seconds),
                answer.epoch.to_string(),
                output::grouped(answer.keys),
                output::bytes(answer.disk_bytes),
                capacity,
                used,
                free,
                output::bytes(answer.resident_bytes),
                output::grouped(answer.connections),
                tally(peers(node).map(|(state, _, count)| (state, count)), "up"),
                tally(peers(node).map(|(_, gossip, count)| (gossip, count)), "alive"),
            ]),
            Err(_) => {
                let mut cells = ["-"; 15].map(str::to_owned);
                cells[..3].clone_from_slice(&[name, address, "unreachable".to_owned()]);
                rows.push(cells);
            }
        }
    }
    rows
}

/// How many hints each node keeps, and for which peer.
pub(super) fn hints(layout: &Layout, nodes: &[NodeStatus]) -> Rows {
    let mut rows = Rows::new("NODE | HINTS FOR | >OBJECTS | >SIZE");
    for node in nodes {
        for peer in node.answer.iter().flat_map(|answer| &answer.peers).filter(|peer| peer.hints > 0) {
            rows.push([
                node.name.clone(),
                layout.member(peer.node).map_or_else(|| "?".to_owned(), |target| target.name.clone()),
                output::grouped(peer.hints),
                output::bytes(peer.hint_bytes),
            ]);
        }
    }
    rows
}

/// Returns a node's peers as (state, gossip state, count), including peers that its status only summarizes.
fn peers(node: &NodeStatus) -> impl Iterator<Item = (String, String, u32)> {
    node.answer.iter().flat_map(|answer| {
        let listed = answer.peers.iter().map(|peer| (peer.state.clone(), peer.gossip.clone(), 1));
        listed.chain(answer.omitted_peers.iter().map(|peers| (peers.state.clone(), peers.gossip.clone(), peers.count)))
    })
}

/// "2 up", "1 up, 1 down": how many peers are in each state, the `good` one first.
fn tally(peers: impl Iterator<Item = (String, u32)>, good: &str) -> String {
    let mut states: Vec<(String, u32)> = Vec::new();
    for (state, more) in peers.filter(|(state, _)| !state.is_empty()) {
        match states.iter_mut().find(|(known, _)| *known == state) {
            Some((_, count)) => *count += more,
            None => states.push((state, more)),
        }
    }
    states.sort_by_key(|(state, _)| *state != good);
    states.iter().map(|(state, count)| format!("{count} {state}")).collect::<Vec<_>>().join(", ")
}

pub(super) fn counters(nodes: &[NodeStatus]) -> Rows {
    let mut rows = Rows::new("NODE | COUNTER | >VALUE | MEANING");
    for node in nodes {
        for counter in node.answer.iter().flat_map(|answer| &answer.counters) {
            rows.push([node.name.clone(), counter.name.clone(), output::grouped(counter.value), counter.help.clone()]);
        }
    }
    rows
}
