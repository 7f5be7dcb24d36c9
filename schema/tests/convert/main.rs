//! Tests for the conversions between Cap'n Proto messages and the `dynamo` crate's types.

mod admin;
mod delta;
mod hostile;
mod round_trip;
mod trace;
mod tree;
