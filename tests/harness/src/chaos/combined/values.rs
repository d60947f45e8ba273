//! Writes values of up to 4 MiB, with and without expiry, and deletes them singly and by range. One
//! caller owns all these keys, so it knows what each read may return.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Error, RawClient};
use tinykv_env::Prng;
use tokio::time::{Instant, sleep};

use super::application::{Connection, random_text};
use crate::chaos::load::PARTS;

/// Number of keys in each part of the key space.
const PART_KEYS: u64 = 16;
const VALUE_BYTES_MAX: u64 = 4 << 20;
const PAUSE: Duration = Duration::from_millis(100);

/// A key with the short time to live expires during the run, and one with the long time does not.
const SHORT_TTL: Duration = Duration::from_secs(3);
const LONG_TTL: Duration = Duration::from_hours(24);
/// A key with the short time to live must be gone this long after its acknowledgement.
const EXPIRED_AFTER: Duration = Duration::from_secs(30);

/// The state of a key after one write.
#[derive(Clone, Debug, Default)]
struct Version {
    /// `None` after a delete.
    value: Option<Bytes>,
    is_short_lived: bool,
}

/// The versions that a read of one key may return.
#[derive(Default)]
struct Key {
    acknowledged: Version,
    acknowledged_at: Option<Instant>,
    /// These may take effect at any later time.
    undetermined: Vec<Version>,
}

/// Runs until the application stops, and returns the number of acknowledged writes.
pub(super) async fn run(mut connection: Connection, mut random: Prng) -> Result<u64, String> {
    // A value is a slice of this text, so old versions take no memory.
    let text = Bytes::from(random_text(&mut random, 2 * VALUE_BYTES_MAX as usize));
    let mut keys = Vec::from_iter((0..PARTS * PART_KEYS).map(|_| Key::default()));
    let mut written = 0;
    while let Some(client) = connection.client() {
        let at = random.below(keys.len() as u64);
        let key = &mut keys[at as usize];
        match random.below(200) {
            0 => delete_part(client, at / PART_KEYS, &mut keys).await,
            1..10 => key.record(Version::default(), &client.delete(name(at)).await),
            10..90 => {
                let value = random_value(&text, &mut random);
                let ttl = *random.pick(&[SHORT_TTL, LONG_TTL]).expect("a time");
                let ttl = random.chance(2).then_some(ttl);
                let result = match ttl {
                    Some(ttl) => client.put_with_ttl(name(at), value.clone(), ttl).await,
                    None => client.put(name(at), value.clone()).await,
                };
                let version = Version {
                    value: Some(value),
                    is_short_lived: ttl == Some(SHORT_TTL),
                };
                key.record(version, &result);
                written += u64::from(result.is_ok());
            }
            _ => {
                let sent_at = Instant::now();
                if let Ok(found) = client.get(name(at)).await {
                    let checked = key.check(found.as_ref(), sent_at);
                    checked.map_err(|problem| format!("C1: {} {problem}", name(at)))?;
                }
            }
        }
        sleep(PAUSE).await;
    }
    Ok(written)
}

async fn delete_part(client: &RawClient, part: u64, keys: &mut [Key]) {
    let result = client.delete_prefix(prefix(part)).await;
    for at in part * PART_KEYS..(part + 1) * PART_KEYS {
        let result = match &result {
            Err(error) if error.removed_below <= name(at) => Err(error.error.clone()),
            _ => Ok(()),
        };
        keys[at as usize].record(Version::default(), &result);
    }
}

/// Returns a value that begins at a random place in the text, so that no two are equal.
fn random_value(text: &Bytes, random: &mut Prng) -> Bytes {
    let len = match random.below(200) {
        0 => random.between(1 << 20, VALUE_BYTES_MAX),
        1..10 => random.between(64 << 10, 512 << 10),
        10..60 => random.between(2 << 10, 32 << 10),
        _ => random.between(10, 200),
    };
    let start = random.below(VALUE_BYTES_MAX);
    text.slice(start as usize..(start + len) as usize)
}

fn prefix(part: u64) -> String {
    format!("c{part}~value/")
}

fn name(at: u64) -> String {
    format!("{}{at:03}", prefix(at / PART_KEYS))
}

impl Key {
    fn record(&mut self, version: Version, result: &Result<(), Error>) {
        match result {
            Ok(()) => (self.acknowledged, self.acknowledged_at) = (version, Some(Instant::now())),
            Err(Error::Undetermined { .. }) => self.undetermined.push(version),
            Err(Error::DefinitelyNot { .. }) => {}
        }
    }

    /// Checks the result of a read that was sent at `sent_at`.
    fn check(&mut self, found: Option<&Bytes>, sent_at: Instant) -> Result<(), String> {
        let fits =
            |it: &Version| it.value.as_ref() == found || found.is_none() && it.is_short_lived;
        if fits(&self.acknowledged) {
            let age = self
                .acknowledged_at
                .map_or(Duration::ZERO, |it| sent_at - it);
            if found.is_some() && self.acknowledged.is_short_lived && age > EXPIRED_AFTER {
                return Err(format!("has not expired after {age:?}"));
            }
        } else if let Some(version) = self.undetermined.iter().find(|it| fits(it)).cloned() {
            self.record(version, &Ok(()));
        } else {
            let describe =
                |it: Option<&Bytes>| it.map(|it| (it.slice(..it.len().min(10)), it.len()));
            let expected = describe(self.acknowledged.value.as_ref());
            return Err(format!("is {:?} instead of {expected:?}", describe(found)));
        }
        Ok(())
    }
}
