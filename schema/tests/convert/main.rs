//! Conversions between Cap'n Proto messages and the protocol's types.

mod admin;
mod delta;
mod hostile;
mod round_trip;
mod trace;
mod tree;
