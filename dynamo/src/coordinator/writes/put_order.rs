//! Preserves the order of one client's puts to the same key when they [read before
//! writing](crate::coordinator::writes::catch_up). Those reads run concurrently and can finish in any order, so a put
//! whose read has finished waits here for the earlier puts.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

use crate::{
    coordinator::stage::{PendingOperation, Stage},
    ident::StoreKey,
    operation::{Action, Basis},
    replica::Write,
};

#[derive(Debug, Default)]
pub(in crate::coordinator) struct PutOrder {
    /// The puts that are in their read stage. Each has its write attached once its read has finished.
    puts: BTreeMap<Position, Option<Box<Write>>>,
    /// The pipelines whose first put may be ready, because a put has caught up or was removed.
    advanced: Vec<Pipeline>,
}

/// Identifies a sequence of puts that must stay in order. Puts at different consistency levels are independent: one may
/// fail where the other must succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pipeline {
    client: u64,
    key: StoreKey,
    level: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::coordinator) struct Position {
    pipeline: Pipeline,
    sequence: u64,
    slot: usize,
}

impl Position {
    /// `None` unless the operation is a put without a context that is catching up.
    #[inline]
    pub(in crate::coordinator) fn of(PendingOperation { state, stage }: &PendingOperation) -> Option<Self> {
        let operation = &state.operation;
        let (Stage::CatchUp(_), Action::Put { basis: Basis::Local, op_id, .. }) = (stage, &operation.action) else {
            return None;
        };
        let level = operation.consistency.level.map(|level| level as u8);
        let pipeline = Pipeline { client: op_id.client, key: operation.address.store_key, level };
        let is_ordered = !op_id.is_none();
        is_ordered.then(|| Self { pipeline, sequence: op_id.sequence, slot: state.calls.slot() })
    }
}

impl PutOrder {
    /// Registers a put that starts to catch up, or that has caught up and is ready to `write`.
    pub(in crate::coordinator) fn insert(&mut self, position: Position, write: Option<Box<Write>>) {
        self.advanced.extend(write.is_some().then_some(position.pipeline));
        self.puts.insert(position, write);
    }

    /// Removes a put that has ended or entered another stage.
    #[inline]
    pub(in crate::coordinator) fn remove(&mut self, pending: &PendingOperation) {
        if let Some(position) = Position::of(pending) {
            self.puts.remove(&position);
            self.advanced.push(position.pipeline);
        }
    }

    /// The slot and the write of a put that has caught up and is first in its pipeline.
    #[inline]
    pub(in crate::coordinator) fn next_write(&mut self) -> Option<(usize, Box<Write>)> {
        while let Some(pipeline) = self.advanced.pop() {
            if let Some((first, write)) = self.puts.range_mut(Position { pipeline, sequence: 0, slot: 0 }..).next()
                && first.pipeline == pipeline
                && let Some(write) = write.take()
            {
                return Some((first.slot, write));
            }
        }
        None
    }
}
