//! Ring administration: shows the layout, stages, plans and commits changes, and tracks the rebalancing that follows.

pub mod commit;
pub mod force_remove;
pub mod members;
pub mod names;
pub mod plan;
pub mod show;
pub mod staged_plan;
pub mod transfers;

pub fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 }
}
