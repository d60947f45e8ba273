//! Delays between attempts.

use std::time::Duration;

/// The first wait, before jitter.
pub const BACKOFF_FIRST: Duration = Duration::from_millis(8);

/// The longest wait, before jitter. Retries continue at this interval until the call's deadline. A
/// call therefore survives any election that ends before its deadline, and finds the new leader
/// within this time.
pub const BACKOFF_MAX: Duration = Duration::from_millis(160);

/// Exponential backoff from [`BACKOFF_FIRST`] to [`BACKOFF_MAX`]. Each wait is randomly shortened
/// by up to half, so that callers rejected together do not retry together.
#[derive(Clone, Debug)]
pub struct Backoff {
    random: Random,
    /// The next wait before jitter.
    next: Duration,
}

impl Backoff {
    /// Creates a backoff that starts at the first wait and takes its jitter from `random`.
    pub fn new(random: Random) -> Backoff {
        Backoff {
            random,
            next: BACKOFF_FIRST,
        }
    }

    /// Returns the next wait.
    pub fn next_wait(&mut self) -> Duration {
        let whole = self.next;
        self.next = (whole * 2).min(BACKOFF_MAX);
        let half = whole / 2;
        let span = half.as_nanos() as u64 + 1;
        half + Duration::from_nanos(self.random.next_u64() % span)
    }
}

/// A SplitMix64 generator for jitter: one addition and three mixing steps per number. Any seed is
/// valid. Not used for secrets.
#[derive(Clone, Debug)]
pub struct Random {
    state: u64,
}

impl Random {
    /// Creates a generator whose output depends only on the seed.
    pub fn new(seed: u64) -> Random {
        Random { state: seed }
    }

    /// Returns the next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}
