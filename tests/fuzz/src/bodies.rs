//! The functions that the fuzz targets run on each input (their *bodies*), grouped by the kind of input.

pub mod encodings;
pub mod frames;
#[cfg(feature = "node")]
pub mod node;
pub mod structs;
