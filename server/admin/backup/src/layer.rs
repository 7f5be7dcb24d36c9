//! Writes and reads *layers*: sorted runs of the records that incremental backups from the change log have replaced or
//! removed. Layers override the backup's base data (its key ranges), are written without reading it, and are merged in
//! tiers as in an LSM tree.
//!
//! ```text
//! index   the store keys, ascending
//! data    for each key: length u32 | the record, packed as in a store; no bytes if the key is gone
//! ```

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
};

use admin::AdminError;
use bytes::{Buf, Bytes};
use dynamo::{ident::StoreKey, record};
use futures_util::future::try_join_all;
use schema::convert::{decode_store_keys, encode_store_keys};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::{
    DAMAGED, Repository, Result, compute, damaged,
    export::RANGE_BYTES,
    manifest::{Range, Span},
    segment::{Data, Records, Segment},
};

/// Number of layers of one tier that are merged into one layer of the next. A day of backups, one per minute, has four
/// tiers.
pub(crate) const TIER_LAYERS: usize = if cfg!(test) { 3 } else { 8 };

/// Number of files cached per layer. Ranges that are read concurrently may straddle the boundary between two files.
const CACHED_FILES: usize = 2;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Layer {
    tier: u8,
    /// The layer's files, in ascending key order.
    pub(crate) files: Vec<LayerFile>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LayerFile {
    /// The greatest key in the file.
    last: [u8; 32],
    pub(crate) keys: u64,
    pub(crate) segment: Segment,
}

#[derive(Default)]
pub(crate) struct LayerWriter {
    layer: Layer,
    keys: Vec<StoreKey>,
    data: Data,
}

/// Reads ranges with the layers applied. If ranges are read in ascending order, each file is fetched about once.
pub(crate) struct LayerReader<'a> {
    repository: &'a Repository,
    layers: Vec<(&'a Layer, Mutex<Cache>)>,
    skips_damage: bool,
    damage: RefCell<Vec<(Span, AdminError)>>,
}

/// The contents of files, with their positions in the layer.
type Cache = VecDeque<(usize, Records)>;

/// Adds the newest layer, and merges the tiers that it fills.
pub(crate) async fn push(repository: &Repository, layers: &mut Vec<Layer>, layer: Layer) -> Result<()> {
    layers.extend(Some(layer).filter(|layer| !layer.files.is_empty()));
    while layers.last_chunk::<TIER_LAYERS>().is_some_and(|[first, .., last]| first.tier == last.tier) {
        let tier = layers.split_off(layers.len() - TIER_LAYERS);
        let (reader, mut writer, mut rest) = (LayerReader::new(repository, &tier), LayerWriter::default(), Span::ALL);
        while rest.after < rest.last {
            for (key, record) in reader.next(&mut rest).await? {
                writer.add(repository, key, &record).await?;
            }
        }
        layers.push(Layer { tier: tier[0].tier + 1, ..writer.finish(repository).await? });
    }
    Ok(())
}

impl LayerWriter {
    /// Keys must ascend. An empty record removes its key.
    pub(crate) async fn add(&mut self, repository: &Repository, key: StoreKey, record: &[u8]) -> Result<()> {
        self.keys.push(key);
        self.data.add(record);
        let is_full = self.data.record_bytes + size_of_val(&self.keys[..]) as u64 >= RANGE_BYTES;
        if is_full { self.flush(repository).await } else { Ok(()) }
    }

    pub(crate) async fn finish(mut self, repository: &Repository) -> Result<Layer> {
        self.flush(repository).await?;
        Ok(self.layer)
    }

    async fn flush(&mut self, repository: &Repository) -> Result<()> {
        let keys = std::mem::take(&mut self.keys);
        let Some(last) = keys.last() else { return Ok(()) };
        let segment = std::mem::take(&mut self.data).write(repository, encode_store_keys(&keys)).await?;
        self.layer.files.push(LayerFile { last: last.0, keys: keys.len() as u64, segment });
        Ok(())
    }
}

impl<'a> LayerReader<'a> {
    pub(crate) fn new(repository: &'a Repository, layers: &'a [Layer]) -> Self {
        let layers = layers.iter().map(|layer| (layer, Mutex::default())).collect();
        Self { repository, layers, skips_damage: false, damage: RefCell::default() }
    }

    /// Whether damaged files are left out and reported by [`Self::damage`], instead of failing the read.
    pub(crate) fn skipping(self, skips_damage: bool) -> Self {
        Self { skips_damage, ..self }
    }

    pub(crate) fn damage(&self) -> Vec<(Span, AdminError)> {
        self.damage.take()
    }

    /// Passes the final records of a range to `visit`, in one or more parts.
    pub(crate) async fn visit(
        &self,
        mut rest: Span,
        range: &Range,
        visit: impl AsyncFn(Records) -> Result<()>,
    ) -> Result<()> {
        let read = range.read(self.repository, rest).await;
        let mut base = read.or_else(|error| self.skip(rest, error).map(|()| Vec::new()))?;
        while rest.after < rest.last {
            let changes = self.next(&mut rest).await?;
            let mut records: Records = base.extract_if(.., |(key, _)| *key <= rest.after).collect();
            records.retain(|(key, _)| !changes.contains_key(key));
            records.extend(changes.into_iter().filter(|(_, record)| !record.is_empty()));
            records.sort_by_key(|(key, _)| *key);
            visit(records).await?;
        }
        Ok(())
    }

    /// Takes the first part of a span that lies in one file of each layer, and returns its keys' newest entries.
    async fn next(&self, rest: &mut Span) -> Result<BTreeMap<StoreKey, Bytes>> {
        let after = rest.after;
        let ends = self.layers.iter().filter_map(|(layer, _)| layer.files.get(layer.file_after(after)));
        let part = Span { after, last: ends.map(|file| StoreKey(file.last)).fold(rest.last, StoreKey::min) };
        let mut changes = BTreeMap::new();
        for entries in try_join_all(self.layers.iter().map(|(layer, cache)| self.entries(layer, cache, part))).await? {
            changes.extend(entries);
        }
        rest.after = part.last;
        Ok(changes)
    }

    async fn entries(&self, layer: &Layer, cache: &Mutex<Cache>, part: Span) -> Result<Records> {
        let (at, mut cache) = (layer.file_after(part.after), cache.lock().await);
        if at < layer.files.len() && cache.iter().all(|(cached, _)| *cached != at) {
            cache.truncate(CACHED_FILES - 1);
            cache.push_front((at, self.load(layer, at).await?));
        }
        let Some((_, entries)) = cache.iter().find(|(cached, _)| *cached == at) else { return Ok(Vec::new()) };
        let [start, end] = [part.after, part.last].map(|bound| entries.partition_point(|(key, _)| *key <= bound));
        Ok(entries[start..end].to_vec())
    }

    async fn load(&self, layer: &Layer, at: usize) -> Result<Records> {
        let file = &layer.files[at];
        let mut error = match file.read(self.repository).await {
            Err(error) if self.skips_damage && error.code == DAMAGED => error,
            read => return read,
        };
        // An older record could bring back a deleted value, so the file's keys are removed if they are known.
        let keys = file.salvage_keys(self.repository).await?;
        let outcome = if keys.is_some() { "are missing" } else { "have the state of an earlier backup" };
        error.message += &format!("; up to {} keys {outcome}", file.keys);
        let after = layer.files[..at].last().map_or(Span::ALL.after, |previous| StoreKey(previous.last));
        self.skip(Span { after, last: StoreKey(file.last) }, error)?;
        Ok(keys.into_iter().flatten().map(|key| (key, Bytes::new())).collect())
    }

    fn skip(&self, span: Span, error: AdminError) -> Result<()> {
        if !self.skips_damage || error.code != DAMAGED {
            return Err(error);
        }
        let mut damage = self.damage.borrow_mut();
        damage.retain(|(_, known)| known.message != error.message);
        damage.push((span, error));
        Ok(())
    }
}

impl Layer {
    fn file_after(&self, key: StoreKey) -> usize {
        self.files.partition_point(|file| file.last <= key.0)
    }
}

impl LayerFile {
    /// `None` if the index is damaged too. A request for the index alone would be an error if the file is empty.
    async fn salvage_keys(&self, repository: &Repository) -> Result<Option<Vec<StoreKey>>> {
        let object = repository.get(&self.segment.name, None).await;
        match object.and_then(|object| self.segment.open_index(repository.key.as_ref(), &object)) {
            Err(error) if error.code == DAMAGED => Ok(None),
            index => Ok(decode_store_keys(&index?)),
        }
    }

    async fn read(&self, repository: &Repository) -> Result<Records> {
        let (segment, key) = (self.segment.clone(), repository.key.clone());
        let object = repository.get(&segment.name, None).await?;
        compute(move || {
            let [index, data] = segment.unseal(key.as_ref(), &object)?;
            let (mut rest, mut scratch) = (&data[..], Vec::new());
            let next = |key: StoreKey| {
                let length = rest.try_get_u32().ok()? as usize;
                if length == 0 {
                    return Some((key, Bytes::new()));
                }
                let record = record::unpacked(rest.split_off(..length)?, &mut scratch);
                record::verify(&key, record).is_ok().then(|| (key, Bytes::copy_from_slice(record)))
            };
            let records: Option<Records> =
                decode_store_keys(&index).and_then(|keys| keys.into_iter().map(next).collect());
            records.ok_or_else(|| damaged(&segment.name, "has an invalid record"))
        })
        .await
    }
}
