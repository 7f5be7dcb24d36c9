//! The API for rankings, which are like Redis sorted sets: groups of members that can be read in score order. This file
//! has the operations on a single member.

mod pages;

use std::time::{Instant, SystemTime};

use bytes::Bytes;
use dynamo::{
    group::score::{PlainScore, score_of},
    layout::ConflictRule,
    operation::{Action, Basis, Receipt},
};

use crate::{
    Bucket, Context, Error, Found, Group, IntoBytes, Lookup, PutEntry, Stored, request, submission::Started,
    types::Update, update::pause_after,
};
pub use pages::RankingPage;

/// Once a member has this many concurrent versions, even a write of a lower score merges them into the highest one.
/// That keeps the member well below the sibling limit.
const VERSIONS_MAX: usize = 16;

/// Members with integer scores, in descending order of score. Ties are broken by the members' byte order.
///
/// A ranking is the [`Group`] of the same name, with an item for each member. Change its scores with only one of
/// [`add`](Self::add), [`set`](Self::set) and [`set_best`](Self::set_best). It stays
/// writable during partitions and merges across regions. Scores are read at the handle's consistency level. The order
/// can lag while the owners disagree; `docs/guides/groups.md` says when.
///
/// ```no_run
/// # async fn example(shop: quorate::Bucket) -> Result<(), quorate::Error> {
/// let sold = shop.ranking("sold");
/// sold.add("tea", 2).await?;
/// println!("{:?}, and tea is number {:?}", sold.top(10).await?.entries, sold.rank("tea").await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Ranking(Group);

impl Bucket {
    /// Returns a handle to a ranking, with this handle's defaults. Its name follows the rules of [`Bucket::group`].
    pub fn ranking(&self, name: impl IntoBytes) -> Ranking {
        Ranking(self.group(name))
    }
}

impl Ranking {
    /// Makes the ranking expire as a whole. See [`Group::expires_at`].
    #[must_use]
    pub fn expires_at(self, time: SystemTime) -> Self {
        Self(self.0.expires_at(time))
    }

    /// Adds `by`, which may be negative, to a member's score. A new member starts at 0.
    pub fn add(&self, member: &str, by: i64) -> Update {
        self.0.counter(member).add(by)
    }

    /// Sets a member's score. If calls are concurrent, the last writer wins.
    pub fn set(&self, member: &str, score: i64) -> Update {
        let put = self.entry(member, score).and_then(|entry| self.0.put_operation(entry));
        Update(self.0.checked_request(member, put.map(|put| put.action)))
    }

    /// Sets a member's score unless it has a higher one, and returns its best score. If calls are concurrent, the
    /// highest score wins.
    pub async fn set_best(&self, member: &str, score: i64) -> Result<i64, Error> {
        self.start_set_best(member, score).await
    }

    /// Removes a member. Concurrent changes survive.
    pub fn remove(&self, member: &str) -> Update {
        Update(self.0.checked_request(member, check_rule(&self.0).map(|()| request::delete(Basis::Local))))
    }

    /// Reads a member's score, or `None` if it is not a member.
    pub async fn score(&self, member: &str) -> Result<Option<i64>, Error> {
        score(self.0.get(member).await?.as_ref())
    }

    /// Removes all members, and returns how many there were. See [`Group::clear`].
    pub async fn clear(&self) -> Result<u64, Error> {
        // This fails if the group is not a ranking, or is too large to check.
        self.count().await?;
        self.0.clear().await
    }

    /// The put of [`Ranking::set`].
    pub(crate) fn entry(&self, member: &str, score: i64) -> Result<PutEntry, Error> {
        check_rule(&self.0).map(|()| PutEntry::new(member, PlainScore::Latest(score).encode()))
    }

    /// Starts the call immediately, which fixes its position among the client's calls on the member.
    pub(crate) fn start_set_best(&self, member: &str, score: i64) -> Started<i64> {
        let (member, until) = (member.into_bytes(), self.deadline());
        self.0.read_then(member.clone(), false, until, move |group, mut seen| async move {
            check_rule(&group)?;
            let mut refusals = 0;
            loop {
                match raise(&group, &member, &seen, score, until).await {
                    Err(Error::TooManySiblings(_)) if Instant::now() < until => refusals += 1,
                    result => return result,
                }
                tokio::time::sleep(pause_after(refusals)).await;
                let read = group.operation(member.clone(), Action::Get { without_values: false });
                seen = Lookup::from_reply(group.execute(read, until).await?)?;
            }
        })
    }
}

/// Makes a member's score at least `score`. It replaces only the versions that were `seen`, so a higher one survives.
async fn raise(group: &Bucket, member: &Bytes, seen: &Lookup, score: i64, until: Instant) -> Result<i64, Error> {
    let known = score_of(seen.siblings()).map_err(Error::from_failure)?;
    let best = known.map_or(score, |known| known.max(score));
    if known == Some(best) && is_durable(group, seen.receipt()) {
        return Ok(best);
    }
    // Writing the known score again could undo a removal that the read has missed.
    let replaces = best == score || seen.siblings().len() >= VERSIONS_MAX;
    let (score, context) = if replaces { (best, seen.context().clone()) } else { (score, Context::EMPTY) };
    let put = group.put_operation(PutEntry::new(member.clone(), PlainScore::Best(score).encode()).context(context))?;
    group.execute(put, until).await.and_then(Stored::from_reply).map(|_| best)
}

/// Whether a read's result is as durable as a write would make it, because a majority of the owners agreed on it.
fn is_durable(group: &Bucket, read: &Receipt) -> bool {
    let needs_regions =
        [group.defaults().consistency, group.handle().shared.config.level].iter().any(|it| it.is_each_quorum());
    !needs_regions && !read.repaired && read.stand_ins == 0 && 2 * read.answered.len() > read.replicas.into()
}

pub(crate) fn check_rule(group: &Bucket) -> Result<(), Error> {
    if group.handle().shared.layout().bucket(group.name()).conflict_rule == ConflictRule::Siblings {
        return Ok(());
    }
    Err(Error::invalid("a ranking needs a bucket with the conflict rule siblings; nothing was written"))
}

fn score(found: Option<&Found>) -> Result<Option<i64>, Error> {
    score_of(found.map_or(&[], Found::siblings)).map_err(Error::from_failure)
}
