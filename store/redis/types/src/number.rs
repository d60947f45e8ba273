//! Parses and prints numbers by Redis's rules.

/// Parses a decimal integer without spaces, a plus sign or leading zeros. Returns `None` for
/// anything else.
pub fn parse(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = match digits {
        [b'0'] => text.len() == 1,
        [b'1'..=b'9', ..] => digits.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if !canonical {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses a floating-point number as Redis parses a score. Returns `None` for NaN, and for a number
/// whose magnitude is too large or too small to be represented.
pub fn parse_float(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let mut mantissa = text
        .iter()
        .take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_out_of_range =
        (number == 0.0 || number.is_infinite()) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!number.is_nan() && !is_out_of_range).then_some(number)
}

/// Parses a floating-point number as Redis parses the end of a range. Leading spaces and any magnitude
/// are allowed, and an empty text is zero.
pub(crate) fn parse_lenient_float(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next()?;
    if text.is_empty() {
        return Some(0.0);
    }
    let number: f64 = std::str::from_utf8(text.trim_ascii_start())
        .ok()?
        .parse()
        .ok()?;
    (!number.is_nan()).then_some(number)
}

/// Prints a floating-point number as Redis 7.0 does, in C's format `%.17g`.
pub fn print_float(number: f64) -> String {
    if number != 0.0 && number.abs() < 1e17 && number == (number as i64) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.16e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.to_ascii_lowercase();
    };
    let trim = |digits: &str| {
        digits
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned()
    };
    match exponent.parse::<i32>().expect("an exponent is an integer") {
        exponent @ -4..16 => trim(&format!("{number:.*}", (16 - exponent) as usize)),
        exponent => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn only_canonical_integers_are_parsed() {
        let numbers: [(&[u8], i64); 6] = [
            (b"0", 0),
            (b"7", 7),
            (b"-1", -1),
            (b"100", 100),
            (b"9223372036854775807", i64::MAX),
            (b"-9223372036854775808", i64::MIN),
        ];
        for (text, number) in numbers {
            assert_eq!(parse(text), Some(number));
        }
        let others: [&[u8]; 12] = [
            b"",
            b"-",
            b"-0",
            b"+1",
            b"01",
            b" 1",
            b"1 ",
            b"1.0",
            b"1e3",
            b"0x1",
            b"--1",
            b"9223372036854775808",
        ];
        for text in others {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }
}
