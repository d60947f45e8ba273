//! Moves serialized values between TinyKV and a real server, in both directions.

use bytes::Bytes;
use tinykv_types::unit::Unit;

use crate::frame::Frame;
use crate::server::Server;
use crate::{COMMANDS, Oracle, Reference};

#[test]
fn each_side_continues_the_hyperloglogs_of_the_other() {
    let Some(server) = Server::start("redis-server", "7.0") else {
        return;
    };
    let mut oracle = Oracle::new(Reference::Redis, server, COMMANDS);
    for count in [0, 1, 30, 500, 1_000, 300, 5_000, 30_000] {
        let elements = String::from_iter((0..count).map(|it| format!(" {count}:{it}")));
        oracle.assert_same(&format!("PFADD all{elements}"));
        oracle.assert_same(&format!("PFADD part{count}{elements}"));
        oracle.assert_same(&format!("PFMERGE merged part{count}"));
        for key in ["all", "merged"] {
            oracle.assert_same(&format!("GETRANGE {key} 16 -1"));
            oracle.assert_same(&format!("PFCOUNT {key}"));
            oracle.exchange(&format!("GET {key}"), &format!("SET {key} VALUE"));
            oracle.assert_same(&format!("PFCOUNT {key}"));
        }
    }
    for damage in [
        "APPEND k x",
        "SETRANGE k 0 x",
        "SETRANGE k 4 x",
        "SETRANGE k 16 xxxx",
    ] {
        for key in ["part30", "part5000"] {
            oracle.assert_same(&format!("COPY {key} k REPLACE"));
            oracle.assert_same(damage);
            oracle.assert_same("PFCOUNT k");
        }
    }
}

/// Large values have other encodings in Redis than those of the random commands.
#[test]
fn each_side_restores_the_large_values_of_the_other() {
    let Some(server) = Server::start("redis-server", "7.0") else {
        return;
    };
    let mut oracle = Oracle::new(Reference::Redis, server, COMMANDS);
    for (first, repeated) in [
        ("SET k0 ", "compressible"),
        ("RPUSH l0", " -### an-item-of-a-list-#"),
        ("SADD s0", " ###"),
        ("ZADD z0", " 0.# m#"),
        ("HSET large", " f# #"),
    ] {
        let rest = String::from_iter((1..600).map(|it| repeated.replace('#', &it.to_string())));
        oracle.assert_same(&format!("{first}{rest}"));
    }
    for id in 1..250 {
        oracle.assert_same(&format!("XADD x0 {id}-{} f{} {id}", id % 7, id % 3));
    }
    oracle.exchange_payloads();
    oracle.exchange("DUMP large", "RESTORE h0 0 VALUE");
    oracle.assert_same(&(0..=600).fold("HMGET h0".to_owned(), |line, it| format!("{line} f{it}")));
}

impl Oracle {
    /// Restores the keys of the templates on the other side, and compares each copy with its original.
    pub(crate) fn exchange_payloads(&mut self) {
        self.server.call(&["HELLO", "2"]);
        for (prefix, read) in [
            ("k", "GET @"),
            ("l", "LRANGE @ 0 -1"),
            ("s", "SMEMBERS @"),
            ("h", "HGETALL @"),
            ("z", "ZRANGE @ 0 -1 WITHSCORES"),
            ("x", "XINFO STREAM @ FULL COUNT 0"),
        ] {
            for key in (0..3).map(|number| format!("{prefix}{number}")) {
                self.exchange(&format!("DUMP {key}"), "RESTORE copy 0 VALUE");
                for keys in [[&*key, "copy"], ["copy", &*key]] {
                    let frames = self.run_each(keys.map(|key| words(&read.replace('@', key))));
                    assert_eq!(self.compare(&words(read), frames), Ok(()), "{keys:?}");
                }
                self.assert_same("DEL copy");
            }
        }
    }

    /// Runs one command here and one on the server, and returns the replies in that order.
    pub(crate) fn run_each(&mut self, commands: [Vec<Bytes>; 2]) -> [Frame; 2] {
        let [ours, theirs] = commands.map(|words| Unit {
            commands: vec![words],
            ..Unit::default()
        });
        self.compared += 1;
        [self.serve(ours), self.server.run(&theirs).remove(0)]
    }

    #[track_caller]
    pub(crate) fn assert_same(&mut self, line: &str) {
        let frames = self.run_each([words(line), words(line)]);
        assert_eq!(self.compare(&words(line), frames), Ok(()));
    }

    /// Runs `read` on each side, and then `write` with the other side's reply in place of `VALUE`.
    #[track_caller]
    pub(crate) fn exchange(&mut self, read: &str, write: &str) {
        let values = match self.run_each([words(read), words(read)]) {
            [Frame::Bulk(ours), Frame::Bulk(theirs)] => [theirs, ours],
            [ours, theirs] => return assert_eq!(ours, theirs, "{read}"),
        };
        let commands = values.map(|value| {
            let fill = |word| if word == "VALUE" { value.clone() } else { word };
            words(write).into_iter().map(fill).collect()
        });
        let ok = || Frame::Line('+', "OK".to_owned());
        assert_eq!(
            self.run_each(commands.clone()),
            [ok(), ok()],
            "{commands:?}"
        );
    }
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}
