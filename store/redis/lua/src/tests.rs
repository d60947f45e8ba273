//! A mock host, and the tests that use it.

mod corpus;
mod functions;
mod fuzz;
mod limits;
mod pool;
mod sandbox;

use bytes::Bytes;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::script::{Host, Interpreter, Invocation};
use tinykv_types::unit::{Limit, Stop};

use crate::{Scripts, script_id};

/// A host with a budget, and with the data that `corpus/record.py` stores.
struct Mock {
    work: u64,
    work_max: u64,
    memory_bytes_max: usize,
    seed: u64,
    function: Option<&'static [u8]>,
    calls: usize,
    is_read_only: bool,
}

impl Mock {
    fn new(work_max: u64) -> Mock {
        Mock {
            work: 0,
            work_max,
            memory_bytes_max: 8 << 20,
            seed: 1,
            function: None,
            calls: 0,
            is_read_only: false,
        }
    }

    fn run(&mut self, scripts: &Scripts, text: &str) -> Result<Reply, Stop> {
        let invocation = Invocation {
            id: script_id(text.as_bytes()),
            function: self.function,
            keys: &["k1".into(), "k2".into()],
            arguments: &["a1".into(), "42".into()],
            seed: self.seed,
            memory_bytes_max: self.memory_bytes_max,
        };
        scripts
            .runner("user", &[text.to_owned().into()])
            .run(invocation, self)
    }
}

impl Host for Mock {
    fn call(&mut self, words: &[Bytes], protocol: Protocol) -> Result<Reply, Stop> {
        self.calls += 1;
        Ok(match (&*words[0], protocol) {
            (b"ping", _) => Reply::Simple("PONG".into()),
            (b"echo", _) => Reply::Bulk(words[1].clone()),
            (b"get", _) if words[1] == "hash" => Reply::Error(
                "WRONGTYPE Operation against a key holding the wrong kind of value".into(),
            ),
            (b"get", _) => Reply::Null,
            (b"lpop", _) => Reply::NullArray,
            (b"llen", _) => Reply::Integer(2),
            (b"lrange", _) => Reply::Array(vec![bulk("a"), bulk("b")]),
            (b"hgetall", Protocol::Resp2) => Reply::Array(vec![bulk("f"), bulk("v")]),
            (b"hgetall", Protocol::Resp3) => Reply::Map(vec![(bulk("f"), bulk("v"))]),
            (b"smembers", Protocol::Resp2) => Reply::Array(vec![bulk("m")]),
            (b"smembers", Protocol::Resp3) => Reply::Set(vec![bulk("m")]),
            (b"zscore", Protocol::Resp2) => bulk("1.5"),
            (b"zscore", Protocol::Resp3) => Reply::Double(1.5),
            (b"unavailable", _) => return Err(Stop::Unavailable),
            _ => panic!("unknown command"),
        })
    }

    fn spend(&mut self, work: u64) -> Result<(), Stop> {
        assert!(self.work <= self.work_max, "charged after a stop");
        self.work += work;
        if self.work > self.work_max {
            Err(Stop::Exceeded(Limit::Work))
        } else {
            Ok(())
        }
    }

    fn forbid_writes(&mut self) {
        self.is_read_only = true;
    }

    fn allows(&self, words: &[Bytes]) -> Option<bool> {
        (words[0] != "nope").then_some(words[0] == "get")
    }
}

fn bulk(text: &'static str) -> Reply {
    Reply::Bulk(text.into())
}

/// Runs a script with a store's full budget of work.
fn run(text: &str) -> Result<Reply, Stop> {
    Mock::new(1_000_000_000).run(&Scripts::default(), text)
}

/// Runs a script that must fail, and checks its error.
fn assert_fails(text: &str, expected: &str) {
    match run(text) {
        Ok(Reply::Error(error)) if String::from_utf8_lossy(&error).contains(expected) => {}
        other => panic!("{text:.200} gave {other:?} instead of '{expected}'"),
    }
}
