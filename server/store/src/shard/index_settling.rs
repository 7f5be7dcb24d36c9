//! Stores what strong reads have shown about the secondary indexes of strong buckets ([`dynamo::index::upkeep`]): it
//! settles cleared leftovers, and records confirmed epochs. The writer does this between group commits.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use dynamo::{index::upkeep::Leftover, record};

use super::{
    index_updates::{Secondary, marker},
    state::Shard,
};
use crate::{
    index::{
        entries::{Marker, Scope},
        jobs::STEP_TIME,
    },
    lmdb::{
        schema::{RECORDS, TREES},
        tables::Tables,
    },
    wal::{edit::Edit, read_view::ReadError},
};

impl Shard {
    pub(super) fn has_to_settle(&self) -> bool {
        self.indexes.leftovers.lock().has_cleared() || !self.indexes.confirmations.lock().is_empty()
    }

    /// Makes one step. If its commit fails, the leftovers stay in the index, and the confirmations are requested again.
    pub(super) fn settle(&self, edit: &mut Edit<'_, Tables>) -> Result<(), ReadError> {
        let confirmations = std::mem::take(&mut *self.indexes.confirmations.lock());
        for (definition, builds, confirmed_epoch) in confirmations {
            let scope = Scope::Values(definition);
            if let Some(marker) = marker(edit, &scope, &mut Vec::new())?
                && marker.is_complete
                && builds == self.indexes.builds.load(Ordering::Acquire)
            {
                edit.put(TREES, &scope.marker_key(), Marker { confirmed_epoch, ..marker }.encode(&scope));
            }
        }
        let (began, mut markers) = (Instant::now(), Vec::new());
        while began.elapsed() < STEP_TIME {
            let Some(Leftover { definition, entry }) = self.indexes.leftovers.lock().pop_cleared() else { break };
            let Some(key) = definition.address(&entry).map(|address| address.store_key) else { continue };
            let record = edit.get(RECORDS, &key.0)?;
            if record.as_ref().is_some_and(|record| record::verify(&key, record).is_err()) {
                continue;
            }
            let (change, scope) =
                (definition.settle(&entry, record.as_deref()), Scope::Values(Arc::clone(&definition)));
            let Some(marker) = marker(edit, &scope, &mut markers)? else { continue };
            let index = Secondary { gaps: &self.indexes.gaps, scope: &scope, definition: &definition, marker };
            if !index.change(edit, &key, &entry, change)? {
                self.report_damaged_index();
            }
        }
        Ok(())
    }
}
