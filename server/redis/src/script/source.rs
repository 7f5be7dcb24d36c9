//! Adapts a script's text to Lua 5.4, whose `..` prints a whole float as `5.0` where 5.1 prints `5`.
//!
//! No metamethod is consulted for two strings or numbers, so `a .. b` becomes `a .. JOIN .. b`. `JOIN` is a table, whose
//! metamethod formats its neighbors.

/// Inserted on the script's first line, so that line numbers in errors stay correct.
const PROLOGUE: &[u8] = b"local KEYS, ARGV, __join = ...; ";
const JOINED: &[u8] = b" .. __join .. ";

/// Returns the adapted script, or `None` if it names a variable through which it could keep state for later runs.
pub(super) fn adapt(mut text: &[u8]) -> Option<Vec<u8>> {
    let mut adapted = PROLOGUE.to_vec();
    while !text.is_empty() {
        let (token, rest) = text.split_at(token_length(text).min(text.len()));
        if matches!(token, b"_ENV" | b"__join") {
            return None;
        }
        adapted.extend_from_slice(if token == b".." { JOINED } else { token });
        text = rest;
    }
    Some(adapted)
}

/// The length of the next token. It distinguishes only names, and tokens that can contain two dots.
fn token_length(text: &[u8]) -> usize {
    match text {
        [b'-', b'-', rest @ ..] => {
            2 + long_bracket(rest).unwrap_or_else(|| rest.iter().take_while(|it| !b"\r\n".contains(it)).count())
        }
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while text.get(at).is_some_and(|byte| byte != quote) {
                at += if text[at] == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        [b'.', b'.', b'.', ..] => 3,
        [b'.', b'.', ..] => 2,
        [b'_' | b'a'..=b'z' | b'A'..=b'Z', ..] => {
            text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count()
        }
        _ => long_bracket(text).unwrap_or(1),
    }
}

/// The length of `[[…]]`, `[=[…]=]` and so on.
fn long_bracket(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    let body = text[1 + level..].strip_prefix(b"[")?;
    let end = [&b"]"[..], &text[1..=level], b"]"].concat();
    Some(body.windows(end.len()).position(|window| window == end).map_or(text.len(), |at| at + 2 * end.len()))
}
