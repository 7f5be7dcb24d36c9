//! Matches Redis glob patterns: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a literal character.

/// Whether the text matches the pattern. The worst-case time is proportional to the product of their lengths.
pub(crate) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut rest, mut at, mut last_star) = (pattern, 0, None);
    while at < text.len() {
        if let [b'*', after @ ..] = rest {
            (rest, last_star) = (after, Some((after, at)));
        } else if let Some(after) = step(rest, text[at]) {
            (rest, at) = (after, at + 1);
        } else if let Some((after, start)) = last_star {
            (rest, at, last_star) = (after, start + 1, Some((after, start + 1)));
        } else {
            return false;
        }
    }
    rest.iter().all(|byte| *byte == b'*')
}

/// The literal prefix that every match begins with.
pub(crate) fn prefix(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

/// The rest of the pattern, if its first element matches the byte.
fn step(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => Some(in_class(class, byte)).filter(|(is_in, _)| !is_in).map(|(_, rest)| rest),
        [b'[', class @ ..] => Some(in_class(class, byte)).filter(|(is_in, _)| *is_in).map(|(_, rest)| rest),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// Returns whether `byte` is in a character class, and the rest of the pattern after the class.
fn in_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_in = false;
    loop {
        let (first, last, rest) = match class {
            [] => return (is_in, class),
            [b']', rest @ ..] => return (is_in, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [first, b'-', last, rest @ ..] => (first, last, rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_in |= (first.min(last)..=first.max(last)).contains(&&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn many_stars_take_no_exponential_time() {
        assert!(!matches(&[&b"a*".repeat(200)[..], b"b"].concat(), &[b'a'; 1024]));
        assert!(matches(br"a*[x-z][^a]?\*", b"abbybb*"));
    }
}
