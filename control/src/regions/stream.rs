//! Streams the writes that this node has coordinated to the other regions. The stream is best-effort: a write that it
//! can't deliver marks its partition as dirty, and is then delivered by anti-entropy.

use std::rc::Rc;

use bytes::Bytes;
use dynamo::{ident::StoreKey, peer::TreePath};

use super::{Answer, Host, Link, Query, Replicator};

/// The minimum interval between batches, unless they are full. Each costs a flush on every owner that it reaches.
pub(super) const BATCH_INTERVAL_MS: u64 = 10;

impl<H: Host> Replicator<H> {
    /// Queues a record for every other region. If the host had to drop the record (`None`), its partition is synced
    /// instead.
    pub fn stream(&self, store_key: StoreKey, record: Option<Bytes>) {
        self.links.borrow().values().for_each(|link| self.enqueue(link, store_key, record.clone()));
    }

    pub(super) fn enqueue(&self, link: &Link, store_key: StoreKey, record: Option<Bytes>) {
        if record.is_some_and(|record| link.queue.borrow_mut().push(store_key, record, self.host.now())) {
            link.ready.notify();
        } else {
            self.mark_dirty(link, &store_key);
        }
    }

    pub(super) fn mark_dirty(&self, link: &Link, store_key: &StoreKey) {
        link.sync.borrow_mut().mark_dirty(TreePath::around(store_key, self.host.ring().newest().partition_bits));
    }

    /// A node that has left its ring may not send. The other region pulls the records from their owners, as after a
    /// crash.
    pub(super) fn discard_if_departed(&self, link: &Link) {
        if !self.is_member() {
            let serial = link.queue.borrow().next_serial();
            link.queue.borrow_mut().discard_below(serial);
            link.sync.borrow_mut().dirty.clear();
        }
    }

    /// Whether every responsive region has acknowledged all queued records.
    pub fn is_flushed(&self) -> bool {
        self.links().iter().all(|link| link.error.borrow().is_some() || link.queue.borrow().bytes() == 0)
    }

    /// Sends the queued batches. Never returns.
    pub(super) async fn send_queue(self: &Rc<Self>, link: &Rc<Link>) {
        loop {
            link.ready.until(|| link.error.borrow().is_none() && link.queue.borrow().can_send()).await;
            while let Some((id, entries)) = link.queue.borrow_mut().start_batch() {
                let imports =
                    entries.iter().map(|entry| Query::Import(entry.store_key, entry.record.clone())).collect();
                let (this, link, guard) = (Rc::clone(self), Rc::clone(link), self.in_flight.begin());
                self.spawn(async move {
                    this.send_batch(&link, id, imports).await;
                    drop(guard);
                });
            }
            self.host.sleep(BATCH_INTERVAL_MS).await;
        }
    }

    async fn send_batch(self: &Rc<Self>, link: &Link, id: u64, imports: Vec<Query>) {
        let result = self.query(link.region, &imports, false).await;
        let entries = link.queue.borrow_mut().end_batch(id);
        for (at, entry) in entries.into_iter().enumerate() {
            let store_key = entry.store_key;
            match &result {
                Ok(result) if result.answers[at] == Answer::Flag(true) => link.sent_records.update(|sent| sent + 1),
                // A record that the owners refuse must not hold up the others.
                Ok(_) => self.mark_dirty(link, &store_key),
                Err(_) => {
                    if !link.queue.borrow_mut().insert(entry) {
                        self.mark_dirty(link, &store_key);
                    }
                }
            }
        }
        if let Err(failure) = result {
            link.error.replace(Some(failure.message.to_string()));
        }
        link.ready.notify();
    }
}
