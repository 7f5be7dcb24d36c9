//! Connects a worker's coordinator to cross-region replication. It updates the coordinator when this region's role
//! changes, and passes its [`RegionWork`], such as writes to replicate, to the regions thread.

use std::{collections::BTreeMap, rc::Rc};

use dynamo::{
    coordinator::RegionWork,
    operation::{Failure, Reply},
    tick::Tick,
};
use tokio::task::spawn_local;

use super::{Driver, State, Ticket, refusal};
use crate::worker::region_handle::Message;

/// Requests grouped by deadline. Each group is sent as one batch.
type Batches<T> = BTreeMap<Tick, Vec<(Ticket, T)>>;

impl Driver {
    /// Updates the coordinator with this region's current role. Runs after a step's events have happened and before the
    /// coordinator receives them, so a local commit is never attributed to an earlier term (phase in the history of
    /// region changes) than the one in which it finished.
    pub(super) fn follow_regions(&self, state: &mut State) {
        let regions = &self.node.membership.regions;
        state.coordinator.note_region_term(regions.reported_term());
        if regions.role_version() != state.role_version {
            state.role_version = regions.role_version();
            state.coordinator.set_region_role(regions.role());
        }
    }

    pub(super) fn pass_to_regions(self: &Rc<Self>, work: &mut Vec<RegionWork>) {
        let (mut records, mut writes, mut operations) = (Vec::new(), Batches::new(), Batches::new());
        for work in work.drain(..) {
            match work {
                RegionWork::Stream { store_key, record } => records.push((store_key, Some(record))),
                RegionWork::Replicate { request, write, deadline } => {
                    writes.entry(deadline).or_default().push((Ticket(request.0), *write));
                }
                RegionWork::Forward { request, operation, deadline } => {
                    operations.entry(deadline).or_default().push((Ticket(request.0), *operation));
                }
            }
        }
        let regions = &self.node.regions;
        if !records.is_empty() {
            regions.stream(records);
        }
        for (deadline, batch) in writes {
            let (tickets, writes) = batch.into_iter().unzip();
            self.reply_later(tickets, regions.ask(move |answer| Message::Replicate(writes, deadline, answer)));
        }
        for (deadline, batch) in operations {
            let (tickets, operations) = batch.into_iter().unzip();
            self.reply_later(tickets, regions.ask(move |answer| Message::Forward(operations, deadline, answer)));
        }
    }

    fn reply_later(
        self: &Rc<Self>,
        tickets: Vec<Ticket>,
        replies: impl Future<Output = Result<Vec<Reply>, Failure>> + 'static,
    ) {
        let driver = Rc::clone(self);
        spawn_local(async move {
            let replies = replies.await.unwrap_or_else(|failure| vec![refusal(failure); tickets.len()]);
            driver.advance(|_, state, _| {
                tickets.into_iter().zip(replies).for_each(|(ticket, reply)| driver.reply(state, ticket, reply));
            });
        });
    }
}
