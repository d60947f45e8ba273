//! `import redis://` and `import dump.rdb`, from servers that the test starts.

use std::assert_matches;
use std::process::{Child, Command, Stdio};

use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, free_ports, skip};

use super::files::spawn;
use super::{LIBRARY, contents, fill, run, start};

/// A server with the password `se/cret`, which ends with the test.
pub(super) struct Server(Child);

impl Server {
    /// Returns the server, a connection and the address, or `None` if the program is missing.
    pub(super) fn start(program: &str, cluster: &Cluster) -> Option<(Server, Connection, String)> {
        Server::start_with(program, cluster, &[])
    }

    /// Like [`Server::start`], with further arguments.
    pub(super) fn start_with(
        program: &str,
        cluster: &Cluster,
        arguments: &[&str],
    ) -> Option<(Server, Connection, String)> {
        let port = free_ports(1).expect("a port")[0].to_string();
        let process = Command::new(program)
            .args(["--bind", "127.0.0.1", "--port", &port, "--save", ""])
            .args(["--requirepass", "se/cret", "--databases", "17"])
            .args(arguments)
            .current_dir(cluster.log_dir())
            .stdout(Stdio::null())
            .spawn();
        let mut server = Server(process.inspect_err(|_| skip(program, "not found")).ok()?);
        let address = format!("127.0.0.1:{port}");
        loop {
            if let Ok(mut connection) = Connection::open(&address) {
                run(&mut connection, "AUTH se/cret");
                return Some((server, connection, address));
            }
            assert_eq!(server.0.try_wait().expect("our child"), None);
            std::thread::yield_now();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _may_have_ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn a_running_redis_is_imported() {
    let (cluster, mut tinykv) = start(1);
    let Some((_redis, mut redis, address)) = Server::start("redis-server", &cluster) else {
        return;
    };
    fill(&mut redis);
    let import = format!("import redis://default:se%2Fcret@{address}");
    cluster.json(&format!("{import} --check"));
    cluster.json(&format!("{import}/3"));
    assert_eq!(cluster.json("count")["count"], 2);
    for _ in 0..2 {
        cluster.json(&import);
        assert_eq!(contents(&mut tinykv), contents(&mut redis));
    }

    assert_writes_are_noticed(&cluster, &mut redis, &import);

    run(&mut redis, "SETRANGE huge 9000000 x; SET later 1 EX 1000");
    cluster.assert_refused(
        &import,
        "`huge` of database 0: a value is longer than 8 MiB",
    );
    assert_matches!(
        run(&mut tinykv, "TTL later")[0],
        Answer::Integer(800..=1_030)
    );
    let before = contents(&mut tinykv);
    run(
        &mut redis,
        "LPOP k:list; EVAL redis.call('RPUSH','k:list',redis.call('GET','huge')) 0",
    );
    cluster.assert_refused(&import, "`k:list` of database 0");
    assert_eq!(contents(&mut tinykv), before);
    run(&mut redis, "SELECT 16; SET a b");
    cluster.assert_refused(&import, "database 16 has keys");
    cluster.assert_refused(&format!("{import} --skip 1"), "--skip needs a file");
    for (start, sentence) in [
        ("redis://", "a password is required"),
        ("redis://:secret@", "the login was refused"),
        ("redis://:se/cret@", "percent-encode"),
        ("reddis://:secret@", "no other URLs"),
    ] {
        let told = cluster
            .ctl(&["import", &format!("{start}{address}")])
            .stderr;
        let told = String::from_utf8_lossy(&told);
        assert!(told.contains(sentence) && !told.contains("cret"), "{told}");
    }

    let Some((_valkey, mut valkey, address)) = Server::start("valkey-server", &cluster) else {
        return;
    };
    fill(&mut valkey);
    run(
        &mut valkey,
        "HEXPIRE k:hash 9000 FIELDS 1 f7; HEXPIRE k:~ 8000 FIELDS 1 a",
    );
    cluster.json(&format!(
        "import redis://{address} --redis-password se/cret"
    ));
    let expiries = "HPEXPIRETIME k:hash FIELDS 2 f7 f8; HPEXPIRETIME k:~ FIELDS 2 a z";
    assert_eq!(run(&mut tinykv, expiries), run(&mut valkey, expiries));
}

/// Imports while a client writes, saves, or does both, and from a server that hides its counters.
fn assert_writes_are_noticed(cluster: &Cluster, redis: &mut Connection, import: &str) {
    for (commands, flag, is_complete) in [
        ("INCR hits", "", false),
        ("INCR hits", " --allow-writes", true),
        ("INCR hits; SAVE", "", false),
        ("GET hits; SAVE", "", true),
    ] {
        let mut child = spawn(cluster, &format!("{import}{flag}"));
        while child.try_wait().expect("our child").is_none() {
            run(redis, commands);
        }
        let ended = child.wait_with_output().expect("it has ended");
        let is_reported =
            String::from_utf8_lossy(&ended.stderr).contains("was written during the copy");
        let expected = (Some(i32::from(!is_complete)), !is_complete);
        assert_eq!(
            (ended.status.code(), is_reported),
            expected,
            "{commands}: {ended:?}"
        );
    }
    // A later server would load the file.
    std::fs::remove_file(cluster.log_dir().join("dump.rdb")).expect("it was saved");
    run(redis, "ACL SETUSER default -info");
    cluster.assert_refused(
        &format!("{import}/0"),
        "does not show whether it was written",
    );
    run(redis, "ACL SETUSER default +info");
}

#[test]
fn an_rdb_file_is_imported_unless_it_is_damaged() {
    let (cluster, mut tinykv) = start(1);
    let Some((_redis, mut redis, address)) = Server::start("redis-server", &cluster) else {
        return;
    };
    fill(&mut redis);
    redis.call(&["FUNCTION", "LOAD", LIBRARY]).expect("a reply");
    run(&mut redis, "PFADD visitors a b c; SAVE");
    let file = std::fs::read(cluster.log_dir().join("dump.rdb")).expect("a snapshot");
    let (body, checksum) = file.split_at(file.len() - 8);
    let damaged: [(&[&[u8]], _); 5] = [
        (&[&file[..file.len() / 2]], "cut off"),
        (&[body, b"12345678"], "checksum"),
        (&[b"REDIS0099", &file[9..]], "RDB version 99"),
        (
            &[&body[..body.len() - 1], b"\0\x01k\x80\xff\0\0\0", checksum],
            "a length",
        ),
        (&[&file, b"*1\r\n$8\r\nFLUSHALL\r\n"], "AOF"),
    ];
    for (parts, sentence) in damaged {
        std::fs::write(cluster.log_dir().join("bad"), parts.concat()).expect("written");
        cluster.assert_refused("import bad", sentence);
    }
    assert_eq!(cluster.json("count")["count"], 0);
    cluster.json("import dump.rdb");
    assert_eq!(contents(&mut tinykv), contents(&mut redis));
    assert_eq!(
        run(&mut tinykv, "PFCOUNT visitors; FCALL price 0"),
        [3, 7].map(Answer::Integer)
    );

    run(&mut tinykv, "FUNCTION FLUSH");
    run(
        &mut redis,
        "FLUSHALL; ACL SETUSER ada; CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru",
    );
    let told = cluster
        .ctl(&["import", &format!("redis://:se%2Fcret@{address}")])
        .stderr;
    let told = String::from_utf8_lossy(&told);
    assert!(
        told.contains(": ada") && told.contains("allkeys-lru"),
        "{told}"
    );
    run(&mut tinykv, "FCALL price 0");

    run(
        &mut redis,
        "SETRANGE huge 9000000 x; SET later 1; SELECT 16; SET far 1; SAVE",
    );
    cluster.assert_refused("import --check dump.rdb", "`far` of database 16");
    cluster.assert_refused("import dump.rdb", "`huge` of database 0");
    assert_eq!(run(&mut tinykv, "GET later"), [Answer::bulk("1")]);
}
