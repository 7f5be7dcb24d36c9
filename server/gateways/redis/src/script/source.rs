//! Translates a script's text from Lua 5.1 to 5.4, token by token and on the same lines. It rejects the syntax that only
//! 5.4 has, and leaves the rest of the grammar to the compiler.
//!
//! | 5.1 | 5.4 | because in 5.4 |
//! |---|---|---|
//! | `5` | `5.0` | integers wrap around |
//! | `a .. b` | `a .. JOIN .. b` | `5.0` is printed with its fraction |
//! | `a % b` | `a % MODULO % b` | the remainder is rounded differently |
//! | `#a` | `LENGTH ^ a` | a length is an integer |
//! | `for i = a, b do` | `for i in RANGE(a, b, nil) do` | loops start and end differently |
//! | `"\x"` | `"x"` | there are more escape sequences |
//!
//! The capitals are objects from `lua51.lua`, whose metamethods do the work. They have numbers instead of names, so
//! scripts can't reach them. Each replacement binds as tightly as the original.

use crate::{
    reply::{Reply, error, quoted, refusal},
    request::is_space,
};

const JOIN: &[u8] = b".. _ENV[1] ..";
const MODULO: &[u8] = b"% _ENV[2] %";
const LENGTH: &[u8] = b"_ENV[3] ^";
const RANGE_START: &[u8] = b"in _ENV[4](";
/// The `nil` keeps a call from supplying further values.
const RANGE_END: &[u8] = b", nil) do";

const KEYWORDS: &str =
    "and break do else elseif end false for function if in local nil not or repeat return then true until while";

/// What the text has opened, and not yet closed.
#[derive(PartialEq)]
enum Open {
    Bracket,
    /// The header of a function, until its parameters begin.
    Function,
    Parameters,
    Range,
}

/// In 5.1, a function with `...` has a local `arg` of its own, which hides any earlier variable of that name.
#[derive(Clone, Copy)]
enum Arg {
    Unused,
    Used,
    MaybeHidden,
}

impl Arg {
    fn after(self, previous: &[u8], token: &[u8], open: Option<&Open>) -> Result<Self, Reply> {
        let is_variable = token == b"arg" && !matches!(previous, b"." | b":");
        match self {
            Self::Unused if is_variable => Ok(Self::Used),
            Self::Used if token == b"..." && open == Some(&Open::Parameters) => Ok(Self::MaybeHidden),
            Self::MaybeHidden if is_variable => {
                Err(refusal("in Lua 5.1, a function with '...' hides the script's variable 'arg'; rename it"))
            }
            Self::Unused | Self::Used | Self::MaybeHidden => Ok(self),
        }
    }
}

pub(super) fn adapt(mut text: &[u8]) -> Result<Vec<u8>, Reply> {
    let (mut adapted, mut open, mut is_new_line) = (Vec::new(), Vec::new(), false);
    // The last two tokens. The start of a script or function counts as `do`.
    let mut before: [&[u8]; 2] = [b"", b"do"];
    let mut arg = Arg::Unused;
    while !text.is_empty() {
        let (mut token, rest) = text.split_at(token_length(text).min(text.len()));
        text = rest;
        if is_space(token[0]) || token.starts_with(b"--") {
            is_new_line |= token.iter().any(|byte| b"\r\n".contains(byte));
            adapted.extend_from_slice(token);
            continue;
        }
        if is_only_in_5_4(before, token) {
            return Err(unexpected(token));
        }
        if is_negative_zero(before, token) {
            return Err(refusal("a script may not have the literal -0, which Lua 5.1 confuses with 0; write 0"));
        }
        arg = arg.after(before[1], token, open.last())?;
        match (token, open.last()) {
            (b"_ENV" | b"goto", _) => return Err(refusal(format!("a script may not use the name {}", quoted(token)))),
            (b"..", _) => adapted.extend_from_slice(JOIN),
            (b"%", _) => adapted.extend_from_slice(MODULO),
            (b"#", _) => adapted.extend_from_slice(LENGTH),
            (b"=", _) if before[0] == b"for" => adapted.extend_from_slice(RANGE_START),
            (b"do", Some(Open::Range)) => adapted.extend_from_slice(RANGE_END),
            ([b'"' | b'\'', ..], _) => copy_string(token, &mut adapted),
            _ => adapted.extend(token.iter().chain(float_suffix(token))),
        }
        // This also splits the operators that only 5.4 has, such as `//`.
        adapted.push(b' ');
        match (token, open.last()) {
            (b"function", _) => open.push(Open::Function),
            (b"=", _) if before[0] == b"for" => open.push(Open::Range),
            (b"(", Some(Open::Function)) => _ = open.pop().map(|_| open.push(Open::Parameters)),
            // 5.1 does not guess whether that is a call or the next statement.
            (b"(", _) if is_new_line && is_callable(before[1]) => return Err(unexpected(token)),
            (b"(" | b"[" | b"{", _) => open.push(Open::Bracket),
            (b")" | b"]" | b"}", Some(Open::Bracket)) | (b"do", Some(Open::Range)) => _ = open.pop(),
            (b")", Some(Open::Parameters)) => (_, token) = (open.pop(), b"do"),
            (b")" | b"]" | b"}", _) => return Err(unexpected(token)),
            _ => {}
        }
        (before, is_new_line) = ([before[1], token], false);
    }
    Ok(adapted)
}

fn unexpected(token: &[u8]) -> Reply {
    error(format!("ERR Error compiling script: Lua 5.1 does not allow {} there", quoted(token)))
}

fn is_only_in_5_4(before: [&[u8]; 2], token: &[u8]) -> bool {
    match (before[0], before[1], token) {
        (_, _, b"&" | b"|" | b"~")
        | (b"<", b"const" | b"close", b">")
        | (_, b";" | b"do" | b"then" | b"else" | b"repeat", b";") => true,
        (_, b"break", _) | (b"break", b";", _) => !matches!(token, b";" | b"end" | b"else" | b"elseif" | b"until"),
        _ => false,
    }
}

/// 5.1 keeps one constant for both zeros of a function, with the sign that comes first.
fn is_negative_zero(before: [&[u8]; 2], token: &[u8]) -> bool {
    let is_operand = |token: &[u8]| {
        matches!(token, [b'0'..=b'9' | b'"' | b'\'', ..] | [b'.', b'0'..=b'9', ..] | b"...") || is_callable(token)
    };
    before[1] == b"-"
        && !is_operand(before[0])
        && str::from_utf8(token).is_ok_and(|text| text.parse::<f64>() == Ok(0.0))
}

fn is_callable(token: &[u8]) -> bool {
    let is_name = token[0].is_ascii_alphabetic() || token[0] == b'_';
    matches!(token, b")" | b"]") || is_name && KEYWORDS.split(' ').all(|keyword| keyword.as_bytes() != token)
}

/// 5.1 ignores the backslash of an unknown escape sequence.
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

/// The length of the next token, comment or space, by the rules of 5.1.
fn token_length(text: &[u8]) -> usize {
    let word = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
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
        [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => 2,
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let digits = text.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'.').count();
            let head = digits + if matches!(text[digits..], [b'e' | b'E', b'+' | b'-', ..]) { 2 } else { 0 };
            head + word(&text[head..])
        }
        [b'_' | b'a'..=b'z' | b'A'..=b'Z', ..] => word(text),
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
