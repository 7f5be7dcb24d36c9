//! The JSON requests and reports of the `Admin` interface, status warnings, and the formatting that nodes and
//! administrative tools share. Field names are part of the wire format.

pub mod autopilot;
pub mod backup;
pub mod capacity;
pub mod compact;
pub mod diagnosis;
pub mod load;
pub mod names;
pub mod progress;
pub mod reap;
pub mod regions;
pub mod release;
pub mod settings;
pub mod tolerance;
pub mod units;
pub mod upgrade;
pub mod warnings;
