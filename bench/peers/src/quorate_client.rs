//! The benchmark's Quorate client, which uses the Rust SDK's ordinary API. Writes always use the default consistency
//! level.

use bytes::Bytes;
use quorate::{Client, Found, Level};

use crate::{
    BUCKET, Outcome, TIMEOUT,
    store::{Item, Slot, Store},
};

pub(crate) struct Quorate {
    client: Client,
    reader: Client,
    read_level: Level,
}

pub(crate) async fn connect(endpoints: &str, read_level: Level) -> Outcome<Quorate> {
    let client = Client::builder().endpoints(endpoints).bucket(BUCKET).timeout(TIMEOUT).io_threads(1).connect().await?;
    Ok(Quorate { reader: client.clone(), client, read_level })
}

/// Reads through a second client, so that a get does not wait for an earlier put of its key.
pub(crate) async fn connect_split(endpoints: &str) -> Outcome<Quorate> {
    let reader = connect(endpoints, Level::Available).await?.client;
    Ok(Quorate { reader, ..connect(endpoints, Level::Available).await? })
}

impl Store for Quorate {
    async fn get(&self, _slot: Slot, key: Bytes, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        let result = self.reader.get(key).level(self.read_level).await?;
        result.iter().flat_map(Found::siblings).for_each(|sibling| found(&sibling.value));
        Ok(())
    }

    async fn put(&self, _slot: Slot, key: Bytes, value: Bytes) -> Outcome<()> {
        self.client.put(key, value).await?;
        Ok(())
    }

    async fn insert(&self, _slot: Slot, item: Item, value: Bytes) -> Outcome<()> {
        self.client.group(item.group).put(item.sort_key, value).await?;
        Ok(())
    }

    async fn scan(&self, _slot: Slot, start: Item, limit: u32, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        let (group, mut left, mut after) = (self.reader.group(start.group), limit as usize, Some(String::new()));
        // One list usually returns the whole page with its values.
        while let Some(token) = after.filter(|_| left > 0) {
            let page =
                group.list().level(self.read_level).start(&start.sort_key).after(&token).limit(left).values().await?;
            for item in &page.items {
                found(item.found.as_ref().ok_or("an item has no value")?.value()?);
            }
            (left, after) = (left.saturating_sub(page.items.len()), page.next);
        }
        Ok(())
    }
}
