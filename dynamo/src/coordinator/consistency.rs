//! Resolves a consistency level, or explicit `r`, `w` and `n`, to numbers: how many owners (replicas) an operation
//! uses, and how many of them must respond.

use alloc::format;

use crate::{
    layout::{BucketProperties, ConflictRule, Level},
    operation::{Consistency, ErrorCode, Failure, ReadQuorum, WriteQuorum},
    quorum::majority,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequiredReplies {
    /// A fixed count, capped at the number of owners.
    Number(u8),
    /// A majority, as [`majority`] defines it when some owners were force-removed.
    Majority,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ResolvedConsistency {
    /// How many owners are used, from the start of the preference list. `usize::MAX` for all, and not N: while N
    /// changes, an older configuration has another number of owners.
    pub(super) owners: usize,
    /// The number of replicas that must return their record before a read completes (R).
    pub(super) read: RequiredReplies,
    /// The number of replicas that must have a write on disk before it is acknowledged (W).
    pub(super) write: RequiredReplies,
    /// Whether fallbacks count toward the quorum (a sloppy quorum): consistency level `available`.
    pub(super) is_sloppy: bool,
    /// Whether the owners agree on one value by Paxos, as they do in a strong bucket.
    pub(super) is_strong: bool,
    /// Whether a read's result must be stored on a majority before the reply is sent.
    pub(super) is_atomic: bool,
    /// The bucket's conflict rule when the operation began.
    pub(super) rule: ConflictRule,
}

impl RequiredReplies {
    /// The number of replies required from a configuration with `owners` owners in use and `force_removed`
    /// force-removed ones.
    ///
    /// While several configurations are active, `is_raised` raises the number to at least a majority. A new owner is
    /// complete once it has merged a majority of each older configuration, so it is only guaranteed to have data that a
    /// majority held. With a smaller write or read quorum, a write could be missed permanently.
    pub(super) fn of(self, owners: u8, force_removed: u8, is_raised: bool) -> u8 {
        let majority = majority(usize::from(owners), usize::from(force_removed)) as u8;
        let asked = match self {
            Self::Number(number) => number.min(owners),
            Self::Majority => majority,
            Self::All => owners,
        };
        if is_raised { asked.max(majority) } else { asked }
    }
}

impl ResolvedConsistency {
    /// Resolves the requested consistency `asked` against the bucket's properties and the replication factor `replicas`
    /// (N).
    ///
    /// The request's r and w take precedence over its level, and both over the bucket's settings. An r or w that is
    /// valid for N but exceeds the number of owners is lowered to that number; the receipt shows the lowered value.
    pub(super) fn resolve(asked: &Consistency, bucket: &BucketProperties, replicas: u8) -> Result<Self, Failure> {
        if bucket.conflict_rule == ConflictRule::Strong {
            return Self::strong(asked);
        }
        let majority_or_all =
            if asked.level == Some(Level::All) { RequiredReplies::All } else { RequiredReplies::Majority };
        if asked.is_each_quorum() && asked.n != 0 {
            return Err(Failure::new(ErrorCode::InvalidRequest, "each_quorum cannot set n; nothing was done"));
        }
        let is_atomic = asked.is_atomic();
        let level =
            if is_atomic || asked.is_each_quorum() { Level::Quorum } else { asked.level.unwrap_or(bucket.level) };
        let n = if asked.n == 0 { replicas } else { asked.n };
        if n > replicas {
            return Err(too_much(asked, replicas));
        }
        let of_level = |bucket_count: u8| match level {
            _ if bucket_count > 0 && asked.level.is_none() && !asked.is_each_quorum() => {
                RequiredReplies::Number(bucket_count)
            }
            Level::One => RequiredReplies::Number(1),
            Level::Available | Level::Quorum => RequiredReplies::Majority,
            Level::All => RequiredReplies::All,
        };
        let read = match asked.r {
            ReadQuorum::OfLevel => of_level(bucket.r),
            ReadQuorum::Atomic => majority_or_all,
            ReadQuorum::Count(count) if count <= n => RequiredReplies::Number(count),
            ReadQuorum::Count(_) | ReadQuorum::Settling => return Err(too_much(asked, replicas)),
        };
        let write = match asked.w {
            WriteQuorum::OfLevel => of_level(bucket.w),
            WriteQuorum::EachQuorum => majority_or_all,
            WriteQuorum::Count(count) if count <= n => RequiredReplies::Number(count),
            WriteQuorum::Count(_) => return Err(too_much(asked, replicas)),
        };
        let is_sloppy = level == Level::Available;
        let owners = if n == replicas { usize::MAX } else { usize::from(n) };
        Ok(Self { owners, read, write, is_sloppy, is_strong: false, is_atomic, rule: bucket.conflict_rule })
    }

    /// In a strong bucket a majority decides, and nothing else would keep its promise.
    fn strong(asked: &Consistency) -> Result<Self, Failure> {
        let is_plain = matches!(asked.r, ReadQuorum::OfLevel | ReadQuorum::Atomic | ReadQuorum::Settling)
            && matches!(asked.w, WriteQuorum::OfLevel | WriteQuorum::EachQuorum)
            && asked.n == 0;
        if !matches!(asked.level, None | Some(Level::Quorum)) || !is_plain {
            let message = "the bucket is strong, so every operation uses a majority of the owners and cannot set another \
                 consistency level, r, w or n; nothing was done. Remove these options";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        let majority = RequiredReplies::Majority;
        Ok(Self {
            owners: usize::MAX,
            read: majority,
            write: majority,
            is_sloppy: false,
            is_strong: true,
            is_atomic: false,
            rule: ConflictRule::Strong,
        })
    }
}

fn too_much(asked: &Consistency, replicas: u8) -> Failure {
    let (r, w, n) = (u8::from(asked.r), if asked.is_each_quorum() { 0 } else { u8::from(asked.w) }, asked.n);
    Failure::new(
        ErrorCode::InvalidRequest,
        format!(
            "r={r} w={w} n={n} asks for too many replicas: the cluster has N={replicas}, and r and w cannot exceed \
             n; nothing was done. Use smaller values"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::{RequiredReplies, ResolvedConsistency};
    use crate::{
        layout::{BucketProperties, Level},
        operation::{Consistency, ErrorCode},
    };

    /// The resolved numbers for a key with this many owners.
    fn resolve(level: Option<Level>, [r, w, n]: [u8; 3], owners: usize) -> Result<(usize, u8, u8), ErrorCode> {
        let bucket = BucketProperties { r: 1, w: 3, ..BucketProperties::default() };
        let consistency = ResolvedConsistency::resolve(
            &Consistency { level, r: r.into(), w: w.into(), n, is_for_update: false },
            &bucket,
            3,
        )
        .map_err(|failure| failure.code)?;
        let in_use = consistency.owners.min(owners);
        let number = |wanted: RequiredReplies| wanted.of(in_use as u8, 0, false);
        Ok((in_use, number(consistency.read), number(consistency.write)))
    }

    #[test]
    fn levels_are_one_a_majority_or_all_of_the_owners_in_use() {
        assert_eq!(resolve(Some(Level::One), [0; 3], 3), Ok((3, 1, 1)));
        assert_eq!(resolve(Some(Level::Quorum), [0; 3], 3), Ok((3, 2, 2)));
        assert_eq!(resolve(Some(Level::All), [0; 3], 3), Ok((3, 3, 3)));
        assert_eq!(resolve(Some(Level::Quorum), [0; 3], 2), Ok((2, 2, 2)));
        assert_eq!(resolve(Some(Level::Quorum), [0; 3], 1), Ok((1, 1, 1)));
        assert_eq!(resolve(Some(Level::All), [0, 0, 2], 3), Ok((2, 2, 2)));
        assert_eq!(resolve(Some(Level::Available), [0; 3], 3), Ok((3, 2, 2)));
        assert_eq!(resolve(Some(Level::Available), [0; 3], 1), Ok((1, 1, 1)));
    }

    #[test]
    fn the_request_goes_before_the_bucket_and_numbers_before_levels() {
        assert_eq!(resolve(None, [0; 3], 3), Ok((3, 1, 3)));
        assert_eq!(resolve(None, [2, 0, 0], 3), Ok((3, 2, 3)));
        assert_eq!(resolve(Some(Level::All), [0, 1, 0], 3), Ok((3, 3, 1)));
    }

    #[test]
    fn numbers_above_the_owners_there_are_are_lowered_and_those_above_n_refused() {
        assert_eq!(resolve(None, [3, 3, 0], 2), Ok((2, 2, 2)));
        assert_eq!(resolve(None, [4, 0, 0], 3), Err(ErrorCode::InvalidRequest));
        assert_eq!(resolve(None, [0, 4, 0], 3), Err(ErrorCode::InvalidRequest));
        assert_eq!(resolve(None, [0, 0, 4], 3), Err(ErrorCode::InvalidRequest));
        assert_eq!(resolve(None, [3, 0, 2], 3), Err(ErrorCode::InvalidRequest));
        assert_eq!(resolve(None, [0, 255, 0], 3), Ok((3, 2, 2)));
        assert_eq!(resolve(None, [0, 255, 1], 3), Err(ErrorCode::InvalidRequest));
    }

    #[test]
    fn fallbacks_count_at_the_level_available_alone_whatever_the_numbers_are() {
        let bucket = BucketProperties { level: Level::Available, ..BucketProperties::default() };
        let is_sloppy = |level, w: u8| {
            let consistency = Consistency { level, w: w.into(), ..Consistency::default() };
            ResolvedConsistency::resolve(&consistency, &bucket, 3).unwrap().is_sloppy
        };
        for level in [Level::One, Level::Quorum, Level::All, Level::Available] {
            for w in 0..4 {
                assert_eq!(is_sloppy(Some(level), w), level == Level::Available);
                assert!(is_sloppy(None, w), "the bucket says so");
            }
        }
        assert_eq!(resolve(Some(Level::Available), [1, 3, 0], 2), Ok((2, 1, 2)));
    }

    #[test]
    fn while_several_configurations_are_active_a_majority_of_each_is_the_least() {
        for owners in 1..=7 {
            let majority = owners / 2 + 1;
            assert_eq!(RequiredReplies::Number(1).of(owners, 0, true), majority);
            assert_eq!(RequiredReplies::Majority.of(owners, 0, true), majority);
            assert_eq!(RequiredReplies::All.of(owners, 0, true), owners);
            assert_eq!(RequiredReplies::Number(7).of(owners, 0, true), owners);
            assert_eq!(RequiredReplies::Number(1).of(owners, 0, false), 1);
            assert_eq!(RequiredReplies::Majority.of(owners, 0, false), owners / 2 + 1);
        }
    }
}
