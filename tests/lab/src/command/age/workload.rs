//! One day's writes and deletions of every kind of key.
//!
//! Each day has its own keys, so no later write or read comes near its garbage.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::watch::Watch;
use tinykv_client::{ClientBuilder, RawClient, TransactionClient, WriteBatch};
use tinykv_env::Prng;
use tinykv_harness::resp::{Connection, command};
use tinykv_harness::{Cluster, abandon};

use super::Outcome;

/// Number of days after which data is deleted or expires.
pub(super) const KEPT_DAYS: usize = 3;
/// The bytes that each kind of key gets in a day.
const KIND_BYTES: usize = 4 << 20;
const VALUE_BYTES: usize = 2 << 10;
/// The suffixes of the kinds of raw keys, with values in tables and in value files.
const RAW: [(&str, usize); 2] = [("", VALUE_BYTES), ("-large", 64 << 10)];
/// The kinds of transactional keys, with inline and with separate values.
const VERSIONED: [(&str, usize); 2] = [("inline", VALUE_BYTES), ("long", 16 << 10)];
/// Number of values in one transaction or collection.
const GROUP_VALUES: usize = 128;
const DEADLINE: Duration = Duration::from_mins(1);

pub(super) struct Workload {
    raw: RawClient,
    transactional: TransactionClient,
    redis: Connection,
    lifetime: Duration,
}

impl Workload {
    pub(super) async fn connect(cluster: &Cluster, day: Duration) -> Outcome<Workload> {
        let builder = || ClientBuilder::new(&cluster.placements()[0]).deadline(DEADLINE);
        let transactional = builder().connect_transactional().await?;
        // Collection cannot begin before it has removed this lock.
        abandon::lock(cluster, transactional.now().await?, abandon::PRIMARY, day).await;
        Ok(Workload {
            raw: builder().connect().await?,
            transactional,
            redis: Connection::open(&cluster.resp()[0])?,
            lifetime: day * KEPT_DAYS as u32,
        })
    }

    pub(super) async fn write(&mut self, day: usize) -> Outcome<()> {
        // The watcher leaves its journals behind.
        let _watcher = self
            .raw
            .watch(Watch::prefix(prefix("log", day)).with_values())
            .await?;
        for (suffix, bytes) in RAW {
            let pairs = |kind| pairs(&format!("{kind}{suffix}"), day, bytes);
            for kind in ["log", "item"] {
                self.raw.batch_put(pairs(kind)).await?;
            }
            self.raw
                .batch_put_with_ttl(pairs("session"), self.lifetime)
                .await?;
        }
        let across_regions = WriteBatch::new()
            .put("a-day", day.to_string())
            .put("z-day", day.to_string());
        self.raw.write(across_regions).await?;
        for (kind, bytes) in VERSIONED {
            let pairs = pairs(kind, day, bytes);
            self.transact(&pairs[..pairs.len() / 2]).await?;
            self.transact(&pairs).await?;
        }
        self.write_collections(day)
    }

    fn write_collections(&mut self, day: usize) -> Outcome<()> {
        let (seconds, count) = (
            self.lifetime.as_secs().to_string(),
            GROUP_VALUES.to_string(),
        );
        for (number, group) in pairs("", day, VALUE_BYTES).chunks(GROUP_VALUES).enumerate() {
            let [list, set, hash] =
                ["queue", "tags", "fields"].map(|kind| format!("{}{number}", prefix(kind, day)));
            let values = || group.iter().map(|(_, value)| value);
            self.call(&["RPUSH", &list], values())?;
            self.call(&["SADD", &set], values())?;
            self.call(&["EXPIRE", &set, &seconds], [])?;
            // One field stays, so that the others must be purged.
            self.call(
                &["HSET", &hash, "kept", "1"],
                group.iter().flat_map(|(field, value)| [field, value]),
            )?;
            self.call(
                &["HEXPIRE", &hash, &seconds, "FIELDS", &count],
                group.iter().map(|(field, _)| field),
            )?;
        }
        Ok(())
    }

    pub(super) async fn delete(&mut self, day: usize) -> Outcome<()> {
        for (suffix, bytes) in RAW {
            let [log, item] = ["log", "item"].map(|kind| format!("{kind}{suffix}"));
            self.raw
                .delete_range(prefix(&log, day), prefix(&log, day + 1))
                .await?;
            let items = pairs(&item, day, bytes).into_iter().map(|(key, _)| key);
            self.raw.batch_delete(items.collect()).await?;
        }
        for (kind, bytes) in VERSIONED {
            let mut pairs = pairs(kind, day, bytes);
            pairs.iter_mut().for_each(|(_, value)| value.clear());
            self.transact(&pairs).await?;
        }
        for number in 0..KIND_BYTES / VALUE_BYTES / GROUP_VALUES {
            self.call(&["DEL", &format!("{}{number}", prefix("queue", day))], [])?;
        }
        Ok(())
    }

    /// Writes the pairs in transactions. An empty value deletes its key.
    async fn transact(&self, pairs: &[(Bytes, Bytes)]) -> Outcome<()> {
        for group in pairs.chunks(GROUP_VALUES) {
            let written = self.transactional.transaction(async |transaction| {
                for (key, value) in group.iter().cloned() {
                    if value.is_empty() {
                        transaction.delete(key);
                    } else {
                        transaction.put(key, value);
                    }
                }
                Ok(())
            });
            written.await?;
        }
        Ok(())
    }

    fn call<'a>(
        &mut self,
        words: &[&'a str],
        more: impl IntoIterator<Item = &'a Bytes>,
    ) -> Outcome<()> {
        let all = words
            .iter()
            .map(|it| it.as_bytes())
            .chain(more.into_iter().map(|it| &it[..]));
        self.redis.send(&command(&Vec::from_iter(all)))?;
        match self.redis.read()? {
            answer if answer.is_error("") => Err(format!("{words:?}: {answer:?}").into()),
            _ => Ok(()),
        }
    }
}

fn prefix(kind: &str, day: usize) -> String {
    format!("{kind}/{day:04}/")
}

fn pairs(kind: &str, day: usize, value_bytes: usize) -> Vec<(Bytes, Bytes)> {
    let mut random = Prng::new(day as u64);
    let pair = |number| {
        let mut value = vec![0; value_bytes];
        random.fill(&mut value);
        (
            format!("{}{number:05}", prefix(kind, day)).into(),
            value.into(),
        )
    };
    (0..KIND_BYTES / value_bytes).map(pair).collect()
}
