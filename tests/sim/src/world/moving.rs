//! Simulates the requests between nodes about partitions that are moving to new owners. It also handles any request
//! whose *view* (the partition's active sets of owners) is newer than the one in the replica's *row* (its metadata for
//! the partition). Such a request waits until the row is updated.

use dynamo::{
    coordinator::{CallId, Input, PeerCallResult},
    layout::View,
    maintenance,
    merkle::Sketch,
    operation::{ErrorCode, Failure},
    peer::{MoveAnswer, MoveQuery, MoveRequest, PartitionStatus, TreeRequest},
    replica::{MoveOperation, PartitionRow, ReplicaReply, ReplicaRequest, WriteOperation},
    round::{Cost, RoundAnswer},
};

use super::{
    World,
    queue::{Body, Caller, Party},
    store::Origin,
};
use crate::invariant::Invariant;

/// A request that waits until a row has caught up with its view.
#[derive(Clone, Debug)]
pub(super) enum Waiting {
    /// A read by this node's coordinator.
    Read { call: CallId, operation: ReplicaRequest },
    /// A read by a peer.
    Peer { from: Party, incarnation: u64, call: Option<Caller>, operation: ReplicaRequest },
    /// A peer's Merkle tree query, for anti-entropy.
    Tree { from: Party, incarnation: u64, call: CallId, question: TreeRequest, sketch: Sketch },
    /// A peer's request about a partition transfer.
    Move { from: Party, incarnation: u64, call: CallId },
}

impl World {
    /// True if the node's row is older than a view with the same partition count.
    pub(super) fn is_behind(&self, node: usize, view: &View) -> bool {
        let row = self.nodes[node].disk.row_of(&view.first_key(), view.bits);
        row.is_some_and(|row| row.view.bits == view.bits && !row.view.covers(view) && !row.is_moved)
    }

    /// Whether a node must fetch layouts before it can understand a view.
    pub(super) fn lacks_layouts(&self, node: usize, view: &View) -> bool {
        let ring = &self.nodes[node].ring;
        view.hi > ring.epoch() || view.bits > ring.newest().partition_bits
    }

    /// Brings a row up to date with the view of a waiting request.
    pub(super) fn catch_up(&mut self, node: usize, view: View, waiting: Waiting) {
        self.figures.sometimes.caught_up += 1;
        let adopt = WriteOperation::Move(MoveOperation::Adopt { view });
        self.submit(node, Origin::Waiting(Box::new(waiting)), adopt);
    }

    /// Resumes a waiting request after the update of its row has succeeded or failed.
    pub(super) fn caught_up(&mut self, node: usize, waiting: Waiting, outcome: ReplicaReply) {
        match waiting {
            Waiting::Read { call, operation } => {
                let result = self.read(node, &operation);
                self.drive(node, Input::LocalRead { call, result });
            }
            Waiting::Peer { from, incarnation, call, operation } => {
                let result = self.read(node, &operation);
                if let Some(call) = call {
                    self.answer(node, (from, incarnation, call), PeerCallResult::Answered(result));
                }
            }
            Waiting::Tree { from, incarnation, call, question, sketch } => {
                let answer = sketch.abridge(self.nodes[node].disk.answer_tree(&question));
                self.send(node, from, incarnation, Body::AnswerTree { call, answer });
            }
            Waiting::Move { from, incarnation, call } => {
                let answer = match outcome {
                    ReplicaReply::Moved { status, .. } => MoveAnswer::Status(status),
                    ReplicaReply::Failed(failure) => MoveAnswer::Failed(failure),
                    ReplicaReply::Stale(view) => self.partition_status(node, &view),
                    _ => MoveAnswer::Failed(Failure::new(ErrorCode::Internal, "a step of a move ended as a write")),
                };
                self.answer_move(node, (from, incarnation, call), answer);
            }
        }
    }

    /// The state of a partition at a node. With another partition size the node knows nothing of it: a part does not
    /// stand for the whole.
    pub(super) fn partition_status(&self, node: usize, view: &View) -> MoveAnswer {
        let row = self.nodes[node].disk.row_of(&view.first_key(), view.bits);
        let row = row.filter(|row| (row.view.bits, row.view.prefix) == (view.bits, view.prefix));
        row.map_or(MoveAnswer::Unknown, |row| MoveAnswer::Status(row.status()))
    }

    /// A peer's maintenance asks about a partition that moves.
    pub(super) fn serve_move(
        &mut self,
        node: usize,
        (from, incarnation, call): (Party, u64, CallId),
        question: MoveRequest,
    ) {
        let MoveRequest { view, ask } = question;
        let answer = match ask {
            MoveQuery::Status => self.partition_status(node, &view),
            MoveQuery::Adopt => {
                let waiting = Waiting::Move { from, incarnation, call };
                return self.catch_up(node, view, waiting);
            }
            MoveQuery::Range { after, bytes_max } => {
                let bytes_max = bytes_max.min(self.plan.limits.page_bytes_max);
                let (records, more) = self.nodes[node].disk.range(&view, after, bytes_max);
                self.figures.copied += records.len() as u64;
                MoveAnswer::Range { records, more }
            }
        };
        self.answer_move(node, (from, incarnation, call), answer);
    }

    fn answer_move(&mut self, node: usize, (to, incarnation, call): (Party, u64, CallId), answer: MoveAnswer) {
        self.send(node, to, incarnation, Body::AnswerMove { call, answer });
    }

    pub(super) fn hear_move(&mut self, node: usize, peer: Party, call: CallId, answer: MoveAnswer) {
        self.end_call(node, peer, Caller::Maintenance(call), true);
        self.charge_peer(node, peer, call, Cost::of_move(&answer));
        self.step_maintenance(node, maintenance::Input::Answer { call, answer: RoundAnswer::Move(answer) });
    }

    /// Rows were changed durably: the oracle checks them, and coordinator and maintenance receive the new views.
    pub(super) fn rows_changed(&mut self, node: usize, rows: &[Result<PartitionRow, (u8, u32)>]) {
        for row in rows {
            let (bits, prefix) =
                row.as_ref().map_or_else(|partition| *partition, |row| (row.view.bits, row.view.prefix));
            let keys: Vec<usize> = (0..self.oracle.keys())
                .filter(|key| self.oracle.address(*key).store_key.id().prefix(bits) == prefix)
                .collect();
            if let Ok(row) = row {
                let records = &self.nodes[node].disk.records;
                let found = records.keys().filter(|key| key.id().prefix(bits) == prefix).count() as u64;
                if found != row.records {
                    self.oracle.broken(Invariant::I9, || {
                        format!("n{node}'s row of partition {prefix} of {bits} bits counts {} records, and {found} are there", row.records)
                    });
                }
            }
            for key in keys {
                // After a split, the rows of the new partitions count.
                if row.is_err() && self.nodes[node].disk.row_of(&self.oracle.address(key).store_key, bits).is_some() {
                    continue;
                }
                if row.as_ref().is_ok_and(|row| row.full_epoch > self.oracle.full_epoch(node, key)) {
                    let is_damaged = |owner: usize| owner != node && self.nodes[owner].unreadable.contains(&key);
                    let has_damaged = self.oracle.active_owners(key).into_iter().any(is_damaged);
                    self.figures.sometimes.synced_beside_damage += u64::from(has_damaged);
                }
                self.oracle.row(node, key, row.as_ref().ok(), self.nodes[node].ring.epoch());
            }
        }
    }

    /// Sends changed views to the coordinator and to maintenance.
    pub(super) fn tell_views(&mut self, node: usize, views: Vec<View>) {
        for view in views {
            self.drive(node, Input::View { view });
            self.step_maintenance(node, maintenance::Input::View { view });
        }
    }

    pub(super) fn partition_statuses(&self, node: usize) -> Vec<PartitionStatus> {
        self.nodes[node].disk.decoded_rows().iter().map(PartitionRow::status).collect()
    }
}
