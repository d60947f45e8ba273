//! Clients that make every kind of change. They keep no history, so they can also use the writes that
//! the other clients' checkers cannot model: expiry, restores over live keys, and deletes of
//! transactional ranges.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tinykv_backup::{Location, file};
use tinykv_client::retry::{Access, Target};
use tinykv_client::routing::Point;
use tinykv_client::wire::Ask;
use tinykv_client::{TransactionError, simulation};
use tinykv_command::journal::{Family, Span};
use tinykv_machine::probe;
use tinykv_proto::{backup, kvrpcpb as pb, store};
use tinykv_transaction::record::INLINE_BYTES_MAX;

use super::{Feeds, key_view};
use crate::client::Asked;
use crate::transactions::{ClientHost, LONG_KEY_BYTES};

/// Time limit of one write.
const TIME_MAX: Duration = Duration::from_millis(500);

/// The number of concurrent writers.
const WRITERS: usize = 3;

impl Feeds {
    /// Makes random writes until the faults are healed. In some seeds all writers rest for a while, so that
    /// journals without new records outlast their time limit.
    pub(super) async fn write_until_healed(&self, place: &Location) {
        place.claim(1).await.expect("it is empty");
        let from = self.net.now() + Duration::from_millis(1_000 + self.net.random_below(2_000));
        let rest = from..from + Duration::from_secs(self.pick(&[0, 0, 3]));
        let writer = |_| async {
            while !self.net.is_closing() {
                self.pause(80).await;
                let family = self.pick(self.families);
                match (self.net.random_below(25), family) {
                    _ if rest.contains(&self.net.now()) => {}
                    (0, _) => self.restore(family, place).await,
                    (1, _) => self.delete_range(family).await,
                    (_, Family::Raw) => self.write_raw().await,
                    (_, Family::Transactional) => self.transact().await,
                }
            }
        };
        join_all((0..WRITERS).map(writer)).await;
    }

    /// Makes a few writes in quick succession, so that some are applied while a store reads the others.
    pub(super) async fn write_burst(&self) {
        let writer = |_| async {
            self.pause(10).await;
            let (key, value) = (self.key(), self.value());
            match self.pick(self.families) {
                Family::Raw => self.put(key).await,
                Family::Transactional => {
                    let key = Bytes::from([key, value.clone()].join(&b'+'));
                    let request = pb::PrewriteRequest {
                        mutations: vec![pb::Mutation {
                            key: key.clone(),
                            value,
                            ..Default::default()
                        }],
                        primary_lock: key.clone(),
                        start_version: self.net.timestamp().await,
                        try_one_pc: true,
                        ..Default::default()
                    };
                    self.send(Family::Transactional, &key, |_| request.clone())
                        .await;
                }
            }
        };
        join_all((0..2 * WRITERS).map(writer)).await;
    }

    async fn write_raw(&self) {
        let key = self.key();
        match self.net.random_below(13) {
            0..5 => self.put(key).await,
            5 => {
                let ttl_ms = 1 + self.net.random_below(100);
                let request = |_: &Target| store::RawExpireRequest {
                    key: key.clone(),
                    ttl_ms,
                    ..Default::default()
                };
                self.send(Family::Raw, &key, request).await;
            }
            6..8 => {
                let request = |to: &Target| store::RawRemoveRequest {
                    keys: self.keys_in_same_region(&key, to),
                    ..Default::default()
                };
                self.send(Family::Raw, &key, request).await;
            }
            8..11 => self.remove_expired(key).await,
            _ => self.write_across_regions().await,
        }
    }

    /// Removes a rarely written key, and gives it a value that expires at once. By its next removal, only
    /// some replicas may have compacted that value away.
    async fn remove_expired(&self, near: Bytes) {
        let key = Bytes::from([&near[..], b"+expired"].concat());
        let remove = |_: &Target| store::RawRemoveRequest {
            keys: vec![key.clone()],
            ..Default::default()
        };
        self.send(Family::Raw, &key, remove).await;
        let put = |_: &Target| pb::RawBatchPutRequest {
            pairs: vec![self.pair(key.clone())],
            ttls_ms: vec![1],
            ..Default::default()
        };
        self.send(Family::Raw, &key, put).await;
    }

    /// Puts a key and some others of its region in one entry.
    async fn put(&self, key: Bytes) {
        let request = |to: &Target| {
            let pairs = Vec::from_iter(
                self.keys_in_same_region(&key, to)
                    .into_iter()
                    .map(|key| self.pair(key)),
            );
            let ttls_ms = pairs.iter().map(|_| self.pick(&[0, 0, 1, 200])).collect();
            pb::RawBatchPutRequest {
                pairs,
                ttls_ms,
                ..Default::default()
            }
        };
        self.send(Family::Raw, &key, request).await;
    }

    async fn write_across_regions(&self) {
        let mutation = |key| store::RawMutation {
            key,
            value: (!self.net.chance(4)).then(|| self.value()),
            ttl_ms: 0,
        };
        let mutations = Vec::from_iter(self.some_keys().into_iter().map(mutation));
        let request = |_: &Target| store::RawWriteRequest {
            mutations: mutations.clone(),
            ..Default::default()
        };
        if self.send(Family::Raw, &mutations[0].key, request).await {
            for value in mutations.into_iter().filter_map(|it| it.value) {
                self.state().applied.on_acknowledged(self.net.now(), value);
            }
        }
    }

    /// Deletes the part of a random range that is in its first region.
    async fn delete_range(&self, family: Family) {
        let Span { start, end } = self.span();
        let (start_key, end_key) = (start.clone(), end);
        match family {
            Family::Raw => {
                let request = pb::RawDeleteRangeRequest {
                    start_key,
                    end_key,
                    ..Default::default()
                };
                self.send(family, &start, |_| request.clone()).await
            }
            Family::Transactional => {
                let request = pb::DeleteRangeRequest {
                    start_key,
                    end_key,
                    ..Default::default()
                };
                self.send(family, &start, |_| request.clone()).await
            }
        };
    }

    /// Restores the part of a new file that is in its first region.
    async fn restore(&self, family: Family, place: &Location) {
        let mut writer = file::Writer::default();
        for key in self.some_keys() {
            writer.add(backup::Pair {
                key,
                value: self.value(),
                ..Default::default()
            });
        }
        let written = writer.finish(
            match family {
                Family::Raw => backup::Family::Raw,
                Family::Transactional => backup::Family::Transactional,
            },
            place.keys(),
        );
        let (file, contents) = written.expect("it has a key");
        place
            .write_file(&file, contents)
            .await
            .expect("it is in memory");
        let request = |_: &Target| backup::RestoreFileRequest {
            file: Some(file.clone()),
            start_key: file.first_key.clone(),
            writes: true,
            keeps_values: self.net.chance(3),
            ..Default::default()
        };
        if self.send(family, &file.first_key, request).await {
            probe::hit("restored_beside_watchers");
        }
    }

    /// Runs one transaction in a process that may die.
    async fn transact(&self) {
        let history = Arc::default();
        let host = Arc::new(ClientHost::new(Arc::clone(&self.net), Arc::clone(&history)));
        let succeeded = tokio::select! {
            biased;
            () = host.died() => false,
            result = Box::pin(self.commit(Arc::clone(&host))) => result.is_ok(),
        };
        history.take_probes().into_iter().for_each(probe::hit);
        self.net.count(succeeded);
    }

    async fn commit(&self, host: Arc<ClientHost>) -> Result<(), TransactionError> {
        let client =
            simulation::transaction_client(host, self.net.random_below(u64::MAX), TIME_MAX);
        let transaction = client.begin().await?;
        for key in self.some_keys() {
            // With fewer keys, the locks of dead clients would block most transactions.
            let key = Bytes::from([&key[..], self.pick(&["", "+1", "+2"]).as_bytes()].concat());
            match self.net.random_below(12) {
                0 => transaction.lock(vec![key]).await?,
                1 | 2 => transaction.delete(key),
                3 => transaction.put(key, [&self.value()[..], &[b'.'; INLINE_BYTES_MAX]].concat()),
                _ => transaction.put(key, self.value()),
            }
        }
        if self.net.chance(12) {
            transaction.delete("z".repeat(LONG_KEY_BYTES));
        }
        transaction.commit().await.map(drop)
    }

    /// Sends a write to the leader of a key's region, and returns whether it succeeded.
    async fn send<R: Ask + Into<Asked>>(
        &self,
        family: Family,
        key: &Bytes,
        request: impl Fn(&Target) -> R,
    ) -> bool {
        let attempt = |target| {
            let request = request(&target);
            async move { self.net.send_once(&target, request).await.map(drop) }
        };
        let sent = self.net.retry(
            Access::Write,
            key_view(family),
            key.clone(),
            TIME_MAX,
            attempt,
        );
        let succeeded = Box::pin(sent).await.is_ok();
        self.net.count(succeeded);
        succeeded
    }

    fn key(&self) -> Bytes {
        self.pick(&self.keys).into()
    }

    fn some_keys(&self) -> BTreeSet<Bytes> {
        (0..=self.net.random_below(3)).map(|_| self.key()).collect()
    }

    /// Returns a key and some others of the target's region, in ascending order.
    fn keys_in_same_region(&self, key: &Bytes, target: &Target) -> Vec<Bytes> {
        let mut keys = self.some_keys();
        keys.retain(|key| target.route.contains(&Point::At(key.clone())));
        keys.insert(key.clone());
        keys.into_iter().collect()
    }

    fn pair(&self, key: Bytes) -> pb::KvPair {
        pb::KvPair {
            key,
            value: self.value(),
            ..Default::default()
        }
    }

    /// Returns a value that is unique within the run.
    fn value(&self) -> Bytes {
        let mut state = self.state();
        state.values += 1;
        format!("v{}", state.values).into()
    }
}
