//! The encoding of the operations, replies and Merkle tree sums that regions send each other. Within a ring, they are
//! Cap'n Proto messages instead.

use crate::{
    codec::{converted, structure, variants},
    ident::OpId,
    layout::Level,
    operation::{
        Action, Basis, Consistency, ErrorCode, Failure, Operation, Outcome, Receipt, Reply, Sibling, StaleStamp,
    },
    peer::{TreePath, TreeSum},
    reserved::WireAction,
    version::{Actor, Dot},
};

converted!(TreePath as (u64, u8), |it| (it.prefix, it.bits), |(prefix, bits)| {
    Some(Self { prefix, bits }).filter(Self::is_sound)
});

variants!(Basis { 0 Local, 1 Beside, 2 Context(context) });
variants!(WireAction {
    0 Get { without_values },
    1 Put { value, hash, basis, op_id, seen_clock, ttl_ms },
    2 Delete { basis, op_id, seen_clock },
    3 Commit { transaction, op_id },
    4 Step { step, op_id },
});
converted!(Action as WireAction, |action| action.clone().into(), |action| Some(action.into()));
variants!(Outcome {
    0 Found { siblings, context }, 1 NotFound { context }, 2 Stored { context, siblings, clock }, 3 Failed(failure),
});
variants!(ErrorCode {
    0 Internal, 1 InvalidRequest, 2 TooLarge, 3 TooManySiblings, 4 Unavailable, 5 QuorumTimeout, 6 Overloaded,
    7 Unsupported, 8 Unauthenticated, 9 Forbidden, 10 Corrupt, 11 StaleView, 12 StorageFull, 13 ShuttingDown,
    14 WrongCluster, 15 Conflict,
});

structure!(Actor { 0 });
structure!(Dot { actor, seq });
structure!(OpId { client, sequence });
structure!(TreeSum { count, sum });
converted!(Consistency as (Option<Level>, [u8; 3]), |it| (it.level, [it.r.into(), it.w.into(), it.n]), |(
    level,
    [r, w, n],
)| {
    Some(Self { level, r: r.into(), w: w.into(), n, is_for_update: false })
});
structure!(Operation { address, consistency, action });
structure!(Sibling { value, value_bytes, clock, hash, expires });
structure!(Receipt { answered, epoch, need, durable, stand_ins, repaired, replicas });
structure!(Reply { outcome, receipt });
structure!(StaleStamp { now, least });
structure!(Failure { code, message, retryable, maybe_applied, retry_after_ms, need, got, owners, stale_stamp });

#[cfg(test)]
mod tests;
