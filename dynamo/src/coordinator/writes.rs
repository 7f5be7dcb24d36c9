//! Coordinates writes (Dynamo paper, sections 4.5 and 4.6): sloppy quorums, hints, and the read that precedes some
//! puts. Start at `put.rs`.

pub(super) mod absences;
pub(super) mod catch_up;
pub(super) mod checkpoints;
pub(super) mod put;
pub(super) mod put_order;
pub(super) mod slow_disks;
pub(super) mod spare_copies;
pub(super) mod witness;
