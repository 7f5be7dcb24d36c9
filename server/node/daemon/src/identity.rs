//! Determines the name and the address under which this node appears in the ring.

pub(crate) mod address;
pub(crate) mod naming;
