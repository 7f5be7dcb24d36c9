//! Parses human-readable durations, such as `500ms` and `1h30m`, for settings, the command line and URLs.

use std::time::Duration;

/// The longest unit. Months and years have no fixed length.
const WEEK: Duration = Duration::from_secs(7 * 86_400);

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
        // `humantime` only supplies the unit: it takes `M` for months and `1 5s` for 15s, and refuses some fractions.
        let unit = rest[unit_at..next_at].to_ascii_lowercase().replace("milliseconds", "ms");
        let unit = humantime::parse_duration(&format!("1{unit}")).ok().filter(|unit| *unit <= WEEK).ok_or(FORM)?;
        seconds += number(&rest[..unit_at])? * (unit.as_nanos() as f64 / 1e6) / 1e3;
        rest = &rest[next_at..];
    }
    Ok(seconds)
}
