//! Parses sizes, such as "20GB", so that settings, commands and clients all accept the same syntax.

use bytesize::Unit;

/// Minimum size that is rounded to whole bytes. In a smaller size, a fraction of a byte suggests a wrong unit.
const ROUNDED_BYTES_MIN: f64 = 1e3;

/// Parses a size. A fractional size such as `2.3 GiB`, as commands print it, is rounded to whole bytes.
pub fn size(text: &str) -> Option<i64> {
    // Long numbers are often grouped with underscores, as in TOML.
    let text = text.trim().to_ascii_lowercase().replace('_', "");
    let end = text.find(|character: char| !character.is_ascii_digit() && character != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit: Unit = match unit.trim() {
        "" | "byte" | "bytes" => return number.parse().ok(),
        // Binary, as in command-line tools. For `bytesize`, they are decimal.
        letter @ ("k" | "m" | "g" | "t" | "p" | "e") => format!("{letter}i").parse().ok()?,
        unit => unit.parse().ok()?,
    };
    let bytes = number.parse::<f64>().ok()? * unit;
    ((bytes.fract() == 0.0 || bytes >= ROUNDED_BYTES_MIN) && bytes < i64::MAX as f64).then_some(bytes.round() as i64)
}
