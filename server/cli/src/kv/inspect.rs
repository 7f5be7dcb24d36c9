//! `quorate kv inspect`: shows everything that each node stores for one key, and whether its replicas agree.

use admin::key_inspection::{
    self, Agreement, KeyInspection, NodeInspection,
    report::{as_json, kind, name_of},
};
use clap::Args;
use dynamo::layout::Layout;

use super::KeyArguments;
use crate::{
    arguments::Cluster,
    client::{self, Held, Key, Version, clock_now},
    encoding::value_cell,
    exit::{CommandError, Exit},
    output::{self, Rows},
};

/// Show each replica's versions of a key, any pending hints, and whether the owners agree.
#[derive(Debug, Args)]
#[command(
    after_help = "Each node is queried directly, without read repair. A version is identified by the actor that \
        wrote it and a sequence number. A replica's context covers every version it has seen, so a version that is \
        covered but not stored has been overwritten.

The exit code is 3 if no node has the key, 5 if the owners disagree, and 6 if a node did not respond.

Examples:
  quorate kv inspect cart
  quorate kv inspect --bucket sessions 9f2 --output json"
)]
pub struct Inspect {
    #[command(flatten)]
    key: KeyArguments,

    #[command(flatten)]
    cluster: Cluster,
}

impl Inspect {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let address = self.key.address()?;
        let (layout, partition, holdings) = client::with_connection(&self.cluster, async |connection| {
            connection.refresh_overview().await;
            let holdings = KeyInspection::query(connection, Key::from(&address)).await;
            Ok((connection.layout(), connection.partition(Key::from(&address)), holdings))
        })?;
        let now = clock_now();
        self.cluster.output.show(&as_json(address.name(), &layout, partition, &holdings, now), || {
            self.print(&layout, partition, &holdings, now)
        })?;
        Ok(exit(&holdings))
    }

    fn print(&self, layout: &Layout, partition: u32, holdings: &KeyInspection, now: u64) -> Result<(), CommandError> {
        let owners: Vec<&str> = holdings.owners().map(|holder| &*holder.node.name).collect();
        output::say!(
            "partition {partition} of {}, owners {}\n",
            output::grouped(layout.partitions()),
            owners.join(", ")
        )?;
        table(layout, holdings, now).print()?;
        output::print_line("")?;
        for (place, held) in copies(layout, holdings) {
            if let Held::Object { object, digest } = held {
                let context = key_inspection::context(object);
                output::say!("{place}: context {context}; record {digest:032x}")?;
            }
        }
        self.print_judgement(holdings, now)
    }

    fn print_judgement(&self, holdings: &KeyInspection, now: u64) -> Result<(), CommandError> {
        match holdings.agreement() {
            Agreement::Nothing => output::print_line("no owner has a record for this key")?,
            Agreement::Same(_) => output::print_line("the owners agree")?,
            Agreement::Unsure(held, silent) => {
                let what = if held.is_some() { "the same record" } else { "nothing" };
                output::say!("the owners that responded hold {what}; these did not respond:")?;
                silent.iter().try_for_each(|silent| output::say!("  {silent}"))?;
            }
            Agreement::Different(differences) => {
                output::print_line("the owners disagree:")?;
                for difference in differences {
                    output::say!("  {difference}")?;
                }
                output::print_line(
                    "  next: a read at level `all` repairs this key; `quorate repair run --wait` syncs all partitions",
                )?;
            }
        }
        match &holdings.reap_blockers(now)[..] {
            [] => output::say!(
                "the key has no live value, so its record can be reaped\n  next: quorate reap {} --yes",
                self.key.repeated()
            )?,
            objections if holdings.agreement() != Agreement::Nothing => {
                output::print_line("its record can't be removed permanently:")?;
                for objection in objections {
                    output::say!("  {objection}")?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn exit(holdings: &KeyInspection) -> Exit {
    let is_any_silent = holdings.nodes.iter().any(|holder| holder.node.answer.is_err());
    let is_any_hint = holdings.nodes.iter().flat_map(|holder| &holder.node.answer).any(|node| !node.hints.is_empty());
    match holdings.agreement() {
        _ if is_any_silent => Exit::Unavailable,
        Agreement::Different(_) => Exit::Different,
        Agreement::Nothing if !is_any_hint => Exit::NotFound,
        Agreement::Nothing | Agreement::Same(_) | Agreement::Unsure(..) => Exit::Done,
    }
}

/// Every copy that exists or should exist, with its node: records of owners and others, and hints. Nodes that did not
/// answer have none.
fn copies<'a>(layout: &Layout, holdings: &'a KeyInspection) -> Vec<(String, &'a Held)> {
    let mut places = Vec::new();
    for NodeInspection { is_owner, node } in &holdings.nodes {
        let Ok(inspection) = &node.answer else { continue };
        if *is_owner || inspection.held != Held::Absent {
            places.push((node.name.clone(), &inspection.held));
        }
        for hint in &inspection.hints {
            places.push((format!("{}, hint for {}", node.name, name_of(layout, hint.target)), &hint.held));
        }
    }
    places
}

fn table(layout: &Layout, holdings: &KeyInspection, now: u64) -> Rows {
    let mut rows = Rows::new("WHERE | VERSION | WRITTEN | EXPIRES | WHAT | >BYTES | VALUE");
    let mut note = |place: String, what: &str| {
        let dash = || "-".to_owned();
        rows.push([place, dash(), dash(), dash(), what.to_owned(), dash(), String::new()]);
    };
    for holder in holdings.nodes.iter().filter(|holder| holder.node.answer.is_err()) {
        note(holder.node.name.clone(), "no answer");
    }
    let places = copies(layout, holdings);
    for (place, held) in &places {
        match held {
            Held::Absent => note(place.clone(), "nothing"),
            Held::Corrupt => note(place.clone(), "unreadable"),
            Held::Object { .. } => {}
        }
    }
    for (place, held) in places {
        let Held::Object { object, .. } = held else { continue };
        for version in &object.versions {
            rows.push([
                place.clone(),
                dot(version),
                output::clock(version.clock),
                if !version.has_expiry() { "never".to_owned() } else { output::clock(version.expires) },
                kind(version, now).to_owned(),
                output::grouped(version.content.len()),
                version.content.bytes().filter(|_| !version.is_emptied()).map(value_cell).unwrap_or_default(),
            ]);
        }
    }
    rows
}

fn dot(version: &Version) -> String {
    format!("{:08x}:{}", version.dot.actor.0 >> 32, version.dot.seq)
}
