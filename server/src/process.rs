//! Facilities that all threads of a node share.

pub mod clock;
pub mod counters;
pub mod lifecycle;
pub mod threads;
pub mod traces;
