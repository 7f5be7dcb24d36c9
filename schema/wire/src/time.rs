//! Parses human-readable durations, such as `500ms` and `1h30m`, for settings, the command line and URLs.

/// The time units, each with its length in milliseconds.
pub const TIMES: [(&str, f64); 19] = [
    ("ms", 1.0),
    ("milliseconds", 1.0),
    ("s", 1e3),
    ("sec", 1e3),
    ("secs", 1e3),
    ("second", 1e3),
    ("seconds", 1e3),
    ("m", 60e3),
    ("min", 60e3),
    ("mins", 60e3),
    ("minute", 60e3),
    ("minutes", 60e3),
    ("h", 3_600e3),
    ("hour", 3_600e3),
    ("hours", 3_600e3),
    ("d", 86_400e3),
    ("day", 86_400e3),
    ("days", 86_400e3),
    ("w", 604_800e3),
];

/// Parses numbers with their units, such as 500ms, 7d and 1h30m. A number alone is in seconds.
pub fn parse_seconds(text: &str) -> Result<f64, String> {
    const FORM: &str = "expected a number followed by ms, s, m, h or d, such as 90s, 7d or 1h30m";
    let is_digit = |character: char| character.is_ascii_digit() || character == '.';
    let number = |digits: &str| digits.parse::<f64>().map_err(|_| FORM.to_owned());
    let (mut rest, mut seconds) = (text.trim(), 0.0);
    if rest.chars().all(is_digit) {
        seconds = number(rest)?;
        rest = "";
    }
    while !rest.is_empty() {
        let unit_at = rest.find(|character| !is_digit(character)).unwrap_or(rest.len());
        let next_at = rest[unit_at..].find(is_digit).map_or(rest.len(), |at| unit_at + at);
        let unit = rest[unit_at..next_at].trim();
        let (_, milliseconds) = TIMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).ok_or(FORM)?;
        seconds += number(&rest[..unit_at])? * milliseconds / 1e3;
        rest = &rest[next_at..];
    }
    Ok(seconds)
}
