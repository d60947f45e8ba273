//! The `grpc-timeout` header, in which a client states how long it waits for a response.

use std::time::Duration;

use axum::http::HeaderMap;

/// Returns a request's timeout, or `None` if the header is missing or malformed.
pub fn from_headers(headers: &HeaderMap) -> Option<Duration> {
    parse(headers.get("grpc-timeout")?.to_str().ok()?)
}

/// Parses a gRPC timeout: up to eight digits and a unit, as in the gRPC specification.
fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit())
    {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_timeouts_are_ignored() {
        for odd in ["", "S", "1", "123456789S", "-1S", "1 S", "1s", "é"] {
            assert_eq!(parse(odd), None, "{odd}");
        }
    }
}
