//! Simulated backups. Each runs on one node, and reads every key by the product's protocol, at different times. Unlike a
//! real one, it does not first scan the owners for the keys that need such a read.

use std::rc::Rc;

use control::transactions::{self, Host, backups};
use dynamo::{operation::Outcome, region_role::RegionRole};

use super::host::TransactionHost;
use crate::oracle::{
    KeyNumber,
    transactions::{Export, Moment},
};

const READ_TIMEOUT_MS: u64 = 3_000;

impl TransactionHost {
    /// Makes this node's share of the backups, until the faults end.
    pub(super) async fn back_up_every(&self, every_ms: u64) {
        let founders = self.0.world().plan.founders as u64;
        while self.pause(every_ms * founders).await {
            if self.decides() && self.is_in_cluster() {
                self.back_up().await;
            }
        }
    }

    async fn back_up(&self) {
        let _running = Rc::clone(&self.0.world().backups);
        let began = self.moment();
        let Ok(id) = backups::begin(self).await else { return };
        self.0.log(|| format!("backup {id} reads"));
        if let Some(exports) = self.export_all(id).await
            && backups::renew(self, id).await == Ok(true)
        {
            let mut world = self.0.world();
            world.history().backed_up(id, began, exports);
            world.figures.sometimes.transaction_backups += 1;
        }
        backups::end(self, id).await;
    }

    async fn export_all(&self, id: u64) -> Option<Vec<Export>> {
        let export_ms = self.0.world().transaction_plan().export_ms;
        let mut keys: Vec<KeyNumber> = (0..self.0.world().plan.keys).collect();
        let mut exports = Vec::new();
        while !keys.is_empty() {
            self.pause(export_ms).await.then_some(())?;
            let at = self.random() as usize % keys.len();
            let address = self.0.world().oracle.address(keys[at]).clone();
            let (began, deadline) = (self.moment(), self.now().after(READ_TIMEOUT_MS));
            match transactions::read(self, address, false, Some(id), deadline).await.outcome {
                Outcome::Failed(_) if backups::renew(self, id).await == Ok(false) => return None,
                Outcome::Failed(_) => {}
                outcome => exports.push(Export { key: keys.swap_remove(at), began, ended: self.moment(), outcome }),
            }
        }
        Some(exports)
    }

    /// A ring that is not linked to the other regions yet decides too, but has none of the run's keys.
    fn is_in_cluster(&self) -> bool {
        let world = self.0.world();
        !world.is_region() || world.role(self.0.node) != RegionRole::STANDALONE
    }

    /// Returns whether faults still happen afterward.
    async fn pause(&self, mean_ms: u64) -> bool {
        let pause_ms = self.0.world().random.around(mean_ms);
        self.sleep(pause_ms).await;
        self.0.world().has_active_faults
    }

    fn moment(&self) -> Moment {
        let world = self.0.world();
        world.history().moment(world.now_us)
    }
}
