//! Expiry times of records.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tinykv_command::value::PlacementTime;

/// A UTC time with millisecond precision, formatted as `2026-12-18T17:00:00.000Z`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UtcTime {
    /// Milliseconds since the Unix epoch.
    pub(crate) ms: u64,
}

/// The last millisecond with a four-digit year.
const MS_MAX: u64 = 253_402_300_799_999;

impl UtcTime {
    /// Creates a moment, clamped to the end of the year 9999.
    pub(crate) fn new(ms: u64) -> UtcTime {
        UtcTime { ms: ms.min(MS_MAX) }
    }

    /// Returns the current time from the local system clock.
    #[expect(
        clippy::disallowed_methods,
        reason = "a file holds moments, stores are told how long a record lives"
    )]
    pub(crate) fn now() -> UtcTime {
        UtcTime::from(SystemTime::now())
    }

    /// Returns this moment plus `time`.
    pub(crate) fn plus(self, time: Duration) -> UtcTime {
        let ms = u64::try_from(time.as_millis()).unwrap_or(MS_MAX);
        UtcTime::new(self.ms.saturating_add(ms))
    }

    /// Returns the time from `now` until this moment, or `None` if it is not in the future.
    pub(crate) fn since(self, now: UtcTime) -> Option<Duration> {
        let left = self.ms.checked_sub(now.ms).filter(|left| *left > 0)?;
        Some(Duration::from_millis(left))
    }

    pub(super) fn parse(text: &str) -> Result<UtcTime, String> {
        let time = humantime::parse_rfc3339(text.trim()).map_err(|_| {
            format!("`{text}` is not a valid time; give it in UTC, like 2026-12-18T17:00:00Z")
        })?;
        Ok(UtcTime::from(time))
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
