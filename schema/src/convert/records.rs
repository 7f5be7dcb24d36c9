//! Encodes and decodes the messages that transfer raw stored records: a backup exports them from a replica, and a
//! restore imports them into one.

use bytes::Bytes;
use dynamo::{ident::StoreKey, operation::Failure};

use super::{
    bounded_data, decode_fixed, invalid, list_length, malformed,
    mapping::{AtMost, map_fields, map_with},
};
use crate::admin_capnp::{export_reply, export_request};

/// Maximum number of records in an import, in an export page, or in a request's `known` list: a few pages of a scan.
pub const RECORDS_MAX: usize = 4096;

/// Identifies one state of one key: the first 64 bits of the store key, then the low 64 bits of the record's digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId(pub u128);

/// A request for the records in `(after, last]`, limited to one page of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportRequest {
    /// The epoch of the layout that the caller uses to count a majority of owners.
    pub epoch: u64,
    pub after: StoreKey,
    pub last: StoreKey,
    /// The records that the caller already has, in ascending order. The reply lists them without their bytes.
    pub known: Vec<RecordId>,
    /// If not empty, the only keys to read, in ascending order. They are read from the partition of the first key.
    pub keys: Vec<StoreKey>,
    /// Whether the caller keeps transactions whole, which the backup command of 0.4.0 does not.
    pub with_transactions: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportPage {
    pub records: Vec<ExportedRecord>,
    /// The page has every record up to this key.
    pub last: StoreKey,
    /// The highest clock of the partition's strong (linearizable) keys whose tombstones have been purged.
    pub floor_clock: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedRecord {
    pub key: StoreKey,
    pub id: RecordId,
    /// Whether the record is Paxos state whose value the replica has accepted; see [`dynamo::record::is_accepted`].
    pub is_accepted: bool,
    /// The encoded record; `None` if the caller already has it.
    pub bytes: Option<Bytes>,
}

/// Records for a node to merge into its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportRequest {
    /// As in [`ExportRequest`].
    pub epoch: u64,
    pub records: Vec<Bytes>,
}

map_with! { ExportRequest: export_request::Owned, Self::decode, Self::encode }
map_with! { ExportPage: export_reply::Owned, Self::decode, Self::encode }
map_fields! { ImportRequest: epoch, records = AtMost("records", RECORDS_MAX) }

impl RecordId {
    /// The id of a valid record.
    pub fn of(key: &StoreKey, record: &[u8]) -> Self {
        Self::new(key, dynamo::record::digest(record) as u64)
    }

    pub fn new(key: &StoreKey, digest: u64) -> Self {
        Self(u128::from(key.first_bits()) << 64 | u128::from(digest))
    }

    /// The first 64 bits of the store key.
    pub fn position(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub fn encode_all(ids: &[Self]) -> Vec<u8> {
        ids.iter().flat_map(|id| id.0.to_be_bytes()).collect()
    }

    pub fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let (ids, rest) = bytes.as_chunks();
        rest.is_empty().then(|| ids.iter().map(|id| Self(u128::from_be_bytes(*id))).collect())
    }
}

impl ExportRequest {
    /// The entry of a valid record in the reply.
    pub fn entry(&self, key: StoreKey, record: Bytes) -> ExportedRecord {
        let id = RecordId::of(&key, &record);
        let is_accepted = dynamo::record::is_accepted(&record);
        ExportedRecord { key, id, is_accepted, bytes: self.known.binary_search(&id).is_err().then_some(record) }
    }

    fn encode(&self, mut wire: export_request::Builder<'_>) {
        wire.set_epoch(self.epoch);
        wire.set_after(&self.after.0);
        wire.set_last(&self.last.0);
        wire.set_keys(&encode_store_keys(&self.keys));
        wire.set_with_guards(true);
        wire.set_with_transactions(self.with_transactions);
        wire.set_known(&RecordId::encode_all(&self.known));
    }

    fn decode(wire: export_request::Reader<'_>) -> Result<Self, Failure> {
        if !wire.get_with_guards() {
            return Err(invalid("withGuards", "this backup command is too old to read the records; upgrade it"));
        }
        let (after, last) = (store_key("after", wire.get_after())?, store_key("last", wire.get_last())?);
        let known = bounded_data("known", wire.get_known(), RECORDS_MAX * size_of::<RecordId>())?;
        let known = RecordId::decode_all(&known).ok_or_else(|| invalid("known", "expected 16 bytes per record"))?;
        let keys = decode_store_keys(&bounded_data("keys", wire.get_keys(), RECORDS_MAX * size_of::<StoreKey>())?);
        let keys =
            keys.filter(|keys| keys.is_sorted()).ok_or_else(|| invalid("keys", "expected ascending store keys"))?;
        if after >= last {
            return Err(invalid("last", "must be greater than after"));
        }
        Ok(Self { epoch: wire.get_epoch(), after, last, known, keys, with_transactions: wire.get_with_transactions() })
    }
}

impl ExportPage {
    fn encode(&self, mut wire: export_reply::Builder<'_>) {
        wire.set_last(&self.last.0);
        wire.set_floor_clock(self.floor_clock);
        let mut list = wire.init_records(list_length(self.records.len()));
        for (at, record) in (0..).zip(&self.records) {
            let mut entry = list.reborrow().get(at);
            entry.set_store_key(&record.key.0);
            entry.set_digest(record.id.0 as u64);
            entry.set_accepted(record.is_accepted);
            record.bytes.iter().for_each(|bytes| entry.set_record(bytes));
        }
    }

    fn decode(wire: export_reply::Reader<'_>) -> Result<Self, Failure> {
        let list = wire.get_records().map_err(|error| malformed("records", error))?;
        let mut records = Vec::with_capacity(checked_count(list.len())?);
        for entry in list {
            let key = store_key("storeKey", entry.get_store_key())?;
            let bytes = entry.has_record().then(|| record(entry.get_record())).transpose()?;
            records.push(ExportedRecord {
                key,
                id: RecordId::new(&key, entry.get_digest()),
                is_accepted: entry.get_accepted(),
                bytes,
            });
        }
        Ok(Self { records, last: store_key("last", wire.get_last())?, floor_clock: wire.get_floor_clock() })
    }
}

pub fn encode_store_keys(keys: &[StoreKey]) -> Vec<u8> {
    keys.iter().flat_map(|key| key.0).collect()
}

pub fn decode_store_keys(bytes: &[u8]) -> Option<Vec<StoreKey>> {
    let (keys, rest) = bytes.as_chunks();
    rest.is_empty().then(|| keys.iter().copied().map(StoreKey).collect())
}

fn checked_count(count: u32) -> Result<usize, Failure> {
    let too_many = || invalid("records", format!("{count} are more than {RECORDS_MAX}"));
    Some(count as usize).filter(|count| *count <= RECORDS_MAX).ok_or_else(too_many)
}

fn record(wire: capnp::Result<&[u8]>) -> Result<Bytes, Failure> {
    wire.map(Bytes::copy_from_slice).map_err(|error| malformed("record", error))
}

fn store_key(field: &'static str, wire: capnp::Result<&[u8]>) -> Result<StoreKey, Failure> {
    decode_fixed(field, wire).map(StoreKey)
}
