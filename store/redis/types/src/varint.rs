//! Unsigned LEB128 integers.

/// Appends an integer, in 1 to 10 bytes.
pub(crate) fn put(out: &mut impl Extend<u8>, mut number: u64) {
    while number >= 0x80 {
        out.extend([number as u8 | 0x80]);
        number >>= 7;
    }
    out.extend([number as u8]);
}

/// Encodes integers, followed by `rest`.
pub(crate) fn join(numbers: &[u64], rest: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(numbers.len() * 10 + rest.len());
    for number in numbers {
        put(&mut out, *number);
    }
    out.extend_from_slice(rest);
    out
}

/// Removes an integer from the front of `input`. Returns `None` if it is malformed.
pub(crate) fn take(input: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    while let [byte, rest @ ..] = *input
        && shift < 64
    {
        *input = rest;
        number |= ((*byte & 0x7f) as u64) << shift;
        if *byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
    None
}

/// Removes `N` integers from the front of `input`.
pub(crate) fn take_array<const N: usize>(input: &mut &[u8]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = take(input)?;
    }
    Some(numbers)
}

/// Removes `len` bytes from the front of `input`.
pub(crate) fn take_bytes<'a>(input: &mut &'a [u8], len: u64) -> Option<&'a [u8]> {
    let (bytes, rest) = input.split_at_checked(usize::try_from(len).ok()?)?;
    *input = rest;
    Some(bytes)
}
