//! The Redis port's reads inside the lease, and the cases that need an ordinary call.
//!
//! The first ordinary call for a region looks it up at placement, which shows the path of a read.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tempfile::TempDir;
use tinykv_command::Operation;
use tinykv_command::locking::{
    Answer, Claim, Decision, Intent, Locking, Owner, Preparation, Status,
};
use tinykv_command::value::StoredValue;
use tinykv_proto::kvrpcpb::RawDeleteRangeRequest;
use tinykv_proto::store::RawLockingRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::{Running, Setting, in_time, text};

/// A store, and a connection to its Redis port.
struct Redis {
    setting: Setting,
    running: Running,
    stream: TcpStream,
    _dir: TempDir,
}

impl Redis {
    async fn start() -> Redis {
        Redis::start_in(Setting::new().await).await
    }

    async fn start_in(setting: Setting) -> Redis {
        // A socket that does not listen reserves the port, and lets the store bind it too.
        let reserved = TcpSocket::new_v4().expect("a socket");
        reserved.set_reuseaddr(true).expect("an option");
        reserved.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = reserved.local_addr().expect("it is bound");
        let dir = tempfile::tempdir().expect("temp dir");
        let regions = tinykv_keys::bootstrap_regions().len();
        let flag = format!("--resp-addr={address}");
        let running = setting.start_with(dir.path(), regions, &[&flag]).await;
        // From here on, the store knows placement's time.
        setting.placement.pass_time(0).await;
        Redis {
            setting,
            running,
            stream: TcpStream::connect(address).await.expect("connect"),
            _dir: dir,
        }
    }

    async fn send(&mut self, commands: &str) {
        let sent = self.stream.write_all(commands.as_bytes());
        sent.await.expect("write");
    }

    /// Checks the next replies. A space in `expected` is a line end on the wire.
    async fn expect(&mut self, expected: &str) {
        let expected = expected.replace(' ', "\r\n") + "\r\n";
        let mut replies = vec![0; expected.len()];
        self.stream.read_exact(&mut replies).await.expect("read");
        assert_eq!(text(&replies), expected);
    }

    /// Sends the commands in one write, and checks the reply to each.
    async fn pipeline(&mut self, rows: &[(&str, &str)]) {
        let commands: String = rows.iter().map(|row| format!("{}\r\n", row.0)).collect();
        self.send(&commands).await;
        for (_, reply) in rows {
            self.expect(reply).await;
        }
    }

    /// Replaces the connection, and returns the previous one.
    async fn reconnect(&mut self) -> TcpStream {
        let stream = TcpStream::connect(self.stream.peer_addr().expect("connected")).await;
        std::mem::replace(&mut self.stream, stream.expect("connect"))
    }

    fn lookups(&self) -> u64 {
        self.setting.placement.0.known.borrow().lookups
    }

    /// Returns the value of a metric.
    async fn figure(&self, name: &str) -> u64 {
        let page = self.running.page("/metrics").await;
        let value = page.lines().find_map(|line| line.strip_prefix(name));
        value.map_or(0, |it| it.trim().parse().expect("a count"))
    }

    /// Executes a command of a raw transaction, as its coordinator would.
    async fn locking(&self, command: Locking) -> Answer {
        let request = RawLockingRequest {
            context: self.running.context(command.keys()[0]),
            command: Operation::Locking(command).encode(),
            ..RawLockingRequest::default()
        };
        let response = self.running.own.clone().raw_locking(request).await;
        Answer::decode(&response.expect("answered").into_inner().answer).expect("an answer")
    }

    /// Begins a raw transaction that writes one key, and prepares its lock.
    async fn prepare_put(&self, key: &Bytes, value: &[u8]) -> Owner {
        let claims = vec![Claim {
            key: key.clone(),
            needs_payload: false,
        }];
        let locked = self.locking(Locking::Begin { nonce: 1, claims }).await;
        let Answer::Locked { owner, found, .. } = locked else {
            panic!("{locked:?}");
        };
        let prepare = Locking::Prepare(vec![Preparation {
            key: key.clone(),
            serial: found[0].0,
            intent: Intent::Put(StoredValue::encode_plain(value)),
        }]);
        assert_eq!(self.locking(prepare).await, Answer::Served(1));
        owner
    }

    async fn end(self) {
        drop(self.stream);
        self.running.end().await;
        self.setting.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn point_reads_are_served_locally_and_counted_as_calls() {
    in_time(async {
        let mut redis = Redis::start().await;
        let timed = "tinykv_store_call_seconds_count";
        let timed_before = redis.figure(timed).await;
        redis.running.put("k1", "hello", 0).await;
        redis.running.put("k2", "12", 1_000).await;
        let reads = [
            ("GET k1", "$5 hello"),
            ("GET k0", "$-1"),
            ("GET k2", "$2 12"),
            ("STRLEN k1", ":5"),
            ("GETRANGE k1 1 -2", "$3 ell"),
            ("GETRANGE k0 0 1", "$0 "),
            ("OBJECT ENCODING k2", "$3 int"),
            ("TYPE k1", "+string"),
            ("TYPE k0", "+none"),
            ("TTL k1", ":-1"),
            ("PTTL k0", ":-2"),
            ("EXISTS k2", ":1"),
            ("EXISTS k1 k0 k1", ":2"),
            ("MGET k2 k0 k1 k2", "*4 $2 12 $-1 $5 hello $2 12"),
        ];
        redis.pipeline(&reads).await;
        assert_eq!(redis.lookups(), 0);
        let calls = reads.len() as u64;
        let counted = r#"tinykv_store_calls_total{call="Read",outcome="Ok"}"#;
        assert_eq!(redis.figure(counted).await, calls);
        assert_eq!(redis.figure(timed).await, timed_before + 2 + calls);
        let (placement, keys) = (&redis.setting.placement, calls + 2 + 3);
        let known = placement.wait(|it| it.regions_told.keys_read >= keys).await;
        assert_eq!(known.regions_told.keys_read, keys);
        redis.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_sees_exactly_the_writes_before_it_in_its_pipeline() {
    in_time(async {
        let mut redis = Redis::start().await;
        redis.running.put("k1", "a", 0).await;
        redis.running.put("k2", "x", 0).await;
        redis.running.put("z", "far", 0).await;
        let commands = [
            ("GET k1", "$1 a"),
            ("SET k1 b", "+OK"),
            ("GET k2", "$1 x"),
            ("GET k1", "$1 b"),
            ("APPEND k1 c", ":2"),
            ("MGET k2 k1", "*2 $1 x $2 bc"),
            ("MGET k2 z", "*2 $1 x $3 far"),
            ("MULTI", "+OK"),
            ("GET z", "+QUEUED"),
            ("DEL z", "+QUEUED"),
            ("EXEC", "*2 $3 far :1"),
            ("EXISTS z", ":0"),
            ("WATCH k3", "+OK"),
            ("MULTI", "+OK"),
            ("SET k4 d", "+QUEUED"),
            ("EXEC", "*1 +OK"),
            ("GET k4", "$1 d"),
        ];
        redis.pipeline(&commands).await;
        redis.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_read_of_an_expired_value_advances_the_regions_time() {
    in_time(async {
        let mut redis = Redis::start().await;
        redis.running.put("k", "v", 100).await;
        let writes = r#"tinykv_store_calls_total{call="Write",outcome="Ok"}"#;
        let before = redis.figure(writes).await;
        redis.pipeline(&[("GET k", "$1 v")]).await;
        redis.setting.placement.pass_time(200_000).await;
        for read in [("GET k", "$-1"), ("TTL k", ":-2"), ("MGET k", "*1 $-1")] {
            redis.pipeline(&[read]).await;
            assert_eq!(redis.figure(writes).await, before + 1, "{read:?}");
        }
        redis.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_waits_for_the_lock_of_a_committed_transaction() {
    in_time(async {
        let mut redis = Redis::start().await;
        redis.running.put("k", "old", 0).await;
        let key = Bytes::from_static(b"k");
        let owner = redis.prepare_put(&key, b"new").await;
        let commit = Locking::Decide(owner.clone(), Decision::Commit);
        let committed = Answer::Status(Status::Committed);
        assert_eq!(redis.locking(commit).await, committed);
        redis.send("PING\r\nGET k\r\n").await;
        // The reply to the first command shows that both have been parsed.
        redis.expect("+PONG").await;
        let finish = Locking::Finish {
            owner,
            is_committed: true,
            keys: vec![key],
        };
        redis.locking(finish).await;
        redis.expect("$3 new").await;
        redis.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_delete_waits_until_a_prepared_transaction_is_decided() {
    in_time(async {
        let mut redis = Redis::start().await;
        redis.running.put("k", "old", 0).await;
        let owner = redis.prepare_put(&Bytes::from("k"), b"new").await;
        let request = RawDeleteRangeRequest {
            context: redis.running.context(b"k"),
            start_key: "k".into(),
            end_key: "l".into(),
            ..RawDeleteRangeRequest::default()
        };
        let mut client = redis.running.client.clone();
        loop {
            let response = client.raw_delete_range(request.clone()).await;
            match response.expect("answered").into_inner().region_error {
                Some(error) => assert!(error.server_is_busy.is_some(), "{error:?}"),
                None => break,
            }
        }
        // The sweeper has rolled the transaction back.
        let commit = Locking::Decide(owner, Decision::Commit);
        assert_eq!(redis.locking(commit).await, Answer::Status(Status::Over));
        redis.pipeline(&[("GET k", "$-1")]).await;
        redis.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_beyond_the_connection_memory_limit_are_deferred() {
    in_time(async {
        let mut redis = Redis::start().await;
        let value = "v".repeat(600 << 10);
        redis.running.put("k", &value, 0).await;
        let reply = format!("${} {value}", value.len());
        redis.pipeline(&[("GET k", reply.as_str()); 8]).await;
        assert!(redis.lookups() > 0, "all replies were built at once");
        redis.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_sees_the_transaction_of_another_connection() {
    in_time(async {
        let mut redis = Redis::start().await;
        redis
            .pipeline(&[("SETEX k1 99 v", "+OK"), ("WATCH k1", "+OK")])
            .await;
        let unchanged = redis.reconnect().await;
        redis.pipeline(&[("WATCH k2", "+OK")]).await;
        let changed = redis.reconnect().await;
        redis
            .pipeline(&[("MULTI", "+OK"), ("INCR k2", "+QUEUED"), ("EXEC", "*1 :1")])
            .await;
        for (stream, reply) in [(changed, "*-1"), (unchanged, "*1 :1")] {
            redis.stream = stream;
            redis
                .pipeline(&[("MULTI", "+OK"), ("LPUSH k3 x", "+QUEUED"), ("EXEC", reply)])
                .await;
        }
        redis.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_expiry_waits_for_placements_time() {
    in_time(async {
        let setting = Setting::new().await;
        setting.placement.0.time_ms.store(0, Ordering::Relaxed);
        let mut redis = Redis::start_in(setting).await;
        let commands = [
            ("INCR k", ":1"),
            ("TYPE k", "+string"),
            ("WATCH k", "+OK"),
            ("MULTI", "+OK"),
            ("APPEND k 0", "+QUEUED"),
            ("EXEC", "*1 :2"),
            ("DEL k z", ":1"),
            ("HSET k f v", ":1"),
            ("HSTRLEN k f", ":1"),
            ("TTL k", ":-1"),
        ];
        redis.pipeline(&commands).await;
        redis.send("EXPIRE k 500\r\n").await;
        redis.setting.placement.pass_time(1_000_000).await;
        redis.expect(":1").await;
        redis.pipeline(&[("HLEN k", ":1")]).await;
        redis.end().await;
    })
    .await;
}
