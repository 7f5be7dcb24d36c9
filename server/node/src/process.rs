//! Process-wide utilities for all threads of a node: clocks, counters, lifecycle state, thread spawning and tracing.

pub mod clock;
pub mod counters;
pub mod lifecycle;
pub mod threads;
pub mod traces;
