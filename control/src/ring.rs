//! Ring changes: staging, planning, commit and rollout, and the departure of a leaving node.

pub mod buckets;
pub mod commit;
pub mod custodians;
pub mod decommission;
pub mod descriptions;
pub mod first_owners;
pub mod handover;
mod newcomers;
pub mod overview;
pub mod own_changes;
pub mod plan;
mod proposal;
pub mod rollout;
mod space;
pub mod unconfirmed;
