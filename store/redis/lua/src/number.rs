//! Converts numbers as the C code in Redis does.

use std::ffi::CString;

/// The significant digits of a number that Lua converts to a string.
pub(crate) const LUA_DIGITS: u32 = 14;

/// 2 to the power of 63.
const TWO_POW_63: f64 = -(i64::MIN as f64);

/// Truncates a number. As on x86-64, one that does not fit becomes `i64::MIN`.
pub(crate) fn to_signed(number: f64) -> i64 {
    if number < TWO_POW_63 {
        number as i64
    } else {
        i64::MIN
    }
}

/// Truncates a number. A negative one wraps around.
pub(crate) fn to_unsigned(number: f64) -> u64 {
    if number >= TWO_POW_63 {
        to_signed(number - TWO_POW_63) as u64 ^ 1 << 63
    } else {
        to_signed(number) as u64
    }
}

/// Formats a number like `%g`, with 1 to 17 significant digits.
pub(crate) fn format_general(number: f64, digits: u32) -> Vec<u8> {
    let integer = number as i64;
    if (integer as f64).to_bits() == number.to_bits() && integer.unsigned_abs() < 10_u64.pow(digits)
    {
        return integer.to_string().into_bytes();
    }
    printf(format!(".{digits}").as_bytes(), b'g', number)
}

/// Formats a number. `options` holds the flags, and a width and a precision of up to two digits.
pub(crate) fn printf(options: &[u8], conversion: u8, number: f64) -> Vec<u8> {
    assert!(
        options.iter().all(|byte| b"-+ #.0123456789".contains(byte)),
        "options {options:?}"
    );
    let size: &[u8] = if b"diouxX".contains(&conversion) {
        b"ll"
    } else {
        b""
    };
    let format = [b"%", options, size, &[conversion, 0]].concat();
    let mut buffer = [0_u8; 512];
    let (out, capacity, format) = (
        buffer.as_mut_ptr().cast(),
        buffer.len(),
        format.as_ptr().cast(),
    );
    // SAFETY: The format is terminated and has one conversion, which matches the argument's type.
    let length = unsafe {
        match conversion {
            b'c' => libc::snprintf(out, capacity, format, to_signed(number) as i32),
            b'd' | b'i' => libc::snprintf(out, capacity, format, to_signed(number)),
            b'o' | b'u' | b'x' | b'X' => libc::snprintf(out, capacity, format, to_unsigned(number)),
            b'e' | b'E' | b'f' | b'g' | b'G' => libc::snprintf(out, capacity, format, number),
            _ => unreachable!("conversion {conversion}"),
        }
    };
    buffer[..(length.max(0) as usize).min(capacity - 1)].to_vec()
}

/// Parses the number at the start of `text` like `strtod`. Returns it with its length.
pub(crate) fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let text = CString::new(text).ok()?;
    let mut end = std::ptr::null_mut();
    // SAFETY: `text` is terminated, and `end` is valid for writing.
    let number = unsafe { libc::strtod(text.as_ptr(), &raw mut end) };
    let length = end.addr() - text.as_ptr().addr();
    (length > 0).then_some((number, length))
}
