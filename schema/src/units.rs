//! Amounts with a unit, such as "20GB", which settings, commands and clients all write in the same way.

/// A unit, and its factor.
pub type Unit = (&'static str, f64);

/// Units of bytes, as in command-line tools: K, M and G are binary, KB, MB and GB decimal.
pub const BYTES: [Unit; 15] = [
    ("b", 1.0),
    ("byte", 1.0),
    ("bytes", 1.0),
    ("k", 1_024.0),
    ("kib", 1_024.0),
    ("kb", 1e3),
    ("m", 1_048_576.0),
    ("mib", 1_048_576.0),
    ("mb", 1e6),
    ("g", 1_073_741_824.0),
    ("gib", 1_073_741_824.0),
    ("gb", 1e9),
    ("t", 1_099_511_627_776.0),
    ("tib", 1_099_511_627_776.0),
    ("tb", 1e12),
];

/// Parses a whole amount of the unit whose factor is `own`.
pub fn with_unit(text: &str, units: &[Unit], own: f64) -> Option<i64> {
    // Long numbers are often grouped with underscores, as in TOML.
    let text = text.trim().to_ascii_lowercase().replace('_', "");
    let end = text.find(|character: char| !character.is_ascii_digit() && character != '.').unwrap_or(text.len());
    let (number, unit) = (&text[..end], text[end..].trim());
    if unit.is_empty() {
        return number.parse().ok();
    }
    let (_, factor) = units.iter().find(|(name, _)| *name == unit)?;
    let amount = number.parse::<f64>().ok()? * factor / own;
    // Half a byte or a thousandth of a millisecond is a mistake in the unit.
    let is_whole = (amount - amount.round()).abs() < 1e-6;
    (is_whole && amount < i64::MAX as f64).then_some(amount.round() as i64)
}
