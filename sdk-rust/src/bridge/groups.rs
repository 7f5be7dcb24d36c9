//! Executes a language binding's calls on a whole group or ranking (a group ordered by score, like a Redis sorted set).

use bytes::Bytes;

use super::Answer;
use crate::{Bucket, Error, Ranking, RankingPage};

/// A call about the group that the handle belongs to. The timeout applies to each request to a node.
///
/// Each is answered with [`Answer::Values`]. A number is returned as one value in decimal text, and `None` as no
/// values.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupCall {
    /// [`Group::count`](crate::Group::count).
    Count,
    /// [`Group::trim`](crate::Group::trim), with the number of items to keep.
    Trim(u64),
    /// [`Group::clear`](crate::Group::clear).
    Clear,
    /// [`Ranking::score`](crate::Ranking::score) of a member.
    Score(String),
    /// [`Ranking::rank`](crate::Ranking::rank) of a member.
    Rank(String),
    /// [`Ranking::count`](crate::Ranking::count).
    MemberCount,
    /// [`Ranking::clear`](crate::Ranking::clear).
    ClearMembers,
    /// [`Ranking::top_after`](crate::Ranking::top_after), with its limit and token. The first value is the token of the
    /// next page, which is empty on the last page. The other values alternate between members and scores.
    Top(usize, String),
    /// [`Ranking::around`], with its member and count. The first value is the rank of the first member, or 0. The rest
    /// are as for [`GroupCall::Top`].
    Around(String, usize),
}

impl GroupCall {
    pub(super) async fn run(self, bucket: Bucket) -> Result<Answer, Error> {
        let (group, ranking) = (bucket.group(group_name(&bucket)?), ranking(&bucket)?);
        Ok(Answer::Values(match self {
            Self::Count => vec![decimal(group.count().await?)],
            Self::Trim(keep_last) => vec![decimal(group.trim(keep_last).await?)],
            Self::Clear => vec![decimal(group.clear().await?)],
            Self::Score(member) => ranking.score(&member).await?.into_iter().map(decimal).collect(),
            Self::Rank(member) => ranking.rank(&member).await?.into_iter().map(decimal).collect(),
            Self::MemberCount => vec![decimal(ranking.count().await?)],
            Self::ClearMembers => vec![decimal(ranking.clear().await?)],
            Self::Top(limit, after) => texts(ranking.top_after(limit, &after).await?).collect(),
            Self::Around(member, count) => {
                let page = ranking.around(&member, count).await?;
                std::iter::once(decimal(page.first_rank.unwrap_or(0))).chain(texts(page)).collect()
            }
        }))
    }
}

pub(super) fn ranking(group: &Bucket) -> Result<Ranking, Error> {
    Ok(group.ranking(group_name(group)?))
}

fn group_name(group: &Bucket) -> Result<Bytes, Error> {
    group.group_name().cloned().ok_or_else(|| Error::invalid("this call needs a group"))
}

fn texts(page: RankingPage) -> impl Iterator<Item = Bytes> {
    let entries = page.entries.into_iter().flat_map(|(name, score)| [Bytes::from(name), decimal(score)]);
    std::iter::once(Bytes::from(page.next.unwrap_or_default())).chain(entries)
}

pub(super) fn decimal(number: impl Into<i128>) -> Bytes {
    let number: i128 = number.into();
    number.to_string().into()
}
