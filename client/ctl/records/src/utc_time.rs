//! Expiry times of records.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Datelike};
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
        // `%#z` also takes `±HHMM` and `±HH`, which databases write.
        let normalized = text.trim().replace([' ', 't'], "T");
        let time = DateTime::parse_from_str(&normalized, "%Y-%m-%dT%H:%M:%S%.f%#z").ok();
        // A short year would be a time long past, and its record would be skipped as expired.
        let time = time.filter(|it| (1970..=9999).contains(&it.year()));
        let ms = time.map(|it| u64::try_from(it.timestamp_millis()).unwrap_or(0));
        ms.map(UtcTime::new).ok_or_else(|| {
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

    #[test]
    fn a_year_before_1970_or_with_two_digits_is_refused() {
        for text in ["1969-12-31T12:00:00Z", "30-01-01T12:00:00Z"] {
            assert!(UtcTime::parse(text).is_err(), "{text}");
        }
        let first = UtcTime::parse("1970-01-01T00:00:00+02:00");
        assert_eq!(first, Ok(UtcTime::new(0)));
    }
}
