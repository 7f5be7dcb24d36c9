//! Adapts a script's text from Lua 5.1 to 5.4.
//!
//! In 5.1 every number is a float, whereas integers in 5.4 wrap around, so `5` becomes `5.0`.
//!
//! In 5.4, `..` prints that as `5.0` where 5.1 prints `5`. No metamethod is consulted for two strings or numbers, so
//! `a .. b` becomes `a .. JOIN .. b`. `JOIN` is a table, whose metamethod formats its neighbors.
//!
//! 5.1 ignores the backslash of an unknown escape sequence, such as `\x`, so that is removed.

/// Inserted on the script's first line, so that line numbers in errors stay correct. The function hides the arguments.
const PROLOGUE: &[u8] = b"local KEYS, ARGV, __join = ...; return (function(...) ";
const EPILOGUE: &[u8] = b"\nend)()";
const JOINED: &[u8] = b" .. __join .. ";

/// Returns the adapted script, or `None` if it names a variable through which it could keep state for later runs.
pub(super) fn adapt(mut text: &[u8]) -> Option<Vec<u8>> {
    let mut adapted = PROLOGUE.to_vec();
    while !text.is_empty() {
        let (token, rest) = text.split_at(token_length(text).min(text.len()));
        match token {
            b"_ENV" | b"__join" => return None,
            b".." => adapted.extend_from_slice(JOINED),
            [b'"' | b'\'', ..] => copy_string(token, &mut adapted),
            _ => adapted.extend(token.iter().chain(float_suffix(token))),
        }
        text = rest;
    }
    adapted.extend_from_slice(EPILOGUE);
    Some(adapted)
}

fn copy_string(token: &[u8], adapted: &mut Vec<u8>) {
    let mut bytes = token.iter().copied();
    while let Some(byte) = bytes.next() {
        let escaped = if byte == b'\\' { bytes.next() } else { None };
        if escaped.is_none_or(|it| it.is_ascii_digit() || b"abfnrtv\\\"'\r\n".contains(&it)) {
            adapted.push(byte);
        }
        adapted.extend(escaped);
    }
}

/// What makes a token a float, if it is an integer.
fn float_suffix(token: &[u8]) -> &'static [u8] {
    let is_integer = match token {
        [b'0', b'x' | b'X', digits @ ..] => !digits.is_empty() && digits.iter().all(u8::is_ascii_hexdigit),
        digits => digits.iter().all(u8::is_ascii_digit),
    };
    if is_integer { b".0" } else { b"" }
}

/// The length of the next token. It distinguishes only names, numbers, and tokens that can contain two dots.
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
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let exponent = if matches!(text, [b'0', b'x' | b'X', ..]) { b'p' } else { b'e' };
            let continues = |pair: &&[u8]| match pair[1] {
                b'+' | b'-' => pair[0].eq_ignore_ascii_case(&exponent),
                byte => byte.is_ascii_alphanumeric() || byte == b'.',
            };
            1 + text.windows(2).take_while(continues).count()
        }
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
