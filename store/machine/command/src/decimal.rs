//! Fixed-point decimal arithmetic, so that every replica computes the same sum and 0.1 plus 0.2
//! equals 0.3.

/// Number of decimal places. Further digits are rounded.
const PLACES: u32 = 17;

/// An error parsing or adding decimal numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecimalError {
    /// The text is not a number.
    Malformed,
    /// The number has more than 21 digits before the point.
    TooLarge,
}

/// Adds two numbers given as text: digits with an optional sign, point and exponent.
pub fn add(left: &[u8], right: &[u8]) -> Result<String, DecimalError> {
    let sum = parse(left)?.checked_add(parse(right)?);
    Ok(print(sum.ok_or(DecimalError::TooLarge)?))
}

/// Parses a number into units of the last decimal place.
fn parse(text: &[u8]) -> Result<i128, DecimalError> {
    let (is_negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    let at = digits
        .iter()
        .position(|byte| byte.eq_ignore_ascii_case(&b'e'));
    let (digits, exponent) = match at {
        None => (digits, 0),
        Some(at) => (&digits[..at], parse_exponent(&digits[at + 1..])?),
    };
    let (mut value, mut shift) = (0_i128, i64::from(PLACES) + exponent);
    let (mut has_point, mut has_digit) = (false, false);
    for byte in digits {
        match byte {
            b'.' if !has_point => has_point = true,
            b'0'..=b'9' => {
                has_digit = true;
                let digit = i128::from(byte - b'0');
                match value.checked_mul(10).and_then(|it| it.checked_add(digit)) {
                    Some(longer) => {
                        value = longer;
                        shift -= i64::from(has_point);
                    }
                    // Drop the digit: either it is insignificant, or the number is too large
                    // anyway.
                    None => shift += i64::from(!has_point),
                }
            }
            _ => return Err(DecimalError::Malformed),
        }
    }
    if !has_digit {
        return Err(DecimalError::Malformed);
    }
    let value = scale_by_power_of_ten(value, shift).ok_or(DecimalError::TooLarge)?;
    Ok(if is_negative { -value } else { value })
}

fn parse_exponent(text: &[u8]) -> Result<i64, DecimalError> {
    let text = std::str::from_utf8(text).map_err(|_| DecimalError::Malformed)?;
    let exponent: i32 = text.parse().map_err(|_| DecimalError::Malformed)?;
    Ok(exponent.into())
}

/// Multiplies a positive number by a power of ten, rounding to the nearest integer.
fn scale_by_power_of_ten(value: i128, shift: i64) -> Option<i128> {
    let power = |exponent: i64| 10_i128.checked_pow(u32::try_from(exponent).ok()?);
    match (value, shift) {
        (0, _) => Some(0),
        (_, 0..) => value.checked_mul(power(shift)?),
        _ => Some(power(-shift).map_or(0, |unit| value / unit + (value % unit) / (unit / 2))),
    }
}

fn print(value: i128) -> String {
    let unit = 10_u128.pow(PLACES);
    let sign = if value < 0 { "-" } else { "" };
    let (whole, rest) = (value.unsigned_abs() / unit, value.unsigned_abs() % unit);
    let places = format!("{rest:0width$}", width = PLACES as usize);
    match places.trim_end_matches('0') {
        "" => format!("{sign}{whole}"),
        places => format!("{sign}{whole}.{places}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact_and_printed_in_shortest_form() {
        for (left, right, sum) in [
            ("0", "0.1", "0.1"),
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("3", "-3.5", "-0.5"),
            ("-1", "+1", "0"),
            (".5", "5.", "5.5"),
            ("1e-17", "0", "0.00000000000000001"),
            ("6e-18", "0", "0.00000000000000001"),
            ("4e-18", "0", "0"),
            ("1e-400", "1", "1"),
            ("0e400", "1", "1"),
            ("123456789012345678901", "0.5", "123456789012345678901.5"),
        ] {
            let found = add(left.as_bytes(), right.as_bytes());
            assert_eq!(found.as_deref(), Ok(sum), "{left} + {right}");
        }
    }

    #[test]
    fn malformed_and_oversized_numbers_are_refused() {
        for text in [
            "", "-", ".", "e5", "1e", "1 ", " 1", "1.2.3", "0x1", "abc", "nan",
        ] {
            assert_eq!(
                add(text.as_bytes(), b"1"),
                Err(DecimalError::Malformed),
                "{text}"
            );
        }
        for text in ["1e22", "1e400", "-9999999999999999999999"] {
            assert_eq!(add(text.as_bytes(), b"1"), Err(DecimalError::TooLarge));
        }
        let long = "9".repeat(500);
        assert_eq!(add(long.as_bytes(), b"1"), Err(DecimalError::TooLarge));
        let small = format!("0.{long}");
        assert_eq!(add(small.as_bytes(), b"1").as_deref(), Ok("2"));
    }
}
