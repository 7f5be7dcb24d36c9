//! Quorate, through the Rust client's ordinary API at the default consistency level.

use bytes::Bytes;
use quorate::{Client, Found};

use crate::{
    BUCKET, Outcome, TIMEOUT,
    store::{Item, Slot, Store},
};

pub(crate) async fn connect(endpoints: &str) -> Outcome<Client> {
    Ok(Client::builder().endpoints(endpoints).bucket(BUCKET).timeout(TIMEOUT).io_threads(1).connect().await?)
}

impl Store for Client {
    async fn get(&self, _slot: Slot, key: Bytes, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        self.get(key).await?.iter().flat_map(Found::siblings).for_each(|sibling| found(&sibling.value));
        Ok(())
    }

    async fn put(&self, _slot: Slot, key: Bytes, value: Bytes) -> Outcome<()> {
        self.put(key, value).await?;
        Ok(())
    }

    async fn insert(&self, _slot: Slot, item: Item, value: Bytes) -> Outcome<()> {
        self.group(item.group).put(item.sort_key, value).await?;
        Ok(())
    }

    async fn scan(&self, _slot: Slot, start: Item, limit: u32, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        let (group, mut left, mut after) = (self.group(start.group), limit as usize, Some(String::new()));
        // A page may be short without being the last.
        while let Some(token) = after.filter(|_| left > 0) {
            let page = group.list().start(&start.sort_key).after(&token).limit(left).values().await?;
            for item in &page.items {
                found(item.found.as_ref().ok_or("an item has no value")?.value()?);
            }
            (left, after) = (left.saturating_sub(page.items.len()), page.next);
        }
        Ok(())
    }
}
