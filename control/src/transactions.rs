//! Coordinates transactions (`docs/design/transactions.md`): it sends the steps of two-phase commit in order, and ends
//! the attempts that others have left behind. The registers that the steps reach apply all rules, so any task here may
//! stall or die at any point.

#![expect(async_fn_in_trait, reason = "the futures stay on one thread")]

pub mod backups;
mod commit;
mod resolution;
mod steps;
mod sweep;

use std::{
    cell::{Cell, RefCell},
    sync::Arc,
};

use bytes::Bytes;
use dynamo::{
    coordinator::{RequestId, TransactionWork},
    ident::StoreKey,
    layout::{Layout, NodeIndex},
    operation::{Failure, Operation, Reply},
    reap::Filter,
    tick::Tick,
};

pub use self::{steps::read, sweep::sweep};

/// A handle to one of a node's coordinators.
pub trait Host: Clone + 'static {
    fn shared(&self) -> &Shared;
    fn now(&self) -> Tick;
    fn wall_ms(&self) -> u64;
    fn random(&self) -> u64;
    fn layout(&self) -> Arc<Layout>;
    /// This node's place in the layout, if it has one.
    fn me(&self) -> Option<NodeIndex>;
    /// Whether the cluster's version has transactions, and this region decides strong keys.
    fn decides(&self) -> bool;
    async fn sleep(&self, ms: u64);
    fn spawn(&self, task: impl Future<Output = ()> + 'static);
    /// Passes a step to the coordinator. An unrouted one goes to the first reachable owner of its key. No reply may
    /// be held up by a step that waits for intents, unless both are prepares of the same attempt.
    async fn execute(&self, operation: Operation, deadline: Tick, is_unrouted: bool) -> Reply;
    /// The next keys of all partitions that a filter selects, and the key after which to continue, if any.
    async fn select(
        &self,
        filter: &Filter,
        after: Option<StoreKey>,
    ) -> Result<(Vec<StoreKey>, Option<StoreKey>), Failure>;
    /// This node's record of a key.
    fn record(&self, store_key: StoreKey) -> Option<Bytes>;
    fn observe(&self, _: Event) {}
}

/// What the tasks of one coordinator share.
#[derive(Default)]
pub struct Shared {
    lease: RefCell<Option<backups::Lease>>,
    is_renewing_lease: Cell<bool>,
    last_priority: Cell<u64>,
}

/// What a host may count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// An attempt was aborted by an operation that waited for it, and its transaction begins again.
    Restarted,
    /// The sweep has finished an attempt that its coordinator had left behind.
    Recovered,
}

/// Does a coordinator's work, and returns the reply to its request, if it has one. Cleaning up continues in other tasks.
pub async fn execute(host: &impl Host, work: TransactionWork) -> Option<(RequestId, Reply)> {
    match work {
        TransactionWork::Commit { request, transaction, record, op_id, is_each_quorum, deadline } => {
            let commit = commit::Request { transaction, record, op_id, is_each_quorum, deadline };
            Some((request, commit.run(host).await))
        }
        TransactionWork::Read { request, address, without_values, deadline } => {
            Some((request, read(host, address, without_values, None, deadline).await))
        }
        TransactionWork::Push { address, attempt } => {
            resolution::push(host, address, attempt).await;
            None
        }
    }
}
