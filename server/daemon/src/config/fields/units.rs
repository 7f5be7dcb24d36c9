//! Parses sizes and durations: integers in the setting's unit, or strings with a suffix, such as "20GB" and "5s".

use schema::units::{size, with_unit};
use toml::Value;
use wire::TIMES;

const MILLISECONDS_PER_HOUR: f64 = 3_600e3;

/// A number of bytes.
pub(super) fn bytes<T: TryFrom<i64>>(value: &Value) -> Result<T, String> {
    amount(value, size, "expected a whole number of bytes, or a size with a unit such as \"20GB\" or \"512MiB\"")
}

/// A number of milliseconds.
pub(super) fn milliseconds<T: TryFrom<i64>>(value: &Value) -> Result<T, String> {
    amount(
        value,
        |text| with_unit(text, &TIMES, 1.0),
        "expected a whole number of milliseconds, or a duration with a unit such as \"500ms\" or \"5s\"",
    )
}

/// A number of hours.
pub(super) fn hours<T: TryFrom<i64>>(value: &Value) -> Result<T, String> {
    amount(
        value,
        |text| with_unit(text, &TIMES, MILLISECONDS_PER_HOUR),
        "expected a whole number of hours, or a duration with a unit such as \"12h\" or \"7d\"",
    )
}

/// Parses an integer, or a string with a suffix.
fn amount<T: TryFrom<i64>>(value: &Value, parse: fn(&str) -> Option<i64>, wrong: &str) -> Result<T, String> {
    let number = match value {
        Value::Integer(number) => Some(*number),
        Value::String(text) => parse(text),
        _ => None,
    };
    let number = number.ok_or(wrong)?;
    T::try_from(number).map_err(|_| format!("{number} is out of range"))
}

#[cfg(test)]
mod tests {
    use toml::Value;

    use super::{bytes, hours, milliseconds};

    fn text(text: &str) -> Value {
        Value::String(text.to_owned())
    }

    #[test]
    fn sizes_and_times_may_have_a_unit() {
        for (written, size) in [
            ("20GB", 20_000_000_000),
            ("512 MiB", 536_870_912),
            ("1.5g", 1_610_612_736),
            ("64k", 65_536),
            ("2Gi", 2_147_483_648),
            ("2.3 GiB", 2_469_606_195),
            ("7", 7),
            ("20_000_000_000", 20_000_000_000),
        ] {
            assert_eq!(bytes::<u64>(&text(written)), Ok(size), "{written}");
        }
        for (written, time) in
            [("5s", 5_000), ("1.5 s", 1_500), ("250MS", 250), ("2m", 120_000), ("40", 40), ("5 Seconds", 5_000)]
        {
            assert_eq!(milliseconds::<u32>(&text(written)), Ok(time), "{written}");
        }
        assert_eq!((hours::<u32>(&text("7d")), hours::<u32>(&Value::Integer(9))), (Ok(168), Ok(9)));
    }

    #[test]
    fn what_is_no_whole_amount_is_refused_with_an_example() {
        for written in ["", "GB", "20 GiG", "-5MB", "1,5GB", "0.3b", "1e3"] {
            assert!(bytes::<u64>(&text(written)).unwrap_err().contains("20GB"), "{written}");
        }
        assert!(hours::<u32>(&text("5m")).is_err());
        assert!(bytes::<u64>(&Value::Float(0.5)).is_err());
        assert!(milliseconds::<u32>(&text("99999d")).unwrap_err().contains("out of range"));
    }
}
