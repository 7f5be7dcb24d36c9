//! Encodes and parses a watch's resume [`Token`], which holds the watch's position in each node's log of recent writes.
//! That type documents the fields. A *gap* is a part of a log in which the watch may have missed writes.
//!
//! Format, integers little-endian, as base64url: `version u8 = 1 | time u64 | nodes u16 | nodes × { node u64, log u64,
//! position u64 } | extension | gaps × { node u64, from u64, to u64 } | xxh3-64 over all before it`.
//!
//! The extension is `2^64 - 1 | epoch | stable epoch | 2^64 - 1 | majority | horizon | 4 × id | skipped | check`, each
//! a u64. Old stored tokens may have two more ids, or stale copies, in place of the last two, so `check` is a checksum
//! of all before it. The oldest lack the extension.
//!
//! After the gaps comes `2^64 - 3 | node | 0` for each log that the watch can't continue without, and
//! `2^64 - 4 | node | position` for each log with an open announcement (a write that was announced to the node but is
//! not logged yet).
//!
//! If the watch covers only one segment (hash range), the token begins with `version u8 = 2 | index u32 | total u32`.
//! After its gaps, it has `2^64 - 2 | node | 0` for each newcomer: a node that the segment is moving to, and that owned
//! none of it before.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Buf;
use dynamo::{operation::value_hash, segment::Segment, watch::Token};

use crate::Error;

const FORMAT: u8 = 1;
const FORMAT_SEGMENT: u8 = 2;
const SEGMENT_BYTES: usize = 8;
const HEAD_BYTES: usize = 10;
const CHECKSUM_BYTES: usize = 8;
const EXTENSION: u64 = u64::MAX;
const NEWCOMER: u64 = u64::MAX - 1;
const NEEDED: u64 = u64::MAX - 2;
const ANNOUNCED: u64 = u64::MAX - 3;

pub(super) fn parse(text: &str) -> Result<Token, Error> {
    let wrong = || Error::invalid("since: invalid watch token; nothing was sent. Start the watch without a token");
    let bytes = URL_SAFE_NO_PAD.decode(text.trim().trim_end_matches('=')).map_err(|_| wrong())?;
    let (content, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or_else(wrong)?;
    if checksum(content) != *sum {
        return Err(wrong());
    }
    let (segment, content) = match content {
        [FORMAT, rest @ ..] => (Segment::WHOLE, rest),
        [FORMAT_SEGMENT, rest @ ..] => {
            let (mut numbers, rest) = rest.split_at_checked(SEGMENT_BYTES).ok_or_else(wrong)?;
            (Segment::new(numbers.get_u32_le(), numbers.get_u32_le()).map_err(|_| wrong())?, rest)
        }
        _ => return Err(wrong()),
    };
    let (mut head, rest) = content.split_at_checked(HEAD_BYTES).ok_or_else(wrong)?;
    let (at_ms, count) = (head.get_u64_le(), usize::from(head.get_u16_le()));
    let (chunks, left) = rest.as_chunks::<24>();
    if !left.is_empty() || count > chunks.len() {
        return Err(wrong());
    }
    let numbers = |mut chunk: &[u8]| [chunk.get_u64_le(), chunk.get_u64_le(), chunk.get_u64_le()];
    let mut nodes: Vec<[u64; 3]> = chunks.iter().map(|chunk| numbers(chunk)).collect();
    let mut rest = nodes.split_off(count);
    let mut token = Token { at_ms, nodes, segment, skipped: Token::UNKNOWN, ..Token::default() };
    if let [[EXTENSION, epoch, stable_epoch], [EXTENSION, majority, horizon], [a, b, c], [d, e, f], ..] = rest[..] {
        let check_at = bytes.len() - size_of_val(&rest[4..]) - 2 * CHECKSUM_BYTES;
        let skipped = if checksum(&bytes[..check_at]) == f.to_le_bytes() { e } else { Token::UNKNOWN };
        token = Token { epoch, stable_epoch, majority, horizon, recent: [a, b, c, d], skipped, ..token };
        rest.drain(..4);
    }
    for entry in rest {
        match entry {
            [NEWCOMER, node, _] => token.newcomers.push(node),
            [NEEDED, node, _] => token.needed.push(node),
            [ANNOUNCED, node, after] => token.announced.push((node, after)),
            [node, ..] => token.gaps.push(node),
        }
    }
    Ok(token)
}

pub(super) fn to_text(token: &Token) -> String {
    let Token {
        at_ms,
        nodes,
        gaps,
        epoch,
        stable_epoch,
        majority,
        horizon,
        recent,
        skipped,
        segment,
        newcomers,
        needed,
        announced,
    } = token;
    let mut bytes = match segment.is_whole() {
        true => vec![FORMAT],
        false => [&[FORMAT_SEGMENT][..], &segment.index().to_le_bytes(), &segment.total().to_le_bytes()].concat(),
    };
    bytes.extend(at_ms.to_le_bytes());
    bytes.extend(u16::try_from(nodes.len()).unwrap_or(u16::MAX).to_le_bytes());
    let extension =
        [EXTENSION, *epoch, *stable_epoch, EXTENSION, *majority, *horizon].into_iter().chain(*recent).chain([*skipped]);
    let gaps = gaps.iter().flat_map(|node| [*node, 0, *at_ms]);
    let newcomers = newcomers.iter().flat_map(|node| [NEWCOMER, *node, 0]);
    let needed = needed.iter().flat_map(|node| [NEEDED, *node, 0]);
    let announced = announced.iter().flat_map(|(node, after)| [ANNOUNCED, *node, *after]);
    let marks = gaps.chain(newcomers).chain(needed).chain(announced);
    bytes.extend(nodes.iter().flatten().copied().chain(extension).flat_map(u64::to_le_bytes));
    bytes.extend(checksum(&bytes));
    bytes.extend(marks.flat_map(u64::to_le_bytes));
    bytes.extend(checksum(&bytes));
    URL_SAFE_NO_PAD.encode(&bytes)
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    (value_hash(bytes) as u64).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;

    use super::{Segment, Token, URL_SAFE_NO_PAD, checksum, parse, to_text};

    #[test]
    fn a_token_survives_its_text_and_nothing_else_passes_for_one() {
        for count in [0, 1, 3] {
            let token = Token {
                at_ms: 1_700_000_000_000,
                nodes: (0..count).map(|node| [node, u64::MAX - node, 7 * node]).collect(),
                gaps: (0..count / 2).collect(),
                epoch: 9,
                stable_epoch: 8,
                majority: 2,
                horizon: 5,
                recent: [1, 2, 3, 0],
                skipped: 6,
                segment: Segment::new(count as u32, count as u32 + 1).unwrap(),
                newcomers: (1..count).collect(),
                needed: (0..count).collect(),
                announced: (0..count).zip(7..).collect(),
            };
            let text = to_text(&token);
            assert_eq!(parse(&text).unwrap(), token);
            assert_eq!(parse(&format!(" {text}==\n")).unwrap(), token);
            assert!(parse(&text[1..]).is_err() && parse(&text.replace(&text[5..6], "_")).is_err());
        }
        for wrong in ["", "AA", "no token", "🦀"] {
            assert_eq!(parse(wrong).unwrap_err().code(), "invalid_request", "{wrong}");
        }
    }

    #[test]
    fn a_token_of_the_second_release_does_not_say_what_was_skipped() {
        let own = to_text(&Token { nodes: vec![[1, 2, 3]], epoch: 1, skipped: 6, ..Token::default() });
        let rewritten = |at: usize, words: &[u64]| {
            let mut bytes = URL_SAFE_NO_PAD.decode(&own).unwrap();
            bytes.truncate(bytes.len() - 8);
            bytes.splice(at..at + 8 * words.len(), words.iter().flat_map(|word| word.to_le_bytes()));
            bytes.extend(checksum(&bytes));
            parse(&URL_SAFE_NO_PAD.encode(bytes)).unwrap()
        };
        let (position_at, ids_at) = (27, 83);
        for id in [0, 7, 1 << 57, 1 << 63] {
            let token = rewritten(ids_at, &[id; 6]);
            assert_eq!((token.recent[0], token.skipped), (id, Token::UNKNOWN));
        }
        // The older release has resumed from a newer token, and advanced past a write without delivering any.
        let token = rewritten(position_at, &[4]);
        assert_eq!((token.nodes[0], token.skipped), ([1, 2, 4], Token::UNKNOWN));
    }

    #[test]
    fn a_token_of_the_first_release_is_understood() {
        let mut bytes = vec![1, 9, 0, 0, 0, 0, 0, 0, 0, 1, 0];
        bytes.extend([1_u64, 2, 3, 1, 5, 6].into_iter().flat_map(u64::to_le_bytes));
        bytes.extend(checksum(&bytes));
        let token =
            Token { at_ms: 9, nodes: vec![[1, 2, 3]], gaps: vec![1], skipped: Token::UNKNOWN, ..Token::default() };
        assert_eq!(parse(&URL_SAFE_NO_PAD.encode(bytes)).unwrap(), token);
    }
}
