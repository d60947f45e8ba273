//! A store with little memory, and the cost of the commands that it is sent.

use std::io::{self, Read};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use tinykv_harness::operator::split;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, Usage, pause_between_polls};
use tokio::time::Instant;

use crate::{TIME_LIMIT, binary, within_limit};

/// The store's `--memory`.
pub(super) const BUDGET_BYTES: u64 = 128 << 20;

/// The commands that follow those of a test, and the end of their replies.
const LAST_COMMANDS: &[u8] = b"RESET\r\nECHO end-of-replies\r\n";
const LAST_REPLY: &[u8] = b"end-of-replies\r\n";

/// The keys with large values that forms name, and the Lua statement that adds the element `n` to each.
const FIXTURES: [(&str, &str); 8] = [
    (
        "$string",
        "if n == 1 then call('SET', key, ('x'):rep(2^20)) end",
    ),
    ("$counter", "call('PFADD', key, n)"),
    ("$keys", "if n <= 200 then call('SET', key .. n, n) end"),
    (
        "$hash",
        "call('HSET', key, n == 1 and 'large' or n, ('x'):rep(n == 1 and 1e5 or 9))",
    ),
    ("$list", "call('RPUSH', key, n)"),
    ("$set", "call('SADD', key, n)"),
    ("$zset", "call('ZADD', key, n * 1e12, n)"),
    (
        "$stream",
        "call('XADD', key, n, 'f', n) \
         if n == 1000 then call('XGROUP', 'CREATE', key, 'group', 0) \
         call('XREADGROUP', 'GROUP', 'group', 'reader', 'STREAMS', key, '>') end",
    ),
];

/// A cluster of one store, whose keys are split at `m`.
pub(super) struct Store {
    pub(super) cluster: Cluster,
}

/// The result of some commands.
#[derive(Debug)]
pub(super) struct Outcome {
    /// The beginning of the first error among the replies, if there is one.
    pub(super) error: Option<String>,
    /// Whether all commands were answered before the connection ended.
    pub(super) is_answered: bool,
    /// The store's highest resident memory meanwhile, without its program's file.
    pub(super) peak_bytes: u64,
    /// The store's processor time.
    pub(super) cpu: Duration,
}

impl Store {
    /// Starts the store. Its units may do little work, because a development build is many times slower.
    pub(super) fn start() -> Store {
        let memory = format!("--memory={}MiB", BUDGET_BYTES >> 20);
        let arguments = [&memory, "--resp-time-limit-ms=200", "--resp-flush=on"];
        let planned = Cluster::new(binary(), 1, 1).expect("a plan");
        let mut cluster = planned.with_store_arguments(&arguments);
        cluster.start_stores(1);
        within_limit(split(&cluster.placements(), &["m"], TIME_LIMIT));
        Store { cluster }
    }

    pub(super) fn connect(&self) -> Connection {
        let opened = Connection::open(&self.cluster.resp()[0]);
        opened.unwrap_or_else(|error| panic!("{error}\n{}", self.cluster.logs()))
    }

    /// Repeats a command until it succeeds, and returns its reply. An earlier one may still hold locks.
    pub(super) fn ask(&self, words: &[&str]) -> Answer {
        let began = Instant::now();
        loop {
            match self.connect().call(words) {
                Ok(answer) if !matches!(answer, Answer::Error(_)) => return answer,
                failed => assert!(
                    began.elapsed() < TIME_LIMIT,
                    "{:.100}: {failed:?}\n{}",
                    words.join(" "),
                    self.cluster.logs()
                ),
            }
            pause_between_polls();
        }
    }

    /// Creates the keys with large values that a form names.
    pub(super) fn create_fixtures(&self, form: &str) {
        for (key, statement) in FIXTURES {
            if form.split(' ').any(|word| word == key) {
                let script = format!(
                    "local call, key = redis.call, KEYS[1] call('DEL', key) \
                     for n = 1, 2000 do {statement} end"
                );
                self.ask(&["EVAL", &script, "1", key]);
            }
        }
    }

    /// Sends encoded commands on a new connection, and reads their replies.
    pub(super) fn measure(&self, commands: &[u8]) -> Outcome {
        // This resets the peak of the resident memory; see proc(5).
        let file = format!("/proc/{}/clear_refs", self.process_id());
        std::fs::write(file, "5").expect("the store runs");
        let before = self.usage();
        let stream = TcpStream::connect(&self.cluster.resp()[0]).expect("a connection");
        stream
            .set_read_timeout(Some(TIME_LIMIT))
            .expect("it is open");
        stream
            .set_write_timeout(Some(TIME_LIMIT))
            .expect("it is open");
        let (error, is_answered) = thread::scope(|scope| {
            // A failed write shows as a missing reply.
            scope.spawn(|| io::copy(&mut commands.chain(LAST_COMMANDS), &mut &stream));
            read_replies(&stream)
        });
        let after = self.usage();
        let file_bytes = after.resident_bytes - after.anonymous_bytes;
        Outcome {
            error,
            is_answered,
            peak_bytes: after.resident_peak_bytes - file_bytes,
            cpu: after.cpu - before.cpu,
        }
    }

    fn process_id(&self) -> u32 {
        self.cluster
            .process_id(Node::Store(0))
            .expect("it was started")
    }

    fn usage(&self) -> Usage {
        Usage::of(self.process_id())
            .unwrap_or_else(|error| panic!("{error}\n{}", self.cluster.logs()))
    }
}

/// Reads replies up to the last one. Returns the first error, and whether the last reply came.
fn read_replies(mut stream: &TcpStream) -> (Option<String>, bool) {
    let (mut replies, mut buffer) = (Vec::new(), vec![0; 1 << 20]);
    while !replies.ends_with(LAST_REPLY) {
        match stream.read(&mut buffer) {
            Ok(count @ 1..) => replies.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => break,
        }
    }
    let text = String::from_utf8_lossy(&replies);
    let is_error = |line: &&str| matches!(line.as_bytes(), [b'-', b'A'..=b'Z', ..]);
    let error = text
        .lines()
        .find(is_error)
        .map(|line| format!("{line:.150}"));
    (error, replies.ends_with(LAST_REPLY))
}
