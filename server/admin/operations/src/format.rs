//! Formats numbers, durations and timestamps for reports and messages, and parses durations and times.

use std::{
    ops::Range,
    time::{Duration, SystemTime},
};

use time::{
    OffsetDateTime,
    format_description::well_known::{Rfc2822, Rfc3339},
};

pub use reports::units::bytes;
pub use wire::parse_seconds;

/// A number with its thousands separated: 1,234,567.
pub fn grouped(number: impl Into<u64>) -> String {
    let digits = number.into().to_string();
    let mut text = String::new();
    for (at, digit) in digits.char_indices() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A duration in its two largest units: 45s, 12m 3s, 4d 2h.
pub fn duration(seconds: u64) -> String {
    reports::units::duration(seconds.saturating_mul(1_000))
}

/// The wall time of a hybrid logical clock in UTC: 2007-10-14 09:30:00.123.
pub fn clock(clock: u64) -> String {
    let since_epoch = time::Duration::milliseconds((clock >> 16).cast_signed());
    let time = OffsetDateTime::UNIX_EPOCH.saturating_add(since_epoch);
    let (hour, minute, second, millisecond) = time.to_hms_milli();
    format!("{} {hour:02}:{minute:02}:{second:02}.{millisecond:03}", time.date())
}

/// Parses a duration: numbers with their units, such as 500ms, 7d and 1h30m. A number alone is in seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let seconds = parse_seconds(text)?;
    // A year is more than any command needs; beyond it, arithmetic on instants might overflow.
    if seconds <= 0.0 || seconds > 365.0 * 86_400.0 {
        return Err("the duration must be between 1 millisecond and 1 year".to_owned());
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// Parses a TTL: a duration of any length, as in the clients.
pub fn parse_ttl(text: &str) -> Result<Duration, String> {
    /// 10,000 years. A longer TTL means the same: the value never expires.
    const SECONDS_MAX: f64 = 10_000.0 * 365.0 * 86_400.0;
    let seconds = parse_seconds(text)?;
    if seconds <= 0.0 {
        return Err("the TTL must be at least 1 millisecond".to_owned());
    }
    Ok(Duration::from_secs_f64(seconds.min(SECONDS_MAX)))
}

/// Parses a point in time: RFC 3339, an HTTP date, or seconds or milliseconds since 1970.
pub fn parse_time(text: &str) -> Result<SystemTime, String> {
    const FORM: &str = "expected a time with its offset, such as 2030-01-31T12:00:00Z, or seconds since 1970";
    /// The plausible Unix times, from 2001 to 5138. A smaller number is probably a TTL, and would expire the value at
    /// once.
    const SECONDS: Range<f64> = 1e9..1e11;
    let text = text.trim();
    if let Ok(number) = text.parse::<f64>() {
        let seconds = [number, number / 1e3].into_iter().find(|seconds| SECONDS.contains(seconds)).ok_or(FORM)?;
        return Ok(SystemTime::UNIX_EPOCH + Duration::from_millis((seconds * 1e3).round() as u64));
    }
    let time = OffsetDateTime::parse(text, &Rfc3339).or_else(|_| OffsetDateTime::parse(text, &Rfc2822));
    time.map(SystemTime::from).map_err(|_| FORM.to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{bytes, clock, duration, grouped, parse_duration};

    #[test]
    fn numbers_are_grouped_by_thousands() {
        assert_eq!([0_u64, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
    }

    #[test]
    fn bytes_have_a_fitting_unit() {
        assert_eq!([0, 1023, 1024, 3_565_158].map(bytes), ["0 B", "1023 B", "1.0 KiB", "3.4 MiB"]);
    }

    #[test]
    fn durations_show_two_units() {
        assert_eq!([0, 45, 723, 3_600, 352_800].map(duration), ["0s", "45s", "12m 3s", "1h", "4d 2h"]);
    }

    #[test]
    fn clocks_are_shown_as_dates() {
        // date -u -d @1192354200
        assert_eq!(clock(1_192_354_200_123 << 16 | 7), "2007-10-14 09:30:00.123");
        assert_eq!(clock(951_782_400_000 << 16), "2000-02-29 00:00:00.000");
        assert_eq!(clock(0), "1970-01-01 00:00:00.000");
        assert_eq!(clock(u64::MAX), "9999-12-31 23:59:59.999");
    }

    #[test]
    fn times_have_units() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        for (long, seconds) in [
            ("7d", 604_800),
            ("1h30m", 5_400),
            ("2 Days", 172_800),
            ("1 h 5 min", 3_900),
            ("90 seconds", 90),
            ("1W", 604_800),
        ] {
            assert_eq!(parse_duration(long), Ok(Duration::from_secs(seconds)), "{long}");
        }
        for wrong in ["", "s", "0s", "1y", "-1s", "1e9h", "99999999h", "1.2.3s", "1h30", "1,5h", "."] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_time_is_the_same_in_every_notation() {
        let expected = Ok(std::time::UNIX_EPOCH + Duration::from_secs(1_896_091_200));
        for text in [
            "2030-01-31T12:00:00Z",
            "2030-01-31 14:00:00+02:00",
            "Thu, 31 Jan 2030 12:00:00 GMT",
            "1896091200",
            "1896091200000",
        ] {
            assert_eq!(super::parse_time(text), expected, "{text}");
        }
        for text in ["3600", "30m", "2030-01-31T12:00:00", "1e14", "NaN", ""] {
            assert!(super::parse_time(text).is_err(), "{text}");
        }
    }
}
