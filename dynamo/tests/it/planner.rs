//! Tests for the layout planner: its balance and data movement, its distance from optimal plans, and the invariants of
//! every plan.

mod ageing;
mod changes;
mod figures;
mod first_owners;
mod optimum;
mod overlapping_changes;
mod rules;
mod transitions;
