//! Sends random commands to a store and to Debian's `redis-server`, and checks that the replies
//! match.
//!
//! The commands avoid the intentional differences: exact clock readings, sums that exceed the
//! supported precision, empty keys, and the in-memory sizes of values.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tinykv_harness::resp::{Answer, Connection, command};

use super::{cluster, skip};

/// Default number of commands to compare. `TINYKV_ORACLE_COMMANDS` overrides it.
const COMMANDS: u64 = 20_000;

/// Number of commands sent before their replies are read.
const AT_ONCE: usize = 50;

/// A private Redis server in a temporary directory.
pub(super) struct Oracle {
    process: Child,
    dir: PathBuf,
    address: String,
}

impl Oracle {
    /// Starts a server on a free port. Returns `None` if `redis-server` is not installed.
    pub(super) fn start() -> Option<Oracle> {
        let probe = Command::new("redis-server").arg("--version").output();
        if !probe.is_ok_and(|output| output.status.success()) {
            skip("redis-server", "not found; Debian has it in redis-server");
            return None;
        }
        let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr());
        let address = free.expect("a free port");
        let port = address.port().to_string();
        let name = format!("tinykv-oracle-{}-{port}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&dir).expect("a directory");
        let process = Command::new("redis-server")
            .args([
                "--bind",
                "127.0.0.1",
                "--port",
                &port,
                "--save",
                "",
                "--dir",
            ])
            .arg(&dir)
            .stdout(Stdio::null())
            .spawn()
            .expect("it ran a moment ago");
        let address = address.to_string();
        Some(Oracle {
            process,
            dir,
            address,
        })
    }

    pub(super) fn connect(&mut self) -> Connection {
        loop {
            match Connection::open(&self.address) {
                Ok(connection) => return connection,
                Err(_) => {
                    let ended = self.process.try_wait().expect("our child");
                    assert_eq!(ended, None, "redis-server ended");
                    std::thread::yield_now();
                }
            }
        }
    }
}

impl Drop for Oracle {
    fn drop(&mut self) {
        // Errors are harmless: the process may have exited already, and the directory is temporary.
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// A random command generator, deterministic for a given seed.
struct Draw(u64);

impl Draw {
    fn next(&mut self, below: usize) -> usize {
        // xorshift64
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 16) as usize % below
    }

    fn of<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.next(words.len())]
    }

    /// Returns a random word for a template's placeholder.
    fn word(&mut self, place: &str) -> String {
        match place {
            "KEY" => self
                .of(&["k020a", "k020b", "k020c", "k020d", "k020e"])
                .to_owned(),
            // Includes keys in other regions, for commands that may span regions.
            "ANY" => self
                .of(&["k020a", "k045", "k065", "k120", "k165", "z"])
                .to_owned(),
            "VALUE" => self
                .of(&[
                    "",
                    "0",
                    "7",
                    "-3",
                    "12.5",
                    "hello world",
                    "9223372036854775807",
                    "010",
                    "ohmytext",
                    "mynewtext",
                    " 1",
                    "0.25",
                ])
                .to_owned(),
            "INT" => self
                .of(&[
                    "0",
                    "1",
                    "-1",
                    "3",
                    "-4",
                    "100",
                    "x",
                    "1.5",
                    "9223372036854775807",
                ])
                .to_owned(),
            "FLOAT" => self
                .of(&["0.5", "-1.25", "3", "1e2", "x", "", "2.0", "-0.75"])
                .to_owned(),
            "OFFSET" => self.of(&["0", "1", "5", "12", "-1", "x"]).to_owned(),
            // These times are far from the present, so that both servers agree on which keys have
            // expired.
            "SECONDS" => self
                .of(&["1000", "2000", "5000", "0", "-5", "x"])
                .to_owned(),
            "MILLIS" => self.of(&["4000000", "5000000", "0", "-5", "x"]).to_owned(),
            "LATER" => self.of(&["4000000000", "4100000000"]).to_owned(),
            // Sums of halves and quarters are exact on both servers.
            "DECIMAL" => "k020f".to_owned(),
            "MOMENT" => self
                .of(&[
                    "4000000000",
                    "4100000000",
                    "4200000000",
                    "1000",
                    "0",
                    "-7",
                    "x",
                ])
                .to_owned(),
            "NXXX" => self.of(&["NX", "XX", "nx", "FOO"]).to_owned(),
            "WHEN" => self.of(&["NX", "XX", "GT", "LT", "gt", "BAD"]).to_owned(),
            "PATTERN" => self
                .of(&["k020?", "*", "k0*", "[a-k]*c", "none"])
                .to_owned(),
            other => other.to_owned(),
        }
    }

    fn command(&mut self) -> Vec<String> {
        let template = self.of(TEMPLATES);
        let mut words: Vec<String> = template.split(' ').map(|it| self.word(it)).collect();
        // Occasionally drop or add a word.
        match self.next(60) {
            0 if words.len() > 1 => drop(words.pop()),
            1 => words.push(self.word("KEY")),
            _ => {}
        }
        words
    }
}

/// Command templates. [`Draw::word`] replaces the upper-case placeholders that it recognizes.
const TEMPLATES: &[&str] = &[
    "SET KEY VALUE",
    "SET KEY VALUE NXXX",
    "SET KEY VALUE GET",
    "SET KEY VALUE NXXX GET",
    "SET KEY VALUE EX SECONDS",
    "SET KEY VALUE PXAT MOMENT",
    "SET KEY VALUE EXAT MOMENT",
    "SET KEY VALUE EXAT MOMENT GET XX",
    "SET KEY VALUE KEEPTTL",
    "SET KEY VALUE KEEPTTL GET",
    "SET KEY VALUE EX 100 KEEPTTL",
    "SETNX KEY VALUE",
    "SETEX KEY SECONDS VALUE",
    "PSETEX KEY MILLIS VALUE",
    "GET KEY",
    "GETSET KEY VALUE",
    "GETDEL KEY",
    "GETEX KEY",
    "GETEX KEY PERSIST",
    "GETEX KEY EXAT LATER",
    "GETEX KEY EX 3000",
    "GETEX KEY NXXX",
    "GETRANGE KEY INT INT",
    "SUBSTR KEY INT INT",
    "SETRANGE KEY OFFSET VALUE",
    "STRLEN KEY",
    "APPEND KEY VALUE",
    "INCR KEY",
    "DECR KEY",
    "INCRBY KEY INT",
    "DECRBY KEY INT",
    "SET DECIMAL FLOAT",
    "SET DECIMAL FLOAT EX 1000",
    "GET DECIMAL",
    "INCRBYFLOAT DECIMAL FLOAT",
    "INCRBYFLOAT DECIMAL FLOAT",
    "INCRBYFLOAT DECIMAL FLOAT",
    "MSET ANY VALUE ANY VALUE",
    "MSETNX KEY VALUE KEY VALUE",
    "MGET ANY KEY ANY",
    "DEL ANY KEY",
    "UNLINK ANY",
    "EXISTS ANY ANY KEY",
    "TOUCH ANY KEY",
    "TYPE KEY",
    "EXPIRE KEY SECONDS",
    "EXPIRE KEY SECONDS NXXX",
    "PEXPIRE KEY MILLIS NXXX",
    "EXPIREAT KEY MOMENT",
    "EXPIREAT KEY MOMENT WHEN",
    "EXPIREAT KEY MOMENT WHEN WHEN",
    "PEXPIREAT KEY MOMENT WHEN",
    "PERSIST KEY",
    "TTL KEY",
    "EXPIRETIME KEY",
    "PEXPIRETIME KEY",
    "RENAME KEY KEY",
    "RENAMENX KEY KEY",
    "COPY KEY KEY",
    "COPY KEY KEY REPLACE",
    "COPY KEY KEY DB 0",
    "LCS KEY KEY",
    "LCS KEY KEY LEN",
    "LCS KEY KEY IDX WITHMATCHLEN MINMATCHLEN INT",
    "RPUSH ANY VALUE VALUE",
    "LPOP ANY",
    "LMOVE ANY ANY LEFT RIGHT",
    "LRANGE ANY INT INT",
    "HSET KEY VALUE VALUE",
    "HGET KEY VALUE",
    "ZADD ANY FLOAT VALUE",
    "ZPOPMIN ANY",
    "EVAL return(redis.call('type',KEYS[1])) 1 ANY",
    "PUBLISH KEY VALUE",
    "SELECT OFFSET",
    "KEYS PATTERN",
    "PING",
    "ECHO VALUE",
    "SELECT 0",
    "AUTH VALUE",
    "AUTH default VALUE",
    "AUTH VALUE VALUE",
    "MULTI",
    "MULTI",
    "EXEC",
    "EXEC",
    "EXEC",
    "DISCARD",
    "WATCH KEY",
    "WATCH KEY KEY",
    "UNWATCH",
    "NOSUCH VALUE KEY",
    "COMMAND GETKEYS MSET KEY VALUE KEY VALUE",
    "CLIENT GETNAME",
    "CLIENT FOO",
    "OBJECT FOO KEY",
    "CONFIG GET appendonly1",
];

/// Commands that stay outside transactions. TinyKV refuses `AUTH` there, and the order of `KEYS` is ignored
/// only in its own reply.
const NOT_QUEUED: [&str; 2] = ["AUTH", "KEYS"];

/// Returns whether two replies are equal, ignoring clock differences and the order of keys.
fn is_same(words: &[String], ours: &Answer, theirs: &Answer) -> bool {
    match (words[0].as_str(), ours, theirs) {
        ("KEYS", Answer::Array(ours), Answer::Array(theirs)) => {
            let sorted = |keys: &[Answer]| {
                let mut keys: Vec<String> = keys.iter().map(|key| format!("{key:?}")).collect();
                keys.sort();
                keys
            };
            sorted(ours) == sorted(theirs)
        }
        // A second may have passed between the two executions, even within a transaction.
        (_, Answer::Integer(ours), Answer::Integer(theirs)) => {
            ours == theirs || (*ours > 500 && (ours - theirs).abs() <= relative(*ours))
        }
        (_, Answer::Array(ours), Answer::Array(theirs)) => {
            let mut pairs = ours.iter().zip(theirs);
            ours.len() == theirs.len() && pairs.all(|(ours, theirs)| is_same(words, ours, theirs))
        }
        _ => ours == theirs,
    }
}

/// Returns the tolerance for a clock-derived number: 5 s, expressed in seconds or milliseconds.
fn relative(number: i64) -> i64 {
    match number {
        1_000_000_000_000.. => 5_000,
        _ => 5,
    }
}

#[test]
fn replies_to_random_commands_match_redis() {
    let Some(mut oracle) = Oracle::start() else {
        return;
    };
    let cluster = cluster();
    let number = |name: &str, default| match std::env::var(name) {
        Ok(text) => text.parse().expect("a number"),
        Err(_) => default,
    };
    let (commands, seed) = (
        number("TINYKV_ORACLE_COMMANDS", COMMANDS),
        number("TINYKV_ORACLE_SEED", 0x5EED),
    );
    let mut ours = Connection::open(&cluster.resp()[0]).expect("a server");
    let mut theirs = oracle.connect();
    let compared = compare(&mut ours, &mut theirs, Draw(seed), commands);
    let compared = compared.unwrap_or_else(|error| panic!("{error}\n{}", cluster.logs()));
    println!("{compared} commands were answered alike, seed {seed}");
}

fn compare(
    ours: &mut Connection,
    theirs: &mut Connection,
    mut draw: Draw,
    commands: u64,
) -> io::Result<u64> {
    let (mut compared, mut is_queueing, mut must_begin) = (0, false, false);
    let mut recent: Vec<String> = Vec::new();
    while compared < commands {
        let mut batch = Vec::new();
        let mut bytes = Vec::new();
        while batch.len() < AT_ONCE {
            let words = if must_begin {
                vec!["MULTI".to_owned()]
            } else {
                draw.command()
            };
            // Setting a watched key to its current value counts as a change in Redis, but not in
            // TinyKV.
            must_begin = words[0] == "WATCH" && !is_queueing;
            match words[0].as_str() {
                "MULTI" if words.len() == 1 => is_queueing = true,
                "EXEC" | "DISCARD" if words.len() == 1 => is_queueing = false,
                name if is_queueing && NOT_QUEUED.contains(&name) => continue,
                _ => {}
            }
            let raw: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            bytes.write_all(&command(&raw))?;
            batch.push(words);
        }
        ours.send(&bytes)?;
        theirs.send(&bytes)?;
        for words in batch {
            let (our, their) = (ours.read()?, theirs.read()?);
            recent.push(format!("{words:?}: {our:?}"));
            if !is_same(&words, &our, &their) {
                let from = recent.len().saturating_sub(40);
                return Err(io::Error::other(format!(
                    "{words:?}: ours {our:?}, theirs {their:?}; before it:\n{}",
                    recent[from..].join("\n")
                )));
            }
            compared += 1;
        }
    }
    Ok(compared)
}
