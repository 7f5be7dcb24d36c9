//! Reads the score of a member of a ranking (a sorted set). A score is either a CRDT counter, or a plain JSON value
//! whose field name selects how concurrent writes are resolved.

use alloc::format;

use bytes::Bytes;

use crate::{
    crdt::{self, Kind, State, Value},
    operation::{Failure, Sibling},
};

/// A score that is stored as a plain value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlainScore {
    /// `{"score":100}`: of concurrent versions, the latest wins.
    Latest(i64),
    /// `{"best":100}`: the highest wins.
    Best(i64),
}

impl PlainScore {
    pub fn encode(self) -> Bytes {
        match self {
            Self::Latest(score) => format!(r#"{{"score":{score}}}"#).into(),
            Self::Best(score) => format!(r#"{{"best":{score}}}"#).into(),
        }
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        let field = value.trim_ascii().strip_prefix(b"{")?.strip_suffix(b"}")?;
        let (name, number) = str::from_utf8(field).ok()?.split_once(':')?;
        match (name.trim(), number.trim().parse().ok()?) {
            (r#""score""#, score) => Some(Self::Latest(score)),
            (r#""best""#, score) => Some(Self::Best(score)),
            _ => None,
        }
    }
}

/// The score in the result of a get; `None` if it found nothing. Fails for any value that is not a score. If concurrent
/// writers have mixed the kinds, the latest version decides which rule applies.
pub fn score_of(siblings: &[Sibling]) -> Result<Option<i64>, Failure> {
    let (mut latest, mut highest) = (None, None);
    for sibling in siblings {
        let plain = PlainScore::decode(&sibling.value).map_or_else(|| total(sibling).map(PlainScore::Latest), Ok)?;
        let (PlainScore::Latest(score) | PlainScore::Best(score)) = plain;
        (latest, highest) = (latest.max(Some((sibling.clock, plain))), highest.max(Some(score)));
    }
    Ok(if let Some((_, PlainScore::Latest(score))) = latest { Some(score) } else { highest })
}

/// A get returns all states of a counter joined into one sibling.
fn total(sibling: &Sibling) -> Result<i64, Failure> {
    let value = crdt::read([State::decode(&sibling.value)], Kind::Counter)?;
    Ok(if let Value::Counter(total) = value { total } else { 0 })
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::{PlainScore, Sibling, score_of};

    /// The values are in the order of their clocks.
    fn score(values: &[&'static str]) -> Option<i64> {
        let sibling = |(clock, value): (u64, &&'static str)| Sibling {
            value: (*value).into(),
            value_bytes: 0,
            clock,
            hash: 0,
            expires: 0,
        };
        let mut siblings: Vec<_> = (1..).zip(values).map(sibling).collect();
        let forward = score_of(&siblings);
        siblings.reverse();
        assert_eq!(score_of(&siblings), forward);
        forward.ok()?
    }

    #[test]
    fn concurrent_scores_never_add_up() {
        assert_eq!(score(&[r#"{"score":9}"#, r#"{"score":-2}"#]), Some(-2));
        assert_eq!(score(&[r#"{"best":9}"#, r#"{"best":-2}"#]), Some(9));
        assert_eq!(score(&[r#"{"best":9}"#, r#"{"score":3}"#]), Some(3));
        assert_eq!(score(&[r#"{"score":9}"#, r#"{"best":3}"#]), Some(9));
    }

    #[test]
    fn only_an_object_with_one_integer_is_a_score() {
        for plain in [PlainScore::Latest(i64::MIN), PlainScore::Best(i64::MAX)] {
            assert_eq!(PlainScore::decode(&plain.encode()), Some(plain));
        }
        assert_eq!(score(&["{ \"score\": 7 }\r\n"]), Some(7));
        for other in ["7", "", r#"{"score":1.5}"#, r#"{"score":1,"name":2}"#, r#"{"score":9223372036854775808}"#] {
            assert_eq!(score(&[other, r#"{"score":1}"#]), None, "{other}");
        }
    }
}
