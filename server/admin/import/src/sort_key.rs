//! Encodes decimal numbers as sort keys, whose byte order matches their numeric order. An unsigned 64-bit integer is
//! just padded with zeros, so that applications can easily write the same keys.

/// Number of digits in the largest 64-bit integer.
pub(crate) const DIGITS: usize = 20;

/// Maximum number of integer digits. DynamoDB's numbers are below 1E+126.
const LARGE_DIGITS: usize = 126;

/// Returns the sort key of a number, which may have a sign, a fraction and an exponent.
pub(crate) fn of_number(number: &str) -> Result<String, String> {
    let invalid = || format!("the sort key {number} is not a number below 1E+{LARGE_DIGITS}");
    let unsigned = number.strip_prefix(['-', '+']).unwrap_or(number);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let exponent = isize::from(exponent.parse::<i16>().map_err(|_| invalid())?);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let zeros = "0".repeat(exponent.unsigned_abs());
    let digits = format!("{zeros}{whole}{fraction}{zeros}");
    if whole.len() + fraction.len() == 0 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return Err(invalid());
    }
    let (whole, fraction) = digits.split_at((zeros.len() + whole.len()).saturating_add_signed(exponent));
    let (whole, fraction) = (whole.trim_start_matches('0'), fraction.trim_end_matches('0'));
    let point = if fraction.is_empty() { "" } else { "." };
    let magnitude = match whole.len() {
        length if length <= DIGITS => format!("{whole:0>DIGITS$}{point}{fraction}"),
        length if length <= LARGE_DIGITS => format!("~{whole:0>LARGE_DIGITS$}{point}{fraction}"),
        _ => return Err(invalid()),
    };
    if !number.starts_with('-') || whole.len() + fraction.len() == 0 {
        return Ok(magnitude);
    }
    let complement = |byte| match byte {
        b'.' => '.',
        b'~' => '-',
        digit => char::from(b'9' - digit + b'0'),
    };
    // The last character puts -1 after -1.5.
    Ok(format!("-{}~", magnitude.bytes().map(complement).collect::<String>()))
}

#[cfg(test)]
mod tests {
    use super::of_number;

    #[test]
    fn sort_keys_are_in_numeric_order() {
        let numbers = "-9.9E+125 -1e20 -99999999999999999999 -10 -9 -1.55 -1.5 -1 -1E-130 0 1E-130 .5 1 1.05 1.5 9 10 \
                       99999999999999999999.5 1e20 100000000000000000001 9.9E+125";
        let keys: Vec<String> = numbers.split(' ').map(|number| of_number(number).unwrap()).collect();
        assert!(keys.is_sorted_by(|one, other| one < other), "{keys:#?}");
    }

    #[test]
    fn a_number_has_one_sort_key() {
        for number in ["42", "+042.0", "4.2E1", "4200e-2"] {
            assert_eq!(of_number(number).unwrap(), format!("{:020}", 42));
        }
        assert_eq!(of_number("-0.0"), of_number("0"));
        for other in ["", "-", "é", "1e", "1.2.3", "1E+126"] {
            assert!(of_number(other).is_err(), "{other}");
        }
    }
}
