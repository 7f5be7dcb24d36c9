//! A node of the checker: the real replica over one row and one record, whose transactions always commit at once.

use bytes::Bytes;
use dynamo::{
    ident::{OpId, StoreKey},
    layout::View,
    operation::Address,
    peer::PartitionStatus,
    record,
    replica::{
        Limits, MergeKind, MoveOperation, Nonce, PartitionRow, Replica, ReplicaAction, ReplicaReply, ReplicaRequest,
        Rows, WriteOperation, answer_read,
    },
    version::{Actor, CausalContext, Content, Dot, Object, Version},
};

use crate::support::memory::Memory;

pub(crate) const WRITES_MAX: usize = 12;

/// Which writes are known, as bits.
pub(crate) type Known = u16;

/// The one key of a schedule, and each write of it as a record.
pub(crate) struct Register {
    pub(crate) address: Address,
    records: Vec<Bytes>,
}

impl Register {
    pub(crate) fn new() -> Self {
        let address = Address::new(Bytes::from_static(b"default"), Bytes::from_static(b"key"));
        let records =
            (0..WRITES_MAX as u64).map(|write| Bytes::from(record::encode(&address, &object(write)))).collect();
        Self { address, records }
    }

    pub(crate) fn key(&self) -> StoreKey {
        self.address.store_key
    }
}

fn object(write: u64) -> Object {
    let dot = Dot { actor: Actor(write + 1), seq: 1 };
    let content = Content::Tombstone;
    let version = Version { dot, op_id: OpId { client: 1, sequence: write }, clock: write + 1, expires: 0, content };
    let context = CausalContext::from_entries(vec![(dot.actor, 1)]).expect("one entry ascends");
    Object { versions: vec![version], context, ..Object::new() }
}

pub(crate) struct Owner {
    pub(crate) epoch: u64,
    pub(crate) is_gone: bool,
    disk: Memory,
    replica: Replica,
}

impl Owner {
    pub(crate) fn new(epoch: u64) -> Self {
        Self { epoch, is_gone: false, disk: Memory::default(), replica: replica() }
    }

    /// The row of the one partition there is.
    pub(crate) fn row(&self) -> Option<PartitionRow> {
        self.disk.rows.values().next().copied()
    }

    pub(crate) fn restart(&mut self) {
        self.replica = replica();
    }

    /// It owns the partition under a layout it has learned: it has a row from now on.
    pub(crate) fn adopt_partition(&mut self, oldest: View, is_forgetful: bool) {
        let is_new = self.row().is_none_or(|row| row.is_moved);
        if !is_new {
            return;
        }
        let known = self.row().filter(|_| !is_forgetful).map_or(oldest, |row| row.view.join(&oldest));
        let Ok(()) = self.disk.put_partition(&PartitionRow::new(known));
        self.restart();
    }

    fn apply(&mut self, operation: WriteOperation) -> ReplicaReply {
        let mut batch = self.replica.begin();
        let Ok(_) = batch.apply(&mut self.disk, operation);
        let Ok(staged) = batch.stage(&mut self.disk);
        staged.committed().remove(0)
    }

    pub(crate) fn step(&mut self, operation: MoveOperation) -> ReplicaReply {
        self.apply(WriteOperation::Move(operation))
    }

    /// Knows at least this view from now on.
    pub(crate) fn adopt(&mut self, view: View) -> Option<PartitionStatus> {
        match self.step(MoveOperation::Adopt { view }) {
            ReplicaReply::Moved { status, .. } => Some(status),
            _ => None,
        }
    }

    /// Stores writes; the replica's view if the sender's is old.
    pub(crate) fn merge(&mut self, register: &Register, view: View, known: Known) -> Option<Result<(), View>> {
        for write in (0..WRITES_MAX).filter(|write| known & 1 << write != 0) {
            let record = register.records[write].clone();
            match self.apply(WriteOperation::Merge { view, store_key: register.key(), record, kind: MergeKind::Repair })
            {
                ReplicaReply::Stored => {}
                ReplicaReply::Stale(mine) => return Some(Err(mine)),
                _ => return None,
            }
        }
        Some(Ok(()))
    }

    /// What it knows, if the sender's view is not old.
    pub(crate) fn read(&self, register: &Register, view: View) -> Option<Result<Known, View>> {
        let operation = ReplicaRequest { view, store_key: register.key(), action: ReplicaAction::Read };
        match answer_read(&operation, self.disk.records.get(&register.key()), self.row().as_ref()) {
            ReplicaReply::Record(_) | ReplicaReply::Absent => Some(Ok(self.known(register))),
            ReplicaReply::Stale(mine) => Some(Err(mine)),
            _ => None,
        }
    }

    /// What it holds, whatever anybody's view.
    pub(crate) fn known(&self, register: &Register) -> Known {
        let Some(record) = self.disk.records.get(&register.key()) else { return 0 };
        let object = record::decode_of(&register.address, record).expect("nothing damages records here");
        object.context.iter().fold(0, |known, (actor, _)| known | 1 << (actor.0 - 1))
    }

    pub(crate) fn delete(&mut self, view: View) {
        match self.step(MoveOperation::Drop { view, records_max: 16 }) {
            ReplicaReply::Failed(_) => {
                self.disk.records.clear();
                self.disk.rows.values_mut().for_each(|row| row.is_moved = true);
                self.restart();
            }
            ReplicaReply::Moved { .. } | ReplicaReply::Stale(_) => {}
            other => panic!("a deletion ended as {other:?}"),
        }
    }
}

fn replica() -> Replica {
    Replica::new(Nonce([7; 32]), Limits::new(1 << 10))
}
