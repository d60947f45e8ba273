//! `import --follow`, from servers that the test starts.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tinykv_env::Prng;
use tinykv_harness::Cluster;
use tinykv_harness::resp::{Answer, Connection, command};
use tinykv_harness::scenario::JobQueue;

use super::from_redis::Server;
use super::{LIBRARY, run, start};

/// Writes, most of which show if they are repeated. `#` is a random digit, and `?` a random type's prefix.
const WRITES: &str = "INCR k#;APPEND k# #;SET k# # EX 9000;SETBIT k# # 1;INCRBYFLOAT k# 0.5;MSET k# # k# #;\
    RPUSH l# # # #;LPOP l#;LMOVE l# l# LEFT RIGHT;LINSERT l# BEFORE # #;SORT l# STORE l#;SADD s# # # #;SPOP s#;\
    SMOVE s# s# #;SUNIONSTORE s# s# s#;HINCRBY h# f# #;HDEL h# f#;ZINCRBY z# # m#;ZPOPMIN z#;ZUNIONSTORE z# 2 z# s#;\
    XADD x# MAXLEN ~ 5 * f #;XGROUP CREATE x# g 0;XREADGROUP GROUP g c# COUNT 1 STREAMS x# >;XAUTOCLAIM x# g c# 0 0;\
    DEL ?#;RENAME l# l#;COPY h# h# REPLACE;MOVE ?# 15;EXPIRE ?# 9000;PERSIST ?#;PUBLISH news #;SELECT 0;SELECT 15;\
    EVAL redis.call('INCR','k#')redis.call('RPUSH','l#',redis.call('TIME')[2]) 0";

/// A program whose output is read by lines, and which is killed when it is dropped.
pub(super) struct Process {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn start(command: &mut Command) -> Process {
        let piped = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = piped.spawn().expect("the program starts");
        Process {
            lines: BufReader::new(child.stdout.take().expect("piped")).lines(),
            child,
        }
    }

    /// Starts an importer, and waits until it is past the snapshot.
    pub(super) fn follow(cluster: &Cluster, line: &str) -> Process {
        let mut command = Command::new(cluster.binary());
        command.args([
            "-u",
            &cluster.placements().join(","),
            "-o",
            "json",
            "--timeout",
            "30",
        ]);
        let mut importer = Process::start(command.args(line.split(' ')));
        importer.wait_for("state");
        importer
    }

    pub(super) fn wait_for(&mut self, text: &str) {
        let is_found = self.lines.any(|line| line.expect("text").contains(text));
        assert!(is_found, "no `{text}`: {}", self.errors());
    }

    fn errors(&mut self) -> String {
        let mut text = String::new();
        self.child
            .stderr
            .take()
            .expect("piped")
            .read_to_string(&mut text)
            .expect("text");
        text
    }

    pub(super) fn assert_exit(mut self, code: i32, sentence: &str) {
        drop(self.child.stdin.take());
        self.lines.by_ref().for_each(drop);
        let (errors, status) = (self.errors(), self.child.wait().expect("our child"));
        assert!(
            status.code() == Some(code) && errors.contains(sentence),
            "{status}: {errors}"
        );
    }

    /// Presses Ctrl-C, and expects the move to complete with this warning.
    pub(super) fn complete(self, warning: &str) {
        self.complete_with(0, warning);
    }

    /// Like [`Process::complete`], with another exit code.
    pub(super) fn complete_with(mut self, code: i32, warning: &str) {
        let process = Pid::from_raw(self.child.id().cast_signed());
        kill(process, Signal::SIGINT).expect("a process of the test");
        self.wait_for("complete");
        self.assert_exit(code, warning);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _may_have_ended = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Starts a server without a password, which sends its snapshot at once.
fn source(program: &str, cluster: &Cluster) -> Option<(Server, Connection, String)> {
    source_with(program, cluster, "")
}

/// Like [`source`], with further arguments.
pub(super) fn source_with(
    program: &str,
    cluster: &Cluster,
    arguments: &str,
) -> Option<(Server, Connection, String)> {
    let (server, mut connection, address) = Server::start_with(
        program,
        cluster,
        &Vec::from_iter(arguments.split_whitespace()),
    )?;
    run(
        &mut connection,
        "ACL SETUSER default nopass; CONFIG SET repl-diskless-sync-delay 0; CONFIG SET repl-backlog-size 64mb",
    );
    Some((server, connection, address))
}

pub(super) fn write_randomly(connection: &mut Connection, random: &mut Prng, count: usize) {
    let templates = Vec::from_iter(WRITES.split(';'));
    for _ in 0..count {
        let line = random
            .pick(&templates)
            .expect("not empty")
            .bytes()
            .map(|byte| match byte {
                b'#' => b'0' + random.below(4) as u8,
                b'?' => *random.pick(b"klshzx").expect("not empty"),
                byte => byte,
            });
        let line = Vec::from_iter(line);
        connection
            .send(&command(&Vec::from_iter(line.split(|it| *it == b' '))))
            .expect("sent");
        connection.read().expect("a reply");
    }
}

pub(super) fn texts(answer: &Answer) -> Vec<String> {
    match answer {
        Answer::Array(items) => items.iter().flat_map(texts).collect(),
        Answer::Bulk(bytes) => vec![bytes.escape_ascii().to_string()],
        Answer::Simple(text) => vec![text.clone()],
        Answer::Error(_) => Vec::new(),
        other => vec![format!("{other:?}")],
    }
}

/// Returns the contents of all keys, and whether they expire.
fn everything(connection: &mut Connection) -> BTreeMap<String, Vec<String>> {
    let mut call = |words: &[&str]| texts(&connection.call(words).expect("a reply"));
    let mut all = BTreeMap::new();
    for database in ["15", "0"] {
        call(&["SELECT", database]);
        // This key of BullMQ lives for 30 s, so it may expire between two readings.
        for key in call(&["KEYS", "*"])
            .iter()
            .filter(|it| !it.ends_with(":stalled-check"))
        {
            let mut contents = match call(&["TYPE", key])[0].as_str() {
                "string" => call(&["GET", key]),
                "list" => call(&["LRANGE", key, "0", "-1"]),
                "set" => call(&["SORT", key]),
                "zset" => call(&["ZRANGE", key, "0", "-1", "WITHSCORES"]),
                "stream" => [
                    call(&["XRANGE", key, "-", "+"]),
                    call(&["XPENDING", key, "g"]),
                ]
                .concat(),
                _ => {
                    let mut fields =
                        Vec::from_iter(call(&["HGETALL", key]).chunks(2).map(|it| it.join("=")));
                    fields.sort();
                    fields
                }
            };
            contents.extend(
                call(&["TTL", key])
                    .into_iter()
                    .filter(|it| it.contains('-')),
            );
            all.insert(format!("{database}/{key}"), contents);
        }
    }
    all
}

pub(super) fn assert_equal(one: &mut Connection, other: &mut Connection) {
    let (one, other) = (everything(one), everything(other));
    for key in one.keys().chain(other.keys()) {
        assert_eq!(one.get(key), other.get(key), "{key}");
    }
}

#[test]
fn a_busy_redis_is_moved_across_two_kills_and_back() {
    let (cluster, mut tinykv) = start(1);
    let Some((_redis, mut redis, address)) = source("redis-server", &cluster) else {
        return;
    };
    cluster.ctl_ok(&["region", "split", "--raw", "bull:jobs:m"]);
    let has_bullmq =
        crate::within_limit(async { Ok::<_, String>(JobQueue::Bullmq.is_installed().await) });
    let mut jobs =
        has_bullmq.then(|| Process::start(JobQueue::Bullmq.driver(&address).as_std_mut()));
    if jobs.is_none() {
        tinykv_harness::skip("BullMQ during a move", "run .ci/install");
    }
    let (follow, random) = (
        format!("import redis://{address} --follow"),
        &mut Prng::new(1),
    );
    let mut importer = None;
    for round in 0..3 {
        drop(importer.take());
        write_randomly(&mut redis, random, 200);
        importer = Some(Process::follow(&cluster, &follow));
        if let Some(jobs) = &mut jobs {
            writeln!(jobs.child.stdin.as_mut().expect("piped"), "20").expect("written");
            jobs.wait_for(&format!("added {}", 20 * round));
        }
        for _ in 0..10 {
            write_randomly(&mut redis, random, 20);
            run(&mut redis, "INCR counter; WAIT 1 5");
        }
    }
    jobs.into_iter().for_each(|it| it.assert_exit(0, ""));
    importer.expect("started").complete("");
    assert!(texts(&run(&mut redis, "INFO stats")[0])[0].contains("sync_partial_ok:2"));
    assert_equal(&mut tinykv, &mut redis);
    cluster.assert_refused(&follow, "the cluster has keys");

    write_randomly(&mut tinykv, random, 50);
    run(&mut redis, "FLUSHALL");
    cluster.json(&format!("export redis://{address}"));
    assert_equal(&mut tinykv, &mut redis);
}

#[test]
fn writes_that_cannot_be_repeated_here_are_copied() {
    let (cluster, mut tinykv) = start(1);
    let Some((_valkey, mut valkey, address)) = source("valkey-server", &cluster) else {
        return;
    };
    let follow = format!("import redis://{address} --follow");
    run(&mut valkey, "HSETEX flushed EX 9000 FIELDS 1 a 1");
    let first = Process::follow(&cluster, &follow);
    let second = Process::follow(&cluster, &follow);
    valkey
        .call(&["FUNCTION", "LOAD", LIBRARY])
        .expect("a reply");
    first.assert_exit(1, "another import");
    run(
        &mut valkey,
        "FLUSHALL; SET session data EX 9000; SELECT 15; SET a 1; FLUSHDB; SELECT 0; WAIT 1 0; SETRANGE huge 9000000 x",
    );
    second.assert_exit(1, "`huge` of database 0: a value is longer than 8 MiB");

    // The session expires in the cluster before its renewal arrives.
    assert_eq!(
        run(&mut tinykv, "PEXPIREAT session 1"),
        [Answer::Integer(1)]
    );
    run(
        &mut valkey,
        "DEL huge; EXPIRE session 8000; HSETEX hash EX 9000 FIELDS 1 a 1; SET  empty; DEL ",
    );
    run(&mut valkey, &format!("RPUSH long{}", " item".repeat(600)));
    Process::follow(&cluster, &follow).complete("HSETEX");
    assert_equal(&mut tinykv, &mut valkey);
    let reads = "FCALL price 0; HPEXPIRETIME hash FIELDS 1 a; EXISTS session";
    assert_eq!(run(&mut tinykv, reads), run(&mut valkey, reads));
}

#[test]
fn a_source_that_refuses_or_goes_away_is_reported() {
    let (cluster, mut tinykv) = start(1);
    let Some((server, mut redis, address)) = source("redis-server", &cluster) else {
        return;
    };
    let replace = format!("import redis://{address} --follow --replace");
    run(&mut tinykv, "SET old 1");
    run(&mut redis, "SET new 1; ACL SETUSER default -psync -dump");
    cluster.assert_refused(&replace, "it refuses DUMP");
    run(&mut redis, "ACL SETUSER default +dump");
    cluster.assert_refused(&replace, "it refuses replication: NOPERM");
    assert_eq!(run(&mut tinykv, "GET old"), [Answer::bulk("1")]);
    run(
        &mut redis,
        "ACL SETUSER default +psync; CONFIG SET repl-diskless-sync no",
    );
    let importer = Process::follow(&cluster, &replace);
    drop(server);
    importer.assert_exit(2, &format!("Redis at {address}"));

    // With this file, the next server would continue the same history.
    std::fs::remove_file(cluster.log_dir().join("dump.rdb")).expect("the snapshot was saved");
    let (_other, _, address) = source("redis-server", &cluster).expect("it ran before");
    cluster.assert_refused(
        &format!("import redis://{address} --follow"),
        "no longer has the writes",
    );
    assert_eq!(
        run(&mut tinykv, "GET old; GET new"),
        [Answer::Null, Answer::bulk("1")]
    );
}
