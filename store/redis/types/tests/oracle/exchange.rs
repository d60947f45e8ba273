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

impl Oracle {
    /// Runs one command here and one on the server, and returns the replies in that order.
    fn run_each(&mut self, commands: [Vec<Bytes>; 2]) -> [Frame; 2] {
        let [ours, theirs] = commands.map(|words| Unit {
            commands: vec![words],
            ..Unit::default()
        });
        self.compared += 1;
        [self.serve(ours), self.server.run(&theirs).remove(0)]
    }

    #[track_caller]
    fn assert_same(&mut self, line: &str) {
        let frames = self.run_each([words(line), words(line)]);
        assert_eq!(self.compare(&words(line), frames), Ok(()));
    }

    /// Runs `read` on each side, and then `write` with the other side's reply in place of `VALUE`.
    #[track_caller]
    fn exchange(&mut self, read: &str, write: &str) {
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
