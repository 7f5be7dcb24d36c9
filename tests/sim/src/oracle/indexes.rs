//! What a query of a secondary index must find, outside strong buckets.

use bytes::Bytes;
use dynamo::operation::Consistency;

use super::{Dots, KeyNumber, MintedVersion, Oracle};
use crate::documents::Tuples;

impl Oracle {
    /// The entries of a key that a query which began then must find: a majority had acknowledged a value with that entry,
    /// and neither it nor any version that can have replaced it lacks the entry, or expires by the clock `until`.
    pub fn owed_entries(
        &self,
        key: KeyNumber,
        (began_us, until): (u64, u64),
        entries_of: impl Fn(&Bytes) -> Tuples,
    ) -> Tuples {
        let quorum = self.demand(&Consistency::ATOMIC);
        let lives = |number: usize| {
            let expires = self.lifetime(key, number, &Dots::default(), &quorum, began_us).low;
            expires > until && !self.may_be_stripped(key, number, expires)
        };
        self.lasting_properties(key, began_us, |number, MintedVersion { value, .. }| {
            value.as_ref().filter(|_| lives(number)).map_or(0, &entries_of)
        })
    }
}
