//! Integration tests of the journal's guarantees, on a simulated disk that loses power and in real folders.

mod disk;
mod end_marker;
mod folder;
mod power_cuts;
