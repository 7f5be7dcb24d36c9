//! A script in which a new owner of a strong key receives a proposal that was never chosen. Random runs rarely get there,
//! because the owner that has accepted it soon reads the key.

use dynamo::{
    index::upkeep::Leftovers,
    operation::{Action, Basis, Consistency, Operation},
    staging::Change,
};

use crate::{
    plan::Plan,
    world::{Simulation, executor::Promise, ring::identity, serving::Asker},
};

const KEY: usize = 0;

/// The owners of the key. Three of them still have the chosen value when two have the proposal.
const REPLICAS: u8 = 5;

/// Time for a request to end, even if no peer answers.
const REQUEST_MS: u64 = 100;

/// Time for every node to build and confirm its indexes, or to finish a ring change.
const SETTLE_MS: u64 = 10_000;

impl Plan {
    /// The cluster for this script. The seed chooses the delays, the values and the order in which owners are read.
    pub fn for_moved_proposal(seed: u64) -> Self {
        let founders = usize::from(REPLICAS) + 1;
        let quiet = Self::quiet((founders + 1, founders), 3, 1);
        let mut plan = Self { seed, replicas: REPLICAS, is_strong: true, ..quiet }.indexed();
        plan.indexes.iter_mut().for_each(|indexes| indexes.change_every_ms = None);
        plan
    }
}

impl Simulation {
    /// One owner accepts a proposal alone and forgets its leftovers, as with a full queue. Then another owner leaves.
    pub fn move_unchosen_proposal(&mut self) {
        self.begin_script();
        self.pass(SETTLE_MS);
        let owners = self.owners(KEY);
        let (proposer, leaver) = (*self.random.pick(&owners[1..]), owners[0]);
        self.propose_at(proposer);
        // It still holds the promises of that round, so it proposes at once.
        owners.iter().for_each(|owner| self.network.cut(proposer, *owner));
        self.propose_at(proposer);
        self.running(proposer).indexes.leftovers = Leftovers::default();
        self.pass(SETTLE_MS);
        self.network.heal();
        self.change_ring(leaver, &[Change::Leave(identity(leaver))]);
        self.run_for(SETTLE_MS);
    }

    fn propose_at(&mut self, node: usize) {
        let value = format!("at {}", self.now_us);
        let action = self.with_document(Action::put(value.into(), Basis::Local, 0));
        let put = Operation { address: self.oracle.address(KEY).clone(), consistency: Consistency::default(), action };
        self.request(node, Asker::Task(Promise::new()), put.into(), 0, REQUEST_MS);
        self.pass(REQUEST_MS);
    }
}
