//! Prints the staged ring changes and their plan, for review before a commit: the table of nodes, the partition moves,
//! the balance, the risks, and the command that commits it.

use std::collections::BTreeSet;

use admin::ring::{
    names::Names,
    percent,
    staged_plan::{as_json, commit_line, free_bytes},
};

use super::show::BEING_REPLACED;
use crate::{
    client::{Change, LoadRange, PlanNode, PlanReport, StagedPlan},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// The maximum number of nodes that a table lists; with more, it lists only those that change.
const ROWS_MAX: usize = 100;

pub(crate) fn print(output: Output, staging: &StagedPlan, names: &Names) -> Result<Exit, CommandError> {
    match output {
        Output::Json => output::print_json(&as_json(staging, names))?,
        Output::Table => {
            print_staged(staging, names)?;
            if let Some(plan) = &staging.plan {
                output::print_line("")?;
                print_plan(plan, &replaced(staging, names))?;
            }
            print_notes(staging)?;
            if let Some(plan) = &staging.plan {
                output::say!("\nnothing has changed yet; to commit, run\n  {}", commit_line(plan))?;
            }
        }
    }
    // The changes are staged, but there is no plan for them.
    Ok(if staging.problem.is_empty() { Exit::Done } else { Exit::Refused })
}

pub(super) fn print_staged(staging: &StagedPlan, names: &Names) -> Result<(), CommandError> {
    if staging.staged.is_empty() {
        output::say!("nothing is staged; the ring is at epoch {}", staging.epoch)?;
        return Ok(());
    }
    output::say!("staged on epoch {}", staging.epoch)?;
    for change in &staging.staged {
        output::say!("  {}", names.describe(change))?;
    }
    Ok(())
}

/// Prints notes about unresponsive nodes and partitions that are still moving.
pub(super) fn print_notes(staging: &StagedPlan) -> Result<(), CommandError> {
    if staging.moving > 0 {
        output::say!(
            "note      an earlier rebalance has not finished: {} partitions are still moving on one node; see \
             quorate ring transfers",
            output::grouped(staging.moving)
        )?;
    }
    if !staging.problem.is_empty() {
        output::say!("no plan   {}", staging.problem)?;
    }
    if !staging.away.is_empty() {
        output::say!(
            "note      no response from {}: changes staged only there are not shown",
            staging.away.join(", ")
        )?;
    }
    Ok(())
}

fn replaced(staging: &StagedPlan, names: &Names) -> Vec<String> {
    let replaced = staging.staged.iter().filter_map(|change| match change {
        Change::Replace { old, .. } => Some(names.name(*old)),
        _ => None,
    });
    replaced.collect()
}

fn print_plan(plan: &PlanReport, replaced: &[String]) -> Result<(), CommandError> {
    let shown = shown(plan);
    rows(&shown, replaced).print()?;
    if shown.len() < plan.nodes.len() {
        output::say!("and {} other nodes", output::grouped((plan.nodes.len() - shown.len()) as u64))?;
    }
    let active = plan.nodes.iter().filter(|node| node.state == "active");
    let zones = active.clone().map(|node| &node.zone).collect::<BTreeSet<_>>().len();
    let partitions = 1u64.checked_shl(u32::from(plan.partition_bits)).unwrap_or(0);
    output::say!(
        "\nepoch {}: {} nodes in {zones} zone{}, {} partitions with {} owners each",
        plan.epoch,
        output::grouped(active.count() as u64),
        if zones == 1 { "" } else { "s" },
        output::grouped(partitions),
        plan.slots.checked_div(partitions).unwrap_or(0),
    )?;
    output::say!("balance   {}", balance(plan.balance))?;
    output::say!("  before  {}", balance(plan.balance_before))?;
    output::say!("zones     {}", zone_cost(zones, plan.balance, plan.balance_by_weight))?;
    output::say!(
        "moves     {} of {} partition replicas ({:.1} %), about {}; no plan could move fewer than {}",
        output::grouped(plan.moved),
        output::grouped(plan.slots),
        percent(plan.moved, plan.slots),
        output::bytes(plan.moved_bytes),
        output::grouped(plan.moved_bound),
    )?;
    if plan.orphaned > 0 {
        output::say!(
            "DANGER    {} partitions lose every copy: their data is lost unless you have a backup",
            output::grouped(plan.orphaned)
        )?;
    }
    if plan.below_quorum > 0 {
        output::say!(
            "DANGER    {} partitions lose the majority of their copies: writes stored only on those copies are lost",
            output::grouped(plan.below_quorum)
        )?;
    }
    output::print_line(quorum_line(plan))?;
    for warning in &plan.warnings {
        output::say!("warning   {warning}")?;
    }
    Ok(())
}

/// Whether operations at `quorum` succeed everywhere during the rebalance.
fn quorum_line(plan: &PlanReport) -> String {
    match (plan.unavailable_now, plan.unavailable_on_the_way) {
        (0, 0) => "quorum    every partition keeps a majority of its owners during the rebalance".to_owned(),
        (now, 0) => {
            format!(
                "quorum    every partition has a majority of its owners during the rebalance; {} have none now",
                output::grouped(now)
            )
        }
        (now, on_the_way) => format!(
            "warning   {} partitions lack a majority of reachable owners during the rebalance ({} now): quorum \
             operations on them fail",
            output::grouped(on_the_way),
            output::grouped(now)
        ),
    }
}

fn shown(plan: &PlanReport) -> Vec<&PlanNode> {
    let present = plan.nodes.iter().filter(|node| node.state != "gone" || node.before > 0);
    if plan.nodes.len() <= ROWS_MAX {
        return present.collect();
    }
    present.filter(|node| node.before != node.after || node.gained > 0).take(ROWS_MAX).collect()
}

fn rows(nodes: &[&PlanNode], replaced: &[String]) -> Rows {
    let mut rows =
        Rows::new("NODE | ZONE | >WEIGHT | >BEFORE | >AFTER | >GAINS | >RECEIVES | >FREE | >IDEAL | >OF IDEAL");
    for node in nodes {
        let state = match node.state.as_str() {
            "active" => String::new(),
            "leaving" if replaced.contains(&node.name) => format!(" ({BEING_REPLACED})"),
            state => format!(" ({state})"),
        };
        let of_ideal = f64::from(node.after) / node.ideal;
        rows.push([
            format!("{}{state}", node.name),
            node.zone.clone(),
            node.weight.to_string(),
            output::grouped(node.before),
            output::grouped(node.after),
            output::grouped(node.gained),
            output::bytes(node.incoming_bytes),
            free_bytes(node).map_or_else(|| "-".to_owned(), output::bytes),
            format!("{:.1}", node.ideal),
            if node.ideal > 0.0 { format!("{of_ideal:.3}") } else { "-".to_owned() },
        ]);
    }
    rows
}

pub(super) fn balance(balance: LoadRange) -> String {
    format!("fullest node {:+.1} %, emptiest {:+.1} % of its share", above(balance.max), above(balance.min))
}

fn above(ratio: f64) -> f64 {
    (ratio - 1.0) * 100.0
}

pub(super) fn zone_cost(zones: usize, now: LoadRange, by_weight: LoadRange) -> String {
    if zones < 2 {
        return "all nodes are in one zone".to_owned();
    }
    if (by_weight.max - now.max).abs() < 0.005 && (by_weight.min - now.min).abs() < 0.005 {
        return "no effect on balance".to_owned();
    }
    format!(
        "spreading replicas across zones puts the fullest node {:+.1} % and the emptiest {:+.1} % off their shares \
         by weight",
        above(by_weight.max),
        above(by_weight.min)
    )
}
