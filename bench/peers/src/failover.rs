//! A client that follows the leader of etcd or the primary of Valkey through a failover.
//!
//! It polls every member for its role, and resends unanswered operations as soon as another member leads. So it
//! measures the store's failover, and adds no attempt timeout or backoff of its own.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use tokio::{
    select,
    sync::watch,
    task::spawn_local,
    time::{sleep, timeout},
};

use crate::{
    Outcome, TIMEOUT,
    store::{Item, Slot, Store},
};

/// How often members are polled for their role. It is short compared with a failover, which takes a second or more.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The retry delay after an error while the leader is unchanged. Faster retries would take CPU from the election.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A client of one member of a replicated store.
pub(crate) trait Member: Store + Sized {
    async fn open(endpoint: &str, in_flight: usize) -> Outcome<Self>;
    async fn is_leader(&self) -> Outcome<bool>;
}

pub(crate) struct Failover<M>(watch::Receiver<Option<Rc<M>>>);

impl<M: Member> Failover<M> {
    pub(crate) async fn connect(endpoints: &str, in_flight: usize) -> Outcome<Self> {
        let (sender, mut leader) = watch::channel(None);
        for endpoint in endpoints.split(',') {
            spawn_local(poll_role(endpoint.to_owned(), in_flight, sender.clone()));
        }
        timeout(TIMEOUT, leader.changed()).await.map_err(|_| format!("{endpoints}: no leader"))??;
        Ok(Self(leader))
    }

    async fn retry(&self, mut operation: impl AsyncFnMut(&M) -> Outcome<()>) -> Outcome<()> {
        let (mut leader, mut failure) = (self.0.clone(), "no leader answered".into());
        let attempts = async {
            loop {
                let member = leader.borrow_and_update().clone().expect("`connect` waits for a leader");
                let on_member = async {
                    while let Err(error) = operation(&member).await {
                        failure = error;
                        sleep(RETRY_INTERVAL).await;
                    }
                };
                select! {
                    () = on_member => return,
                    _ = leader.changed() => {}
                }
            }
        };
        timeout(TIMEOUT, attempts).await.map_err(|_| failure)
    }
}

impl<M: Member> Store for Failover<M> {
    async fn get(&self, slot: Slot, key: Bytes, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        self.retry(async |member| member.get(slot, key.clone(), &mut found).await).await
    }

    async fn put(&self, slot: Slot, key: Bytes, value: Bytes) -> Outcome<()> {
        self.retry(async |member| member.put(slot, key.clone(), value.clone()).await).await
    }

    async fn insert(&self, slot: Slot, item: Item, value: Bytes) -> Outcome<()> {
        self.retry(async |member| member.insert(slot, item.clone(), value.clone()).await).await
    }

    async fn scan(&self, slot: Slot, start: Item, limit: u32, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        self.retry(async |member| member.scan(slot, start.clone(), limit, &mut found).await).await
    }
}

/// Publishes the member when it leads. Reconnects, because Sentinel disconnects the clients of a replica it promotes.
async fn poll_role<M: Member>(endpoint: String, in_flight: usize, leader: watch::Sender<Option<Rc<M>>>) {
    loop {
        if let Ok(member) = M::open(&endpoint, in_flight).await.map(Rc::new) {
            while let Ok(is_leader) = member.is_leader().await {
                if is_leader && leader.borrow().as_ref().is_none_or(|known| !Rc::ptr_eq(known, &member)) {
                    leader.send_replace(Some(member.clone()));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
