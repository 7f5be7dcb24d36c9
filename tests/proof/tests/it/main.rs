//! Tests of the fault injection itself, and of administrators on both sides of a network partition.

mod administrators;
mod links;
