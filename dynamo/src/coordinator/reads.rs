//! Coordinates reads (Dynamo paper, section 4.5): quorum reads, hedged requests and read repair. Start at `get.rs`.

pub(super) mod digest_sample;
pub(super) mod get;
pub(super) mod listed;
pub(super) mod local_get;
pub(super) mod quorum_read;
pub(super) mod silence;
pub(super) mod write_back;
