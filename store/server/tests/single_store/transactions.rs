//! Transactions that lock optimistically and commit in two phases, as TiKV's clients drive them.

use bytes::Bytes;
use tinykv_proto::kvrpcpb as pb;

use super::{Running, Setting, in_time};

/// A timestamp of the first second that placement knows.
fn timestamp(number: u64) -> u64 {
    (1_000_000 << 18) + number
}

fn key(name: &'static str) -> Bytes {
    Bytes::from_static(name.as_bytes())
}

impl Running {
    /// The context of a request for a key of a transaction: such keys are routed by their encoding.
    fn encoded_context(&self, key: &[u8]) -> Option<pb::Context> {
        Some(pb::Context {
            api_version: pb::ApiVersion::V1.into(),
            ..self.keyspace_context(key)?
        })
    }

    async fn prewrite(
        &self,
        start: u64,
        keys: &[(&'static str, &'static str)],
    ) -> Vec<pb::KeyError> {
        let mutation = |(name, value): &(&'static str, &'static str)| pb::Mutation {
            key: key(name),
            value: key(value),
            ..pb::Mutation::default()
        };
        let request = pb::PrewriteRequest {
            context: self.encoded_context(b"k"),
            mutations: keys.iter().map(mutation).collect(),
            primary_lock: key(keys[0].0),
            start_version: timestamp(start),
            lock_ttl: 3000,
            min_commit_ts: timestamp(start + 1),
            ..pb::PrewriteRequest::default()
        };
        let answer = self.client.clone().kv_prewrite(request).await;
        let answer = answer.expect("answered").into_inner();
        assert_eq!(answer.region_error, None);
        answer.errors
    }

    async fn commit(&self, start: u64, commit: u64, name: &'static str) -> pb::CommitResponse {
        let request = pb::CommitRequest {
            context: self.encoded_context(b"k"),
            start_version: timestamp(start),
            keys: vec![key(name)],
            commit_version: timestamp(commit),
        };
        let answer = self.client.clone().kv_commit(request).await;
        answer.expect("answered").into_inner()
    }

    async fn read(&self, version: u64, name: &'static str) -> pb::GetResponse {
        let request = pb::GetRequest {
            context: self.encoded_context(b"k"),
            key: key(name),
            version,
            need_commit_ts: true,
        };
        let answer = self.client.clone().kv_get(request).await;
        answer.expect("answered").into_inner()
    }

    /// The pairs of a scan; a locked key has no value.
    async fn versions(&self, version: u64, reverse: bool) -> Vec<(Bytes, Bytes)> {
        let request = pb::ScanRequest {
            context: self.encoded_context(b"k"),
            limit: 10,
            version: timestamp(version),
            reverse,
            ..pb::ScanRequest::default()
        };
        let answer = self.client.clone().kv_scan(request).await;
        let answer = answer.expect("answered").into_inner();
        assert_eq!((answer.region_error, answer.error), (None, None));
        answer
            .pairs
            .into_iter()
            .map(|pair| (pair.key, pair.value))
            .collect()
    }

    async fn status(&self, start: u64, caller: u64, now: u64) -> pb::CheckTxnStatusResponse {
        let request = pb::CheckTxnStatusRequest {
            context: self.encoded_context(b"k"),
            primary_key: key("k1"),
            lock_ts: timestamp(start),
            caller_start_ts: timestamp(caller),
            current_ts: now,
            rollback_if_not_exist: true,
            verify_is_primary: true,
            ..pb::CheckTxnStatusRequest::default()
        };
        let answer = self.client.clone().kv_check_txn_status(request).await;
        answer.expect("answered").into_inner()
    }

    /// Carries out what became of a transaction, wherever it has locks in the region.
    async fn resolve(&self, start: u64, commit: u64) {
        let request = pb::ResolveLockRequest {
            context: self.encoded_context(b"k"),
            start_version: timestamp(start),
            commit_version: commit,
            ..pb::ResolveLockRequest::default()
        };
        let answer = self.client.clone().kv_resolve_lock(request).await;
        let answer = answer.expect("answered").into_inner();
        assert_eq!(answer, pb::ResolveLockResponse::default());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_are_atomic_and_leftover_locks_are_resolved() {
    in_time(async {
        let dir = tempfile::tempdir().expect("temp dir");
        let setting = Setting::new().await;
        let running = setting.start(dir.path()).await;
        two_phases(&running).await;
        leftovers(&running).await;
        one_phase(&running).await;
        refusals(&running).await;
        running.put("k1", "raw data is apart", 0).await;
        running.end().await;

        let running = setting.start(dir.path()).await;
        assert_eq!(running.read(timestamp(29), "k1").await.value, key("one"));
        assert_eq!(
            running.get("k1").await.as_deref(),
            Some("raw data is apart")
        );
        endless_wait(&running).await;
        running.end().await;
        setting.end().await;
    })
    .await;
}

async fn two_phases(running: &Running) {
    assert_eq!(
        running.prewrite(10, &[("k1", "one"), ("k2", "two")]).await,
        []
    );
    let locked = running
        .read(timestamp(15), "k2")
        .await
        .error
        .expect("locked");
    assert_eq!(locked.locked.expect("a lock").primary_lock, key("k1"));
    let open = running.status(10, 15, timestamp(16)).await;
    assert_eq!(open.action(), pb::Action::MinCommitTsPushed);
    assert_eq!((open.lock_ttl, open.commit_version), (3000, 0));
    let early = running.commit(10, 12, "k1").await.error.expect("too early");
    let expired = early.commit_ts_expired.expect("it was pushed");
    assert_eq!(expired.min_commit_ts, timestamp(16));
    for name in ["k1", "k2", "k1"] {
        let committed = running.commit(10, 20, name).await;
        assert_eq!(
            (committed.error, committed.commit_version),
            (None, timestamp(20))
        );
    }
    assert!(running.read(timestamp(19), "k1").await.not_found);
    let read = running.read(u64::MAX, "k1").await;
    assert_eq!((read.value, read.commit_ts), (key("one"), timestamp(20)));
}

async fn leftovers(running: &Running) {
    // This client dies before it commits the second key, the next one before it commits at all.
    assert_eq!(
        running
            .prewrite(25, &[("k1", "new"), ("k3", "three")])
            .await,
        []
    );
    running.commit(25, 30, "k1").await;
    let committed = running.status(25, 40, timestamp(41)).await.commit_version;
    assert_eq!(committed, timestamp(30));
    running.resolve(25, committed).await;
    assert_eq!(
        running
            .prewrite(50, &[("k1", "lost"), ("k4", "lost")])
            .await,
        []
    );
    let over = running.status(50, 60, u64::MAX).await;
    assert_eq!(
        (over.lock_ttl, over.commit_version, over.lock_info.clone()),
        (0, 0, None)
    );
    assert_eq!(over.action(), pb::Action::TtlExpireRollback);
    running.resolve(50, 0).await;
    let late = running.prewrite(50, &[("k1", "lost")]).await;
    assert!(late[0].conflict.is_some(), "it was rolled back: {late:?}");

    let pairs = |pairs: &[(&'static str, &'static str)]| {
        let pairs = pairs.iter().map(|(name, value)| (key(name), key(value)));
        pairs.collect::<Vec<_>>()
    };
    let (old, new) = (
        running.versions(29, false).await,
        running.versions(99, true).await,
    );
    assert_eq!(old, pairs(&[("k1", "one"), ("k2", "two")]));
    assert_eq!(new, pairs(&[("k3", "three"), ("k2", "two"), ("k1", "new")]));
}

/// The store chooses when such a transaction commits: later than everything that was read here.
async fn one_phase(running: &Running) {
    assert!(running.read(timestamp(90_000), "k5").await.not_found);
    let request = pb::PrewriteRequest {
        context: running.encoded_context(b"k"),
        mutations: vec![pb::Mutation {
            key: key("k5"),
            value: key("five"),
            op: pb::Op::Insert.into(),
            ..pb::Mutation::default()
        }],
        primary_lock: key("k5"),
        start_version: timestamp(70),
        lock_ttl: 3000,
        try_one_pc: true,
        ..pb::PrewriteRequest::default()
    };
    let commit = async |request: pb::PrewriteRequest| {
        let answer = running.client.clone().kv_prewrite(request).await;
        answer.expect("answered").into_inner()
    };
    let committed = commit(request.clone()).await;
    assert_eq!(committed.one_pc_commit_ts, timestamp(90_001));
    assert_eq!(commit(request.clone()).await, committed, "once more");
    let read = running.read(committed.one_pc_commit_ts, "k5").await;
    assert_eq!(
        (read.value, read.commit_ts),
        (key("five"), timestamp(90_001))
    );

    // One of its keys is elsewhere, so the keys here are only locked.
    let part = pb::PrewriteRequest {
        start_version: timestamp(90_010),
        secondaries: vec![key("z")],
        mutations: vec![pb::Mutation {
            key: key("k5"),
            ..pb::Mutation::default()
        }],
        ..request
    };
    assert_eq!(commit(part).await, pb::PrewriteResponse::default());
    assert!(running.read(timestamp(90_020), "k5").await.error.is_some());
    running.resolve(90_010, 0).await;
}

async fn refusals(running: &Running) {
    let conflict = running.prewrite(26, &[("k1", "late")]).await;
    let told = conflict[0].conflict.clone().expect("somebody was faster");
    assert_eq!(told.conflict_commit_ts, timestamp(30));
    assert!(
        conflict[0].retryable.contains("write conflict"),
        "some clients look for it"
    );
    let future = running.read(timestamp(0) + (60_000 << 18), "k1").await;
    assert!(
        future
            .error
            .expect("refused")
            .abort
            .contains("from the future")
    );
    let scan = pb::ScanRequest {
        context: running.encoded_context(b"k"),
        sample_step: 7,
        ..pb::ScanRequest::default()
    };
    let answer = running.client.clone().kv_scan(scan).await;
    let error = answer.expect("answered").into_inner().error;
    let told = error.expect("refused").abort;
    assert!(told.contains("does not serve"), "{told}");
}

/// The store responds even though the client would wait indefinitely.
async fn endless_wait(running: &Running) {
    assert_eq!(running.prewrite(80, &[("k7", "v")]).await, []);
    let request = pb::PessimisticLockRequest {
        context: running.encoded_context(b"k").map(|context| pb::Context {
            max_execution_duration_ms: u64::MAX,
            ..context
        }),
        mutations: vec![pb::Mutation {
            key: key("k7"),
            ..pb::Mutation::default()
        }],
        primary_lock: key("k7"),
        start_version: timestamp(81),
        for_update_ts: timestamp(81),
        wait_timeout: i64::MAX,
        ..pb::PessimisticLockRequest::default()
    };
    let answer = running.client.clone().kv_pessimistic_lock(request).await;
    let errors = answer.expect("answered").into_inner().errors;
    assert!(errors[0].locked.is_some(), "{errors:?}");
}
