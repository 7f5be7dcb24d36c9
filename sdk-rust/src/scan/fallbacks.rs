//! Checks that a scan or list which has reached too few owners has as many nodes as a get needs. At level `available`,
//! fallback nodes count in place of missing owners, but they list nothing. Only a coordinator knows which of them it
//! can reach, so the check is a get in the same partition.

use std::time::Instant;

use dynamo::{
    layout::Layout,
    operation::{Action, Address, Consistency, Operation, WriteQuorum},
};

use crate::{Bucket, Error, Lookup};

/// Fails unless a get of this key succeeds, whatever it finds.
pub(crate) async fn confirm_fallbacks(
    bucket: &Bucket,
    address: Address,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(), Error> {
    let consistency = Consistency { w: WriteQuorum::OfLevel, ..consistency };
    let get = Operation { address, consistency, action: Action::Get { without_values: true } };
    let context =
        "too few nodes can be reached to list the keys; try again, or use level `one` to list what one owner has";
    bucket
        .execute(get, deadline)
        .await
        .and_then(Lookup::from_reply)
        .map(drop)
        .map_err(|error| error.in_context(context))
}

/// Some key of a bucket in this partition. Finding it takes about one hash for each partition of the ring.
pub(super) fn address_in(layout: &Layout, bucket: &str, partition: u32) -> Address {
    let mut number = 0_u64;
    loop {
        let address = Address::named(bucket, None, number.to_string().into());
        if layout.partition(&address.store_key.id()) == partition {
            return address;
        }
        number += 1;
    }
}
