//! Parses quantities with a unit, such as "20GB", so that settings, commands and clients all accept the same syntax.

/// A unit, and its factor.
pub type Unit = (&'static str, f64);

/// The size units. As in command-line tools and Kubernetes, K, Ki and KiB are binary, and KB is decimal.
const BYTES: [Unit; 19] = [
    ("b", 1.0),
    ("byte", 1.0),
    ("bytes", 1.0),
    ("k", 1_024.0),
    ("ki", 1_024.0),
    ("kib", 1_024.0),
    ("kb", 1e3),
    ("m", 1_048_576.0),
    ("mi", 1_048_576.0),
    ("mib", 1_048_576.0),
    ("mb", 1e6),
    ("g", 1_073_741_824.0),
    ("gi", 1_073_741_824.0),
    ("gib", 1_073_741_824.0),
    ("gb", 1e9),
    ("t", 1_099_511_627_776.0),
    ("ti", 1_099_511_627_776.0),
    ("tib", 1_099_511_627_776.0),
    ("tb", 1e12),
];

/// Minimum size that is rounded to whole bytes. In a smaller size, a fraction of a byte suggests a wrong unit.
const ROUNDED_BYTES_MIN: f64 = 1e3;

/// Parses a size. A fractional size such as `2.3 GiB`, as commands print it, is rounded to whole bytes.
pub fn size(text: &str) -> Option<i64> {
    parse(text, &BYTES, 1.0, ROUNDED_BYTES_MIN)
}

/// Parses a quantity and converts it to the unit whose factor is `own`. The result must be a whole number.
pub fn with_unit(text: &str, units: &[Unit], own: f64) -> Option<i64> {
    parse(text, units, own, f64::INFINITY)
}

fn parse(text: &str, units: &[Unit], own: f64, rounded_min: f64) -> Option<i64> {
    // Long numbers are often grouped with underscores, as in TOML.
    let text = text.trim().to_ascii_lowercase().replace('_', "");
    let end = text.find(|character: char| !character.is_ascii_digit() && character != '.').unwrap_or(text.len());
    let (number, unit) = (&text[..end], text[end..].trim());
    if unit.is_empty() {
        return number.parse().ok();
    }
    let (_, factor) = units.iter().find(|(name, _)| *name == unit)?;
    let amount = number.parse::<f64>().ok()? * factor / own;
    let is_whole = (amount - amount.round()).abs() < 1e-6;
    ((is_whole || amount >= rounded_min) && amount < i64::MAX as f64).then_some(amount.round() as i64)
}
