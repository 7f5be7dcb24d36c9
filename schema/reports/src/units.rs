//! Human-readable sizes and durations.

/// Maximum duration: one year, the limit for every duration that the command line accepts.
pub const DURATION_MS_MAX: u64 = 365 * 86_400_000;

/// Formats a size with a binary unit: 512 B, 3.4 MiB.
pub fn bytes(count: u64) -> String {
    bytesize::ByteSize(count).to_string()
}

/// A duration in its two largest units: 250ms, 7s, 1h 10m.
pub fn duration(ms: u64) -> String {
    const UNITS: [(u64, &str); 5] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];
    let mut rest = ms;
    let parts = UNITS.iter().skip_while(|(size, _)| ms < *size).take(2).filter_map(|(size, unit)| {
        let count = rest / size;
        rest %= size;
        (count > 0).then(|| format!("{count}{unit}"))
    });
    if ms == 0 { "0s".to_owned() } else { parts.collect::<Vec<_>>().join(" ") }
}

#[cfg(test)]
mod tests {

    #[test]
    fn a_duration_has_at_most_two_adjacent_units() {
        let shown = [0, 999, 1_000, 1_500, 60_500, 4_200_000, 3_600_001, 90_061_001].map(super::duration);
        assert_eq!(shown, ["0s", "999ms", "1s", "1s 500ms", "1m", "1h 10m", "1h", "1d 1h"]);
    }
}
