//! Rankings: groups of counters that can be read in the order of their scores.

use bytes::Bytes;
use dynamo::group::{
    PAGE_ITEMS_MAX, Query,
    ranking::{Position, Standing, TopPage, score_of},
};

use crate::{
    Bucket, Client, Error, Found, Group, IntoBytes, deadline,
    list::{Part, token},
    types::Update,
};

/// Members with integer scores, the highest first. Ties are in byte order of the members.
///
/// A ranking is the [`Group`] of the same name, with a [counter](crate::types::Counter) for each member, so it stays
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

/// Consecutive members of a ranking.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RankingPage {
    /// The members with their scores.
    pub entries: Vec<(String, i64)>,
    /// The token for [`Ranking::top_after`], or `None` on the last page.
    pub next: Option<String>,
}

impl Bucket {
    /// Returns a handle to a ranking, with this handle's defaults. Its name follows the rules of [`Bucket::group`].
    pub fn ranking(&self, name: impl IntoBytes) -> Ranking {
        Ranking(self.group(name))
    }
}

impl Client {
    /// Returns a handle to a ranking of the default bucket.
    pub fn ranking(&self, name: impl IntoBytes) -> Ranking {
        self.own_bucket().ranking(name)
    }
}

impl Ranking {
    /// Adds `by`, which may be negative, to a member's score. A new member starts at 0.
    pub fn add(&self, member: &str, by: i64) -> Update {
        self.0.counter(member).add(by)
    }

    /// Removes a member. Concurrent additions survive.
    pub fn remove(&self, member: &str) -> Update {
        self.0.counter(member).delete()
    }

    /// Reads a member's score, or `None` if it is not a member.
    pub async fn score(&self, member: &str) -> Result<Option<i64>, Error> {
        score(self.0.get(member).await?.as_ref())
    }

    /// Reads the best members. `limit` is from 1 to 1,000.
    pub async fn top(&self, limit: usize) -> Result<RankingPage, Error> {
        self.top_after(limit, "").await
    }

    /// Continues after the page with this [`RankingPage::next`]. A member whose score changes between two pages may be in
    /// both, or in neither.
    pub async fn top_after(&self, limit: usize, after: &str) -> Result<RankingPage, Error> {
        if !(1..=PAGE_ITEMS_MAX).contains(&limit) {
            return Err(Error::invalid("limit: a page of a ranking has 1 to 1,000 members; nothing was sent"));
        }
        let (list, deadline) = (self.0.list().values(), deadline::after(self.0.defaults().timeout));
        let mut query = Query { by_score: true, limit, ..list.query()? };
        token::parse(&query, after)?.iter().for_each(|last| query.resume_after(last));
        let mut page = TopPage::new(query.start.clone());
        loop {
            let Part { items, last, .. } = list.part(&mut query, deadline).await?;
            for item in &items {
                score(item.found.as_ref())?.into_iter().for_each(|score| page.add(item.name().key, score));
            }
            let positions = page.up_to(last.as_ref());
            if positions.len() >= limit || last.is_none() {
                let has_more = positions.len() > limit || last.is_some();
                let entries = positions.iter().take(limit).map(|position| Position::decode(position));
                return Ok(RankingPage {
                    entries: entries.map(|it| (String::from_utf8_lossy(it.member).into_owned(), it.score())).collect(),
                    next: has_more.then(|| token::to_text(&query, positions[limit - 1].clone())),
                });
            }
        }
    }

    /// Reads a member's place, which is 1 for the best, or `None` if it is not a member.
    pub async fn rank(&self, member: &str) -> Result<Option<u64>, Error> {
        let deadline = deadline::after(self.0.defaults().timeout);
        let Some(score) = self.score(member).await? else { return Ok(None) };
        Ok(Some(self.standing(Position::new(score, member.as_bytes()).encode(), deadline).await?.ahead + 1))
    }

    /// Reads the number of members.
    pub async fn count(&self) -> Result<u64, Error> {
        Ok(self.standing(Bytes::new(), deadline::after(self.0.defaults().timeout)).await?.members)
    }

    /// Removes all members, and returns how many there were. See [`Group::clear`].
    pub async fn clear(&self) -> Result<u64, Error> {
        // This fails if the group is not a ranking, or is too large to tell.
        self.count().await?;
        self.0.clear().await
    }

    /// Asks one owner, because counts can't be merged. The first is preferred: it coordinates the writes.
    async fn standing(&self, start: Bytes, deadline: std::time::Instant) -> Result<Standing, Error> {
        let list = if self.0.is_strong() { self.0.list() } else { self.0.list().r(1) };
        let mut query = Query { by_score: true, limit: 1, start, ..list.query()? };
        Ok(list.part(&mut query, deadline).await?.standing)
    }
}

fn score(found: Option<&Found>) -> Result<Option<i64>, Error> {
    score_of(found.map_or(&[], Found::siblings)).map_err(Error::from_failure)
}
