//! Remembers for a short time which calls were heavy.
//!
//! Under overload the same heavy calls arrive again and again. Trying each with the smaller budgets first
//! would leave little time for finishing any. A wrong guess changes only the queue in which a call waits.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use tinykv_types::call::Call;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::budget::BudgetClass;

/// Time for which a call's cost is remembered.
const LIFETIME: Duration = Duration::from_secs(2);

/// Maximum number of remembered calls. Further ones are not recorded.
const CALLS_MAX: usize = 1_024;

/// Number of leading words, and of bytes in each, that identify a call.
const WORDS_MAX: usize = 16;
const WORD_BYTES_MAX: usize = 256;

/// The budget classes that recent calls have needed.
#[derive(Debug, Default)]
pub(super) struct RecentCosts(RwLock<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// The class and the expiry for each fingerprint.
    by_call: BTreeMap<u64, (BudgetClass, Duration)>,
    /// The latest expiry.
    until: Duration,
}

impl RecentCosts {
    /// Records that a call needs at least this class.
    pub(super) fn record(&self, call: &Call, class: BudgetClass, now: Duration) {
        let fingerprints = [same_call(call), similar_calls(call)];
        let Entries { by_call, until } = &mut *self.0.write();
        by_call.retain(|_, (_, until)| *until > now);
        if by_call.len() < 2 * CALLS_MAX {
            *until = now + LIFETIME;
            for fingerprint in fingerprints {
                let entry = by_call.entry(fingerprint).or_insert((class, *until));
                *entry = (class, *until).max(*entry);
            }
        }
    }

    /// Returns the class that the same call has recently needed.
    pub(super) fn class_of(&self, call: &Call, now: Duration) -> BudgetClass {
        self.find(|| same_call(call), now)
            .unwrap_or(BudgetClass::Inline)
    }

    /// Returns whether a similar call was recently heavy.
    pub(super) fn is_heavy(&self, call: &Call, now: Duration) -> bool {
        self.find(|| similar_calls(call), now).is_some()
    }

    /// Returns whether a similar call was recently long.
    pub(super) fn may_be_long(&self, call: &Call, now: Duration) -> bool {
        self.find(|| similar_calls(call), now) == Some(BudgetClass::Long)
    }

    fn find(&self, fingerprint: impl FnOnce() -> u64, now: Duration) -> Option<BudgetClass> {
        let entries = Some(self.0.read()).filter(|it| it.until > now)?;
        let (class, until) = entries.by_call.get(&fingerprint())?;
        (*until > now).then_some(*class)
    }
}

fn same_call(call: &Call) -> u64 {
    fingerprint(0, call.units[0].commands.iter().flatten())
}

/// Similar calls have the same command with the same key or script, or the same sequence of several commands.
fn similar_calls(call: &Call) -> u64 {
    match &call.units[0].commands[..] {
        [words] => fingerprint(1, words.iter().take(2)),
        commands => fingerprint(2, commands.iter().filter_map(|words| words.first())),
    }
}

fn fingerprint<'a>(seed: u64, words: impl Iterator<Item = &'a Bytes>) -> u64 {
    words.take(WORDS_MAX).fold(seed, |hash, word| {
        xxh3_64_with_seed(&word[..word.len().min(WORD_BYTES_MAX)], hash)
    })
}

#[cfg(test)]
mod tests {
    use tinykv_types::unit::Unit;

    use super::*;

    fn call(commands: &'static str) -> Call {
        let words = |command: &'static str| command.split(' ').map(Into::into).collect();
        let commands = commands.split("; ").map(words).collect();
        Call {
            units: vec![Unit {
                commands,
                ..Unit::default()
            }],
            ..Call::default()
        }
    }

    #[test]
    fn only_the_same_call_skips_the_smaller_budgets_and_only_for_a_while() {
        let (costs, now) = (RecentCosts::default(), Duration::ZERO);
        let (whole, first) = (call("lrange list 0 -1"), call("lrange list 0 0"));
        costs.record(&whole, BudgetClass::Long, now);
        costs.record(&whole, BudgetClass::Quick, now);
        assert_eq!(costs.class_of(&whole, now), BudgetClass::Long);
        assert_eq!(costs.class_of(&first, now), BudgetClass::Inline);
        assert!(costs.is_heavy(&first, now));
        assert!(!costs.is_heavy(&call("lpop list"), now));
        assert_eq!(costs.class_of(&whole, LIFETIME), BudgetClass::Inline);
    }

    #[test]
    fn transactions_with_the_same_commands_are_similar() {
        let (costs, now) = (RecentCosts::default(), Duration::ZERO);
        costs.record(&call("incr a; bitcount b"), BudgetClass::Long, now);
        costs.record(&call("incr a; strlen b"), BudgetClass::Quick, now);
        assert!(costs.may_be_long(&call("incr x; bitcount y"), now));
        assert!(!costs.may_be_long(&call("incr a; strlen b"), now));
        assert!(!costs.may_be_long(&call("incr a"), now));
    }
}
