//! Parses the point in time given to `backup restore --at`. Partial dates and ages such as "10m ago" are relative to
//! the cluster's clock, so they are resolved after connecting.

use std::time::UNIX_EPOCH;

use admin::{client::wall_ms, format};
use dynamo::hlc;

use crate::arguments;

/// Validates only the syntax.
pub(super) fn argument(text: &str) -> Result<String, String> {
    parse(text, wall_ms()).map(|_| text.to_owned())
}

/// Returns milliseconds since 1970. A future time is probably local time without an offset, and would select a backup
/// taken after the mistake that the user wants to undo. It is refused, unless it is complete: a script may
/// pass the current time of a clock that is ahead.
pub(super) fn resolve(text: &str, now_ms: u64) -> Result<u64, String> {
    let (at_ms, now) = (parse(text, now_ms)?, clock(now_ms));
    if at_ms <= now_ms {
        return Ok(at_ms);
    }
    let problem = format!("--at: {} UTC is in the future (it is {now} UTC)", clock(at_ms));
    if exact(text).is_none() || expanded(text).is_some() {
        return Err(format!("{problem}; add the date and offset"));
    }
    eprintln!("quorate: warning: {problem}, so it selects the latest backup; check the offset");
    Ok(at_ms)
}

fn parse(text: &str, now_ms: u64) -> Result<u64, String> {
    if let Some(duration) = text.trim().strip_suffix("ago") {
        return Ok(now_ms.saturating_sub(arguments::duration_with_unit(duration.trim())?.as_millis() as u64));
    }
    let text = expanded(text).unwrap_or_else(|| text.to_owned());
    let at_ms = exact(&text).or_else(|| exact(&completed(&text, now_ms)));
    at_ms.ok_or_else(|| "expected a time such as 14:02, 2030-01-31T14:02:30+01:00 or \"10m ago\"".to_owned())
}

fn exact(text: &str) -> Option<u64> {
    Some(format::parse_time(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
}

/// Converts `20300131140230`, or the backup ID `20300131T140230Z`, to RFC 3339. Read as milliseconds, the digits would
/// be centuries from now.
fn expanded(text: &str) -> Option<String> {
    let digits = text.trim().to_uppercase().trim_end_matches('Z').replacen('T', "", 1);
    if digits.len() != "20300131140230".len() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let [month, day, hour, minute, second] = [4, 6, 8, 10, 12].map(|at| &digits[at..at + 2]);
    Some(format!("{}-{month}-{day}T{hour}:{minute}:{second}Z", &digits[..4]))
}

/// A time in RFC 3339, with today's date, zero seconds and UTC for the parts that it omits.
fn completed(text: &str, now_ms: u64) -> String {
    let (now, text) = (clock(now_ms), text.trim().to_uppercase().replace("UTC", "Z").replace("GMT", "Z"));
    let dated = text.split_once(['T', ' ']).filter(|(date, _)| !date.contains(':'));
    let time = dated.map_or(text.as_str(), |(_, time)| time);
    let (time, offset) = time.find(['Z', '+', '-']).map_or((time, "Z"), |at| time.split_at(at));
    let offset = match offset.split_at_checked("+01".len()) {
        Some((hours, "")) => format!("{hours}:00"),
        Some((hours, minutes)) if !minutes.starts_with(':') => format!("{hours}:{minutes}"),
        Some(_) | None => offset.to_owned(),
    };
    // Today is the date at that offset, which may not be the date in UTC.
    let shifted_ms = exact(&format!("{}{offset}", now.replace(' ', "T"))).unwrap_or(now_ms);
    let today = clock((2 * now_ms).saturating_sub(shifted_ms));
    let date = dated.map_or(&today[.."2030-01-31".len()], |(date, _)| date);
    let time = [time.trim(), if time.matches(':').count() == 1 { ":00" } else { "" }].concat();
    format!("{date}T{time:0>8}{offset}")
}

fn clock(wall_ms: u64) -> String {
    format::clock(hlc::clock_of(wall_ms))
}

#[cfg(test)]
mod tests {
    use super::resolve;

    #[test]
    fn a_time_may_omit_its_date_seconds_and_offset_unless_it_is_in_the_future() {
        let at_ms = super::exact("2030-01-31T14:02:00Z").unwrap();
        let parse = |text| resolve(text, at_ms + 600_000).ok();
        for text in
            ["14:02", "14:02 UTC", "15:02+01:00", "2030-01-31 14:02:00.000", "2030-01-31T09:02-05:00", "10m ago"]
        {
            assert_eq!(parse(text), Some(at_ms), "{text}");
        }
        for text in ["1:02+11:00", "01:02 +1100", "2030-01-31 15:02:00+01", "14:02 GMT"] {
            assert_eq!(parse(text), Some(at_ms), "{text}");
        }
        assert_eq!(resolve("06:02-08:00", at_ms + 12 * 3_600_000), Ok(at_ms));
        assert_eq!(["15:02", "2030-01-31", "1402", ""].map(parse), [None; 4]);
    }

    #[test]
    fn fourteen_digits_are_a_date_and_only_exact_times_may_be_in_the_future() {
        let at_ms = super::exact("2026-07-10T14:02:00Z").unwrap();
        assert_eq!(["20260710140200", "20260710T140200Z"].map(|text| resolve(text, at_ms).ok()), [Some(at_ms); 2]);
        assert_eq!(["20260710140201", "20261310140200"].map(|text| resolve(text, at_ms).ok()), [None; 2]);
        assert_eq!(resolve("2026-07-10T14:02:00Z", at_ms - 1), Ok(at_ms));
    }
}
