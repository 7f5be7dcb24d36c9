//! Models and samples that the tests of this crate share.

#![allow(dead_code, reason = "each test executable uses a part of it")]

pub(crate) mod hints;
pub(crate) mod moves;
pub(crate) mod node;
pub(crate) mod sample;
