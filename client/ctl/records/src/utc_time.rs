//! Expiry times of records.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tinykv_command::value::PlacementTime;

/// A UTC time with millisecond precision, formatted as `2026-12-18T17:00:00.000Z`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UtcTime {
    /// Milliseconds since the Unix epoch.
    pub ms: u64,
}

/// The last millisecond with a four-digit year.
const MS_MAX: u64 = 253_402_300_799_999;

impl UtcTime {
    /// Creates a moment, clamped to the end of the year 9999.
    pub fn new(ms: u64) -> UtcTime {
        UtcTime { ms: ms.min(MS_MAX) }
    }

    /// Returns the current time from the local system clock.
    #[expect(
        clippy::disallowed_methods,
        reason = "a file holds moments, stores are told how long a record lives"
    )]
    pub fn now() -> UtcTime {
        UtcTime::from(SystemTime::now())
    }

    /// Returns this moment plus `time`.
    pub fn plus(self, time: Duration) -> UtcTime {
        let ms = u64::try_from(time.as_millis()).unwrap_or(MS_MAX);
        UtcTime::new(self.ms.saturating_add(ms))
    }

    /// Returns the time from `now` until this moment, or `None` if it is not in the future.
    pub fn since(self, now: UtcTime) -> Option<Duration> {
        let left = self.ms.checked_sub(now.ms).filter(|left| *left > 0)?;
        Some(Duration::from_millis(left))
    }

    /// Parses a time of RFC 3339. A time without `Z` or an offset is ambiguous, and is refused.
    pub fn parse(text: &str) -> Result<UtcTime, String> {
        let time = split_offset(text.trim()).and_then(|(local, offset_ms)| {
            let local = format!("{}Z", local.replace([' ', 't'], "T"));
            let local = UtcTime::from(humantime::parse_rfc3339(&local).ok()?);
            Some(UtcTime::new(local.ms.saturating_add_signed(-offset_ms)))
        });
        time.ok_or_else(|| {
            format!(
                "`{text}` is not a valid time; give it in UTC, like 2026-12-18T17:00:00Z, or with \
                 an offset, like 2026-12-18T19:00:00+02:00"
            )
        })
    }
}

impl From<SystemTime> for UtcTime {
    fn from(time: SystemTime) -> UtcTime {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        UtcTime::new(u64::try_from(since.as_millis()).unwrap_or(MS_MAX))
    }
}

impl From<PlacementTime> for UtcTime {
    fn from(time: PlacementTime) -> UtcTime {
        UtcTime::new(time.0)
    }
}

impl From<UtcTime> for PlacementTime {
    fn from(moment: UtcTime) -> PlacementTime {
        PlacementTime(moment.ms)
    }
}

impl fmt::Display for UtcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = UNIX_EPOCH + Duration::from_millis(self.ms);
        write!(f, "{}", humantime::format_rfc3339_millis(time))
    }
}

/// Splits off a final `Z`, `±HH:MM`, `±HHMM` or `±HH`, and returns it in milliseconds east of UTC.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    let (local, zone) = text.split_at(text.rfind(['Z', 'z', '+', '-'])?);
    let (hours, minutes) = match *zone.as_bytes() {
        _ if local.contains(['Z', '+']) => return None,
        [b'Z' | b'z'] => return Some((local, 0)),
        [b'+' | b'-', a, b] => ([a, b], *b"00"),
        [b'+' | b'-', a, b, c, d] | [b'+' | b'-', a, b, b':', c, d] => ([a, b], [c, d]),
        _ => return None,
    };
    let below = |digits: [u8; 2], limit| {
        let [tens, ones] = digits.map(|it| char::from(it).to_digit(10));
        Some(i64::from(tens? * 10 + ones?)).filter(|it| *it < limit)
    };
    let ms = (below(hours, 24)? * 60 + below(minutes, 60)?) * 60_000;
    Some((local, if zone.starts_with('-') { -ms } else { ms }))
}

#[cfg(test)]
mod tests {
    use super::UtcTime;

    #[test]
    fn an_offset_is_applied() {
        for text in [
            "2100-01-01T00:30:00.25Z",
            "2100-01-01t00:30:00.25z",
            "2100-01-01T00:30:00.25-00:00",
            "2100-01-01T02:30:00.250000+02:00",
            "2100-01-01 02:30:00.25+02",
            "2099-12-31T21:00:00.25-0330",
        ] {
            let time = UtcTime::parse(text).expect(text);
            assert_eq!(time.to_string(), "2100-01-01T00:30:00.250Z", "{text}");
        }
    }

    #[test]
    fn a_time_needs_exactly_one_valid_zone() {
        for zone in [
            "",
            "+",
            "+2",
            "+24:00",
            "+02:60",
            "+ä",
            "Z02",
            "Z+02",
            ".1+00:00Z",
        ] {
            let text = format!("2100-01-01T12:00:00{zone}");
            assert!(UtcTime::parse(&text).is_err(), "{text}");
        }
        assert!(UtcTime::parse("2100-01-01").is_err());
    }
}
