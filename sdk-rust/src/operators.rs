//! Types for administering the ring and users through [`crate::Node`]. Applications do not need them.

pub use dynamo::{
    access::{Limits, Right, Role, Token, UserChange},
    departures::Departure,
    layout::BucketProperties,
    planner::QuorumCoverage,
    staging::{Change, Subject},
    upgrade::ClusterVersion,
};
pub use schema::convert::{
    ClientsRequest, ClusterOverview, CommitRequest, CommitResult, ConnectedClient, HistoryEntry, HotKey, HotKeys,
    JsonMethod, LoadRange, NodeOverview, PlanNode, PlanReport, ReapCheck, SetBucket, StagedPlan, TokenEntry, Transfer,
    Transfers, UserEntry, Users, UsersRequest,
};
pub use schema::indexes::IndexesRequest;
