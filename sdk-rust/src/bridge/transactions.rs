//! Builds the transaction that a language binding commits.

use std::time::Duration;

use bytes::Bytes;
use dynamo::operation::{Operation, PartWrite};

use crate::{Bucket, Consistency, Context, Error, Level, Transaction, request::Defaults};

/// An action of a [`Transaction`], with its options.
#[derive(Clone, Debug)]
pub struct TransactionAction {
    /// The bucket or group.
    pub bucket: Bucket,
    /// The key.
    pub key: Bytes,
    /// What it does to the key.
    pub kind: ActionKind,
    /// Requires that the key is as a read found it.
    pub context: Option<Context>,
    /// Requires that the key has no value.
    pub if_absent: bool,
    /// Overrides the bucket's TTL.
    pub ttl: Option<Duration>,
}

/// The method of [`Transaction`] that a [`TransactionAction`] stands for.
#[derive(Clone, Debug)]
pub enum ActionKind {
    /// [`Transaction::check`].
    Check,
    /// [`Transaction::put`] of this value.
    Put(Bytes),
    /// [`Transaction::delete`].
    Delete,
    /// [`Transaction::increment`].
    Increment {
        /// The amount to add.
        by: i64,
        /// The lowest sum that is allowed.
        minimum: Option<i64>,
        /// The highest sum that is allowed.
        maximum: Option<i64>,
    },
}

/// The operation that commits these actions, and the defaults that their buckets give to it.
pub(super) fn commit(
    client: &Bucket,
    actions: Vec<TransactionAction>,
    idempotency_key: Option<Bytes>,
    consistency: Consistency,
) -> Result<(Operation, Defaults), Error> {
    if consistency.level.is_some_and(|level| level != Level::Quorum) || consistency.is_atomic() {
        return Err(Error::invalid("a commit's level must be quorum or each_quorum; nothing was sent"));
    }
    let transaction = idempotency_key.into_iter().fold(Transaction::new(client), Transaction::idempotency_key);
    actions.into_iter().fold(transaction, add).into_operation()
}

fn add(transaction: Transaction, action: TransactionAction) -> Transaction {
    let TransactionAction { bucket, key, kind, context, if_absent, ttl } = action;
    let transaction = match kind {
        ActionKind::Check => transaction.add(&bucket, key, PartWrite::Nothing),
        ActionKind::Put(value) => transaction.put(&bucket, key, value),
        ActionKind::Delete => transaction.delete(&bucket, key),
        ActionKind::Increment { by, minimum, maximum } => transaction
            .increment(&bucket, key, by)
            .minimum(minimum.unwrap_or(i64::MIN))
            .maximum(maximum.unwrap_or(i64::MAX)),
    };
    let transaction = match (context, if_absent) {
        (None, false) => transaction,
        (None, true) => transaction.if_absent(),
        (Some(context), false) => transaction.context(&context),
        (Some(_), true) => transaction.require(false, "require a context or an absent key, not both"),
    };
    ttl.into_iter().fold(transaction, Transaction::ttl)
}
