//! Matches patterns against the names of commands and settings, on a thread that serves connections.

use tinykv_types::glob;
use tinykv_types::reply::Reply;

/// Maximum number of steps for all matches of one command. An ordinary pattern needs a hundredth of it.
const STEPS_MAX: u64 = 1 << 20;

/// The patterns of one command, with the steps that it has left.
pub(super) struct NamePatterns {
    /// The patterns in lowercase.
    patterns: Vec<Vec<u8>>,
    steps: u64,
}

impl NamePatterns {
    pub(super) fn new(patterns: &[impl AsRef<[u8]>]) -> NamePatterns {
        let lowercase = patterns.iter().map(|it| it.as_ref().to_ascii_lowercase());
        NamePatterns {
            patterns: lowercase.collect(),
            steps: STEPS_MAX,
        }
    }

    /// Returns whether any pattern matches a lowercase name. Fails once the steps are used up.
    pub(super) fn matches(&mut self, name: &str) -> Result<bool, Reply> {
        let too_slow = || Reply::error(format!("the pattern needs more than {STEPS_MAX} steps"));
        for pattern in &self.patterns {
            if glob::matches_within(pattern, name.as_bytes(), &mut self.steps)
                .ok_or_else(too_slow)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
