//! A leader's part in transactions and reads across regions: the ages of locks, and stamps.

use bytes::Bytes;
use tinykv_command::Operation;
use tinykv_command::locking::{Answer, Claim, Locking, Owner, Serial};
use tinykv_proto::kvrpcpb::RawBatchGetRequest;
use tinykv_proto::store::{
    RawLockingRequest, RawLockingResponse, RawReadStoredRequest, RawValidateRequest, StampedKey,
    StoredKey,
};

use super::{Running, Setting, in_time};

/// The result of a request for locks.
#[derive(Debug, PartialEq, Eq)]
enum Tried {
    Locked,
    /// With the key, which is empty in the answer to a coordinator of 0.1.5.
    Refused(Bytes),
    Waiting(Bytes),
}

/// Returns the transaction of this age. Its record does not exist, which locks do not check.
fn owner(age: u64) -> Owner {
    Owner {
        primary: "k".into(),
        serial: Serial(age),
    }
}

fn claims(keys: &[&'static str]) -> Vec<Claim> {
    let claim = |key: &&'static str| Claim {
        key: (*key).into(),
        needs_payload: false,
    };
    keys.iter().map(claim).collect()
}

impl Running {
    async fn send_locking(&self, command: Locking, age: u64, bytes_max: u64) -> RawLockingResponse {
        let request = RawLockingRequest {
            context: self.context(b"k"),
            command: Operation::Locking(command).encode(),
            age,
            bytes_max,
        };
        let response = self.own.clone().raw_locking(request).await;
        response.expect("answered").into_inner()
    }

    async fn try_as(&self, command: Locking, age: u64) -> Tried {
        let response = self.send_locking(command, age, 0).await;
        match Answer::decode(&response.answer) {
            Ok(Answer::Locked { .. }) => Tried::Locked,
            Ok(Answer::LockLost) if response.may_wait => Tried::Waiting(response.contended_key),
            Ok(Answer::LockLost) => Tried::Refused(response.contended_key),
            _ => panic!("{response:?}"),
        }
    }

    async fn try_lock(&self, age: u64, keys: &[&'static str]) -> Tried {
        let (owner, claims) = (owner(age), claims(keys));
        self.try_as(Locking::TryLock { owner, claims }, age).await
    }

    async fn unlock(&self, age: u64, key: &'static str) {
        let finish = Locking::Finish {
            owner: owner(age),
            is_committed: false,
            keys: vec![key.into()],
        };
        let response = self.send_locking(finish, 0, 0).await;
        assert_eq!(Answer::decode(&response.answer), Ok(Answer::Served(1)));
    }

    async fn stamp_of(&self, keys: &[&'static str]) -> Vec<StampedKey> {
        let request = RawBatchGetRequest {
            context: self.context(b"k"),
            keys: keys.iter().map(|key| (*key).into()).collect(),
            wants_stamp: true,
            is_validated: true,
            ..RawBatchGetRequest::default()
        };
        let response = self.client.clone().raw_batch_get(request).await;
        let stamp = response.expect("answered").into_inner().stamp;
        let stamped = |key: &&'static str| StampedKey {
            key: (*key).into(),
            stamp: stamp.clone(),
        };
        keys.iter().map(stamped).collect()
    }

    async fn changed(&self, keys: &[StampedKey], holder: Option<Owner>) -> Vec<bool> {
        let request = RawValidateRequest {
            context: self.context(b"k"),
            keys: keys.to_vec(),
            holder_serial: holder.as_ref().map_or(0, |it| it.serial.0),
            holder_primary: holder.map(|it| it.primary).unwrap_or_default(),
        };
        let response = self.own.clone().raw_validate(request).await;
        response.expect("answered").into_inner().changed
    }
}

/// Locks without a record are swept after a while, so each case takes its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_of_locks_waits_only_for_a_younger_transaction() {
    in_time(async {
        let (setting, dir) = (Setting::new().await, tempfile::tempdir().expect("temp dir"));
        let running = setting.start(dir.path()).await;

        assert_eq!(running.try_lock(5, &["k2"]).await, Tried::Locked);
        let younger = running.try_lock(6, &["k1", "k2"]).await;
        assert_eq!(younger, Tried::Refused("k2".into()));

        assert_eq!(running.try_lock(15, &["k3"]).await, Tried::Locked);
        let older = running.try_lock(14, &["k1", "k3"]).await;
        assert_eq!(older, Tried::Waiting("k3".into()));
        running.unlock(15, "k3").await;
        assert_eq!(running.try_lock(14, &["k1", "k3"]).await, Tried::Locked);

        // A transaction that holds nothing waits for an older one too.
        assert_eq!(running.try_lock(25, &["k4"]).await, Tried::Locked);
        let first = Locking::Lock {
            owner: owner(26),
            claims: claims(&["k4"]),
        };
        assert_eq!(running.try_as(first, 26).await, Tried::Waiting("k4".into()));

        // A coordinator of 0.1.5 gives no age. It never waits in `TryLock`, and no transaction waits for it.
        let ageless = |serial| Locking::TryLock {
            owner: owner(serial),
            claims: claims(&["k5"]),
        };
        assert_eq!(running.try_as(ageless(35), 0).await, Tried::Locked);
        assert_eq!(
            running.try_lock(1, &["k5"]).await,
            Tried::Refused("k5".into())
        );
        assert_eq!(
            running.try_as(ageless(36), 0).await,
            Tried::Refused("".into())
        );

        // A value above the request's share is not loaded.
        running.put("k6", "a value of 19 bytes", 0).await;
        let large = Locking::TryLock {
            owner: owner(45),
            claims: claims(&["k6"]),
        };
        let response = running.send_locking(large, 45, 10).await;
        assert_eq!(Answer::decode(&response.answer), Ok(Answer::TooLong));

        running.end().await;
        setting.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stamp_ends_with_a_write_a_lock_or_a_restart() {
    in_time(async {
        let (setting, dir) = (Setting::new().await, tempfile::tempdir().expect("temp dir"));
        let running = setting.start(dir.path()).await;
        running.put("k1", "same", 0).await;
        running.put("k2", "same", 0).await;
        let reads = running.stamp_of(&["k1", "k2", "k3"]).await;
        assert_eq!(running.changed(&reads, None).await, [false; 3]);
        running.put("k2", "same", 0).await;
        assert_eq!(running.changed(&reads, None).await, [false, true, false]);

        // Neither step waits for a lock.
        assert_eq!(running.try_lock(5, &["k3"]).await, Tried::Locked);
        let key = |key: &'static str| StoredKey {
            key: key.into(),
            needs_payload: true,
        };
        let request = RawReadStoredRequest {
            context: running.context(b"k"),
            keys: vec![key("k1"), key("k3")],
            ..RawReadStoredRequest::default()
        };
        let response = running.own.clone().raw_read_stored(request).await;
        let states = response.expect("answered").into_inner().reads;
        assert!(states[0].stored.ends_with(b"same") && !states[0].stamp.is_empty());
        assert!(states[1].stamp.is_empty());
        assert_eq!(running.changed(&reads[2..], None).await, [true]);
        assert_eq!(running.changed(&reads[2..], Some(owner(5))).await, [false]);

        running.end().await;
        let running = setting.start(dir.path()).await;
        assert_eq!(running.changed(&reads[..1], None).await, [true]);
        running.end().await;
        setting.end().await;
    })
    .await;
}
