//! Searches, counts and removes the keys of a database, region by region.

use std::ops::Range;

use bytes::Bytes;
use tinykv_client::range::Count;
use tinykv_client::{Direction, Error, RawClient, Scan, ScanStream};
use tinykv_env::Env;
use tinykv_keys::{Database, KEY_BYTES_MAX};
use tinykv_types::glob;

use crate::cluster::units::SendError;

/// Maximum number of steps that a search may have in reserve, and so may spend on one key.
const MATCH_STEPS_MAX: u64 = 64 << 20;

/// The steps that each byte of a key adds to the reserve. Ordinary patterns need fewer.
const MATCH_STEPS_PER_BYTE: u64 = 256;

/// Number of steps for one key after which other tasks get a turn.
const YIELD_STEPS: u64 = 16 << 10;

/// The memory assumed for a listed key beside its bytes.
const KEY_COST_BYTES: usize = 32;

/// Number of keys among which `RANDOMKEY` chooses uniformly.
const SAMPLE_KEYS: usize = 256;

/// Maximum number of times that `RANDOMKEY` halves its range.
const HALVINGS_MAX: usize = 256;

/// The keys that a command sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keyspace {
    /// All raw keys, for `FLUSHALL` and for the grants that span all databases.
    All,
    /// The keys of one database.
    Database(Database),
}

/// A scan of the raw keys in several ranges.
pub(crate) struct Keys(Vec<ScanStream>);

impl Keys {
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(scan) = self.0.first_mut() {
            if let Some((key, _)) = scan.next().await? {
                return Ok(Some(key));
            }
            self.0.remove(0);
        }
        Ok(None)
    }
}

impl Keyspace {
    /// Returns the range of raw keys that can match a pattern. An empty end means unbounded.
    pub(crate) fn range(self, pattern: &[u8]) -> Range<Bytes> {
        let mut prefix = [&self.prefix()[..], &glob::prefix(pattern)].concat();
        prefix.truncate(KEY_BYTES_MAX);
        let Scan { lower, upper, .. } = Scan::prefix(prefix);
        lower..upper
    }

    /// Returns the name that a raw key of this keyspace has in commands.
    pub(crate) fn name(self, raw_key: &Bytes) -> Bytes {
        match (self, Database::of(raw_key)) {
            (Keyspace::Database(_), Some((_, name))) => raw_key.slice_ref(name),
            _ => raw_key.clone(),
        }
    }

    /// Scans the keyspace's part of a range. `wanted` is the number of keys that the caller may read.
    pub(crate) fn scan(
        self,
        client: &RawClient,
        range: Range<Bytes>,
        direction: Direction,
        wanted: Option<u64>,
    ) -> Keys {
        let mut parts = self.parts(range);
        if direction == Direction::Reverse {
            parts.reverse();
        }
        let scans = parts.into_iter().map(|part| {
            client.scan(Scan {
                lower: part.start,
                upper: part.end,
                direction,
                keys_only: true,
                limit: wanted,
            })
        });
        Keys(scans.collect())
    }

    /// Returns the names that match a pattern, or `None` if they take more than `bytes_max`.
    pub(crate) async fn matching_names(
        self,
        client: &RawClient,
        pattern: &Bytes,
        bytes_max: usize,
    ) -> Result<Option<Vec<Bytes>>, SendError> {
        let mut keys = self.scan(client, self.range(pattern), Direction::Forward, None);
        let (mut matcher, mut names, mut bytes) = (Matcher::new(pattern), Vec::new(), 0);
        while let Some(key) = keys.next().await? {
            let name = self.name(&key);
            if matcher.matches(&name).await? {
                bytes += name.len() + KEY_COST_BYTES;
                // A slice would keep its whole page in memory.
                names.push(Bytes::copy_from_slice(&name));
            }
            if bytes > bytes_max {
                return Ok(None);
            }
        }
        Ok(Some(names))
    }

    pub(crate) async fn count(self, client: &RawClient) -> Result<u64, Error> {
        Ok(self
            .count_parts(client)
            .await?
            .iter()
            .map(|it| it.count)
            .sum())
    }

    /// Counts the keys and the expiries in each range of the keyspace.
    pub(crate) async fn count_parts(self, client: &RawClient) -> Result<Vec<Count>, Error> {
        let mut counts = Vec::new();
        for part in self.parts(self.range(b"*")) {
            counts.push(client.count_with_expiries(part.start, part.end).await?);
        }
        Ok(counts)
    }

    /// Removes the keys. As in Redis, the libraries of functions stay.
    pub(crate) async fn flush(self, client: &RawClient) -> Result<(), Error> {
        let Scan { lower, upper, .. } = Scan::prefix(Database::FUNCTIONS);
        let parts = match self {
            Keyspace::All => vec![Bytes::new()..lower, upper..Bytes::new()],
            Keyspace::Database(_) => self.parts(self.range(b"*")),
        };
        for part in parts {
            client
                .delete_range(part.start, part.end)
                .await
                .map_err(|it| it.error)?;
        }
        Ok(())
    }

    /// Returns the name of a random key. The range is narrowed to a random half until it has few keys, so
    /// every key can be chosen, though not with equal probability.
    pub(crate) async fn random(
        self,
        client: &RawClient,
        env: &dyn Env,
    ) -> Result<Option<Bytes>, Error> {
        let (mut range, mut chosen) = (self.range(b"*"), None);
        for _ in 0..HALVINGS_MAX {
            let wanted = Some(SAMPLE_KEYS as u64);
            let mut keys = self.scan(client, range.clone(), Direction::Forward, wanted);
            let mut sample = Vec::new();
            while let Some(key) = keys.next().await? {
                sample.push(key);
            }
            let Some(lowest) = sample.first() else { break };
            chosen = Some(self.name(&sample[env.random_u64() as usize % sample.len()]));
            if sample.len() < SAMPLE_KEYS {
                break;
            }
            let mut keys = self.scan(client, range.clone(), Direction::Reverse, Some(1));
            let Some(highest) = keys.next().await?.filter(|highest| highest > lowest) else {
                break;
            };
            match env.random_u64() % 2 {
                0 => range.start = middle_key(lowest, &highest),
                _ => range.end = middle_key(lowest, &highest),
            }
        }
        Ok(chosen)
    }

    fn prefix(self) -> Vec<u8> {
        match self {
            Keyspace::All => Vec::new(),
            Keyspace::Database(database) => database.raw_key(b"").unwrap_or_default(),
        }
    }

    /// Returns the non-empty parts of a range. Database 0 leaves out the other databases.
    fn parts(self, range: Range<Bytes>) -> Vec<Range<Bytes>> {
        let Scan { lower, upper, .. } = Scan::prefix(Database::RESERVED);
        let reaches_reserved = range.end.is_empty() || range.end > lower;
        let mut parts = if self == Keyspace::Database(Database::default()) && reaches_reserved {
            vec![
                range.start.clone()..lower,
                range.start.max(upper)..range.end,
            ]
        } else {
            vec![range]
        };
        parts.retain(|part| part.end.is_empty() || part.start < part.end);
        parts
    }
}

/// Matches one pattern against the keys of a search, in time proportional to their size.
pub(crate) struct Matcher<'a> {
    pattern: &'a [u8],
    /// The steps in reserve.
    steps: u64,
}

impl Matcher<'_> {
    pub(crate) fn new(pattern: &[u8]) -> Matcher<'_> {
        Matcher {
            pattern,
            steps: MATCH_STEPS_MAX,
        }
    }

    /// Returns whether a name matches. Refuses a pattern that has used up the reserve.
    pub(crate) async fn matches(&mut self, name: &[u8]) -> Result<bool, SendError> {
        let earned = MATCH_STEPS_PER_BYTE * name.len() as u64;
        let before = (self.steps + earned).min(MATCH_STEPS_MAX);
        self.steps = before;
        let matches = glob::matches_within(self.pattern, name, &mut self.steps);
        if before - self.steps > YIELD_STEPS {
            tokio::task::yield_now().await;
        }
        matches.ok_or_else(|| {
            SendError::Refused(format!(
                "the pattern needs too many steps: the limit is {MATCH_STEPS_MAX}, and \
                 {MATCH_STEPS_PER_BYTE} more for each byte of the keys"
            ))
        })
    }
}

/// Returns a key above `lowest` and not above `highest`, which must be the greater.
fn middle_key(lowest: &[u8], highest: &[u8]) -> Bytes {
    let common = lowest
        .iter()
        .zip(highest)
        .take_while(|(a, b)| a == b)
        .count();
    let low = lowest.get(common).map_or(0, |byte| byte + 1);
    Bytes::from([&highest[..common], &[low.midpoint(highest[common])]].concat())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_midpoint_lies_between_two_keys(
            keys in prop::collection::btree_set(prop::collection::vec(prop::sample::select(&[0u8, 1, 255][..]), 0..4), 2),
        ) {
            let keys = Vec::from_iter(keys);
            let middle = middle_key(&keys[0], &keys[1]);
            prop_assert!(keys[0] < middle && middle <= keys[1]);
        }
    }

    #[tokio::test]
    async fn the_steps_of_a_search_are_limited_over_all_its_keys() {
        // The class is examined once for each byte of a key.
        for (class_bytes, is_served) in [(200, true), (300, false)] {
            let pattern = format!("*[{}]", "~".repeat(class_bytes));
            let mut matcher = Matcher::new(pattern.as_bytes());
            matcher.steps = 10_000;
            let mut served = 0;
            while served < 100 && matcher.matches(b"some:key:1").await.is_ok() {
                served += 1;
            }
            assert_eq!(served == 100, is_served, "{class_bytes}: {served}");
        }
    }

    #[test]
    fn each_key_lies_in_the_ranges_of_its_database_only() {
        let databases = || (0..).map_while(Database::new);
        for (owner, viewer) in databases().flat_map(|a| databases().map(move |b| (a, b))) {
            for name in [
                &b"a"[..],
                b"\xff\xffredis-db",
                b"\xff\xffredis-db0",
                b"\xff\xff\xff",
            ] {
                let key = owner.raw_key(name).expect("it is not reserved");
                let keyspace = Keyspace::Database(viewer);
                let mut parts = keyspace.parts(keyspace.range(b"*")).into_iter();
                let is_seen =
                    parts.any(|it| it.start <= key && (it.end.is_empty() || key < it.end));
                assert_eq!(is_seen, owner == viewer, "{key:?} in {viewer}");
            }
        }
    }
}
