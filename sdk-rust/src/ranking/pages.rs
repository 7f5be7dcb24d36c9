//! Reads a ranking (a sorted set) in score order: its top members, a member's rank, and the members around it.

use std::time::Instant;

use bytes::Bytes;
use dynamo::group::{
    PAGE_ITEMS_MAX, Query,
    ranking::{Position, Standing, TopPage},
};
use futures_util::future::try_join3;

use super::{Ranking, score};
use crate::{
    Error, deadline,
    list::{Part, token},
};

/// Maximum number of rereads of a page. Scores are read one by one, so two members that swap ranks can both appear high
/// and displace a third. A page that lacks a member which all owners listed is therefore read again. After the last
/// reread, a member that all owners listed every time keeps its position.
const REREADS_MAX: u32 = 8;

/// Consecutive members of a ranking.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RankingPage {
    /// The members with their scores.
    pub entries: Vec<(String, i64)>,
    /// The token for [`Ranking::top_after`], or `None` on the last page.
    pub next: Option<String>,
    /// The rank of the first entry, if the page is from [`Ranking::around`].
    pub first_rank: Option<u64>,
}

impl Ranking {
    /// Reads the members with the highest scores. `limit` is from 1 to 1,000.
    pub async fn top(&self, limit: usize) -> Result<RankingPage, Error> {
        self.top_after(limit, "").await
    }

    /// Continues after the page with this [`RankingPage::next`]. A member whose score changes between two pages may be in
    /// both, or in neither.
    pub async fn top_after(&self, limit: usize, after: &str) -> Result<RankingPage, Error> {
        if !(1..=PAGE_ITEMS_MAX).contains(&limit) {
            return Err(Error::invalid("limit: a page of a ranking has 1 to 1,000 members; nothing was sent"));
        }
        let mut query = self.query(limit)?;
        token::parse(&query, after)?.iter().for_each(|last| query.resume_after(last));
        let (positions, has_more) = self.positions(&query, b"", self.deadline()).await?;
        Ok(page(&query, &positions, has_more))
    }

    /// Reads a member together with up to `count` members (1 to 1,000) on each side of it, in the order of
    /// [`top`](Self::top). The page is empty if it is not a member.
    pub async fn around(&self, member: &str, count: usize) -> Result<RankingPage, Error> {
        if !(1..=PAGE_ITEMS_MAX).contains(&count) {
            return Err(Error::invalid("count: must be from 1 to 1,000 members on each side; nothing was sent"));
        }
        let (mut down, deadline) = (self.query(count)?, self.deadline());
        let Some(score) = self.score(member).await? else { return Ok(RankingPage::default()) };
        let own = Position::new(score, member.as_bytes()).encode();
        let up = Query { end: own.clone(), reverse: true, ..down.clone() };
        down.resume_after(&own);
        let [above, below] = [&up, &down].map(|query| self.positions(query, member.as_bytes(), deadline));
        let ((mut above, _), (below, has_more), standing) =
            try_join3(above, below, self.standing(own.clone(), deadline)).await?;
        // A member that overtook `member` between the two reads appears in both lists.
        above.retain(|one| below.iter().all(|other| Position::decode(one).member != Position::decode(other).member));
        let first_rank = Some(standing.ahead.saturating_sub(above.len() as u64) + 1);
        let positions: Vec<Bytes> = above.into_iter().rev().chain([own]).chain(below).collect();
        Ok(RankingPage { first_rank, ..page(&down, &positions, has_more) })
    }

    /// Reads a member's rank, which is 1 for the highest score, or `None` if it is not a member.
    pub async fn rank(&self, member: &str) -> Result<Option<u64>, Error> {
        let deadline = self.deadline();
        let Some(score) = self.score(member).await? else { return Ok(None) };
        Ok(Some(self.standing(Position::new(score, member.as_bytes()).encode(), deadline).await?.ahead + 1))
    }

    /// Reads the number of members.
    pub async fn count(&self) -> Result<u64, Error> {
        Ok(self.standing(Bytes::new(), self.deadline()).await?.members)
    }

    /// The first positions of a range, without the member `except`, and whether more may follow.
    async fn positions(&self, range: &Query, except: &[u8], deadline: Instant) -> Result<(Vec<Bytes>, bool), Error> {
        let (list, mut query, mut page) = (self.0.list().values(), range.clone(), TopPage::new(range));
        let mut rereads = 0;
        loop {
            let Part { items, last, unanimous, .. } = list.part(&mut query, deadline).await?;
            page.expect(unanimous);
            for item in items.iter().filter(|item| item.name().key != except) {
                score(item.found.as_ref())?.into_iter().for_each(|score| page.add(item.name().key, score));
            }
            let mut positions = page.up_to(last.as_ref());
            if positions.len() < range.limit && last.is_some() {
                continue;
            }
            let has_more = positions.len() > range.limit || last.is_some();
            positions.truncate(range.limit);
            if !page.has_displaced(&positions) {
                return Ok((positions, has_more));
            }
            if rereads == REREADS_MAX {
                return Ok((page.with_expected(range.limit), has_more));
            }
            page.restart();
            (query, rereads) = (range.clone(), rereads + 1);
        }
    }

    /// Takes the counts of one of the owners that the level needs, because counts can't be merged. The first is
    /// preferred: it coordinates the writes.
    async fn standing(&self, start: Bytes, deadline: Instant) -> Result<Standing, Error> {
        Ok(self.0.list().part(&mut Query { start, ..self.query(1)? }, deadline).await?.standing)
    }

    fn query(&self, limit: usize) -> Result<Query, Error> {
        Ok(Query { by_score: true, limit, ..self.0.list().query()? })
    }

    pub(super) fn deadline(&self) -> Instant {
        deadline::after(self.0.defaults().timeout)
    }
}

fn page(query: &Query, positions: &[Bytes], has_more: bool) -> RankingPage {
    let entries = positions.iter().map(|position| Position::decode(position));
    RankingPage {
        entries: entries.map(|it| (String::from_utf8_lossy(it.member).into_owned(), it.score())).collect(),
        next: positions.last().filter(|_| has_more).map(|last| token::to_text(query, last.clone())),
        first_rank: None,
    }
}
