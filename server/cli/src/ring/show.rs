//! `quorate ring show` lists the nodes and the share of the ring that each owns. `quorate ring owners` lists the nodes
//! that store a key.

use admin::ring::{
    percent,
    show::{as_json, loads, unstable_partitions},
};
use clap::Args;
use dynamo::{
    ident::NodeId,
    layout::{Layout, Member, MemberState},
};
use serde_json::json;

use crate::{
    arguments::Cluster,
    client::{self, ClusterConnection},
    exit::{CommandError, Exit},
    kv::KeyArguments,
    output::{self, Output, Rows},
};

pub(super) fn run(cluster: &Cluster) -> Result<Exit, CommandError> {
    let (layout, rows) = client::with_connection(cluster, async |connection| {
        let layout = admin::ring::show::query(connection).await;
        let rows = (cluster.output == Output::Table).then(|| table(&layout, &connection.with_successors()));
        Ok((layout, rows))
    })?;
    match rows {
        Some(rows) => {
            rows.print()?;
            output::say!(
                "\nepoch {}, {} partitions, {} owners each; acceptors for ring changes: {}",
                layout.epoch,
                output::grouped(layout.partitions()),
                layout.replicas.min(active(&layout)),
                acceptors(&layout),
            )?;
            if layout.replicas > active(&layout) {
                output::say!(
                    "warning: each key should have {} owners, but the ring has fewer nodes; add one with quorate \
                         serve --join",
                    layout.replicas
                )?;
            }
            let changed = unstable_partitions(&layout);
            if changed > 0 {
                output::say!(
                    "{} partitions changed owners in this epoch; quorate ring transfers shows whether they are \
                         still moving",
                    output::grouped(changed)
                )?;
            }
        }
        None => output::print_json(&as_json(&layout))?,
    }
    Ok(Exit::Done)
}

/// The displayed state of a leaving node that another node replaces. The layout and JSON call it `leaving`.
pub(super) const BEING_REPLACED: &str = "being replaced";

/// A node's name, with its state unless that is active. `replaced` lists the nodes that are being replaced.
pub(super) fn name(member: &Member, replaced: &[NodeId]) -> String {
    match member.state {
        MemberState::Active => member.name.clone(),
        MemberState::Leaving if replaced.contains(&member.id) => format!("{} ({BEING_REPLACED})", member.name),
        MemberState::Leaving | MemberState::Lost | MemberState::Gone => {
            format!("{} ({})", member.name, member.state.word())
        }
    }
}

/// How many nodes are active: the most owners that a partition can have.
pub(super) fn active(layout: &Layout) -> u8 {
    let active = layout.members.iter().filter(|member| member.state == MemberState::Active).count();
    u8::try_from(active).unwrap_or(u8::MAX)
}

/// The names of the acceptors, which decide the next epoch.
fn acceptors(layout: &Layout) -> String {
    let names = layout.electors.iter().filter_map(|acceptor| layout.member(*acceptor));
    names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// The newest layout as a table, with what the nodes know of those that leave.
pub(crate) async fn current_table(connection: &ClusterConnection) -> Rows {
    let layout = admin::ring::show::query(connection).await;
    table(&layout, &connection.with_successors())
}

/// The layout as a table, without the nodes that are gone.
fn table(layout: &Layout, replaced: &[NodeId]) -> Rows {
    let loads = loads(layout);
    let slots: u64 = loads.iter().map(|(owned, _)| owned).sum();
    let mut rows = Rows::new("NODE | ADDRESS | ZONE | >WEIGHT | >PARTITIONS | >COORDINATES | >SHARE");
    let present = layout.members.iter().zip(loads).filter(|(member, _)| member.state != MemberState::Gone);
    for (member, (owned, coordinated)) in present {
        rows.push([
            name(member, replaced),
            member.addresses.join(" "),
            member.zone.clone(),
            member.weight.to_string(),
            output::grouped(owned),
            output::grouped(coordinated),
            format!("{:.1} %", percent(owned, slots)),
        ]);
    }
    rows
}

/// Show the nodes that own a key, in order of preference.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate ring owners greeting\n  quorate ring owners --bucket carts ann --output json"
)]
pub struct Owners {
    #[command(flatten)]
    key: KeyArguments,

    #[command(flatten)]
    cluster: Cluster,
}

impl Owners {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let id = self.key.address()?.store_key.id();
        let layout = client::layout(&self.cluster)?;
        let partition = layout.partition(&id);
        let owners = layout.owners(partition).filter_map(|owner| layout.member(owner));
        match self.cluster.output {
            Output::Table => {
                let mut rows = Rows::new("># | NODE | ZONE | ADDRESS");
                for (number, Member { name, zone, addresses, .. }) in (1..).zip(owners) {
                    rows.push([format!("{number}"), name.clone(), zone.clone(), addresses.join(" ")]);
                }
                rows.print()?;
                output::say!("\nid {id}, partition {partition} of {}, epoch {}", layout.partitions(), layout.epoch)?;
            }
            Output::Json => output::print_json(&json!({
                "id": id.to_string(),
                "partition": partition,
                "epoch": layout.epoch,
                "owners": owners.map(|Member { name, zone, addresses, .. }| {
                    json!({"name": name, "zone": zone, "addresses": addresses})
                }).collect::<Vec<_>>(),
            }))?,
        }
        Ok(Exit::Done)
    }
}
