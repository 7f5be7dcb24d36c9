//! The Paxos acceptor for strong keys: handles a prepare or accept request and stores the vote in the key's record
//! ([`crate::version::register`]).

use bytes::Bytes;

use super::{
    ReplicaReply, Rows,
    apply::{PreviousRecord, Work},
    merge::{Received, StoredRecord, receive},
};
use crate::{
    operation::{ErrorCode, Failure},
    record,
    version::{Object, register::Floor},
};

impl<R: Rows> Work<'_, R> {
    /// Replies `Stored` if the proposed value was accepted, and otherwise with this replica's record. The record
    /// includes the promised ballot, so the proposer can check whether it is its own.
    pub(super) fn vote(mut self, stored: Option<StoredRecord>, bytes: &Bytes) -> Result<ReplicaReply, R::Error> {
        let Received { address, object: proposal } = match receive(&self.store_key, stored.as_ref(), bytes) {
            Ok(received) => received,
            Err(failure) => return Ok(ReplicaReply::Failed(failure)),
        };
        if proposal.register.is_none() {
            let message = "the record is not a valid register proposal; nothing was done. See the sender's log";
            return Ok(ReplicaReply::Failed(Failure::new(ErrorCode::InvalidRequest, message)));
        }
        let before = stored.as_ref().map(PreviousRecord::of);
        let floor = self.replica.partitions.get(&self.partition).map_or_else(Floor::default, |row| row.floor);
        let mut object = stored.map_or_else(Object::new, |stored| stored.record.object).into_register();
        object.raise_promise(&floor);
        let is_granted = object.vote(&proposal);
        let encoded = Bytes::from(record::encode(&address, &object));
        if is_granted && before.is_some_and(|before| before.digest == record::digest(&encoded)) {
            // Only the promise has changed, which affects neither the partition's sums nor its Merkle tree.
            self.rows.put_record(&self.store_key, encoded.clone())?;
        } else if is_granted {
            self.store(before, &object, encoded.clone())?;
        }
        let is_accepted = is_granted && proposal.ballot() != Default::default();
        if is_accepted {
            return Ok(ReplicaReply::Stored);
        }
        let shown = object.shown_above(&floor).map(|shown| Bytes::from(record::encode(&address, &shown)));
        Ok(ReplicaReply::Record(shown.unwrap_or(encoded)))
    }
}
