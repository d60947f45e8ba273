//! Converts between the Unix times in Redis commands and placement time.
//!
//! The two agree unless a wall clock has jumped, for example after a virtual machine was paused.
//! Placement time never jumps: it runs 5% faster or slower until it agrees again. Until then, a
//! Unix time in a command refers to the connected store's wall clock, and is converted to the placement time
//! expected at that moment.

use tinykv_command::value::PlacementTime;

/// During a correction, placement time runs faster or slower by `1 / SLEW_DIVISOR`.
const SLEW_DIVISOR: i64 = 20;

/// Clock differences up to this size are ignored, so that `EXPIRETIME` returns exactly the time
/// given to `EXPIREAT`.
const DIFFERENCE_MS_MIN: u64 = 2_000;

/// Simultaneous readings of placement time and the wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// Placement time, or 0 while it is unknown.
    pub placement: PlacementTime,
    /// The wall clock in milliseconds since 1970.
    pub wall_ms: u64,
}

impl Times {
    /// Returns both times if they differ noticeably, and equal times otherwise.
    pub fn new(placement: PlacementTime, wall_ms: u64) -> Times {
        if placement.0 > 0 && placement.0.abs_diff(wall_ms) > DIFFERENCE_MS_MIN {
            Times { placement, wall_ms }
        } else {
            Times::default()
        }
    }

    /// Returns the placement time at which the wall clock will show `unix_ms`.
    pub fn to_placement(self, unix_ms: u64) -> PlacementTime {
        let left = difference(unix_ms, self.wall_ms);
        let left = left.saturating_add(self.correction(left / SLEW_DIVISOR));
        PlacementTime(self.placement.0.saturating_add_signed(left))
    }

    /// The inverse of [`Times::to_placement`].
    pub fn to_unix_ms(self, time: PlacementTime) -> u64 {
        let left = difference(time.0, self.placement.0);
        let pace = SLEW_DIVISOR + difference(self.wall_ms, self.placement.0).signum();
        self.wall_ms
            .saturating_add_signed(left.saturating_sub(self.correction(left / pace)))
    }

    /// Returns the correction that placement time will receive, limited to `most` milliseconds in
    /// either direction.
    fn correction(self, most: i64) -> i64 {
        let most = most.max(0);
        difference(self.wall_ms, self.placement.0).clamp(-most, most)
    }
}

fn difference(one: u64, other: u64) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(one) - signed(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    fn times(wall_ms: u64) -> Times {
        let placement = PlacementTime(NOW);
        Times::new(placement, wall_ms)
    }

    #[test]
    fn times_convert_unchanged_if_the_clocks_agree() {
        for unix_ms in [0, NOW + 7, i64::MAX.unsigned_abs()] {
            assert_eq!(
                times(NOW + 900).to_placement(unix_ms),
                PlacementTime(unix_ms)
            );
            assert_eq!(times(NOW + 900).to_unix_ms(PlacementTime(unix_ms)), unix_ms);
        }
    }

    #[test]
    fn a_unix_time_follows_the_wall_clock() {
        let wall_ms = NOW + 8 * HOUR;
        assert_eq!(times(wall_ms).to_placement(wall_ms + 2_000).0, NOW + 2_100);
        assert_eq!(times(wall_ms).to_placement(wall_ms - 5).0, NOW - 5);
        // By then both agree again.
        assert_eq!(
            times(wall_ms).to_placement(NOW + 500 * HOUR).0,
            NOW + 500 * HOUR
        );
        for wall_ms in [wall_ms, NOW - 8 * HOUR] {
            for left in [1, 999, HOUR, 159 * HOUR, 161 * HOUR] {
                let time = times(wall_ms).to_placement(wall_ms + left);
                assert!(times(wall_ms).to_unix_ms(time).abs_diff(wall_ms + left) <= 1);
            }
        }
    }
}
