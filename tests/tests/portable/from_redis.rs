//! `import redis://`, from servers that the test starts.

use std::process::{Child, Command, Stdio};

use tinykv_cluster::resp::{Answer, Connection};
use tinykv_cluster::{Cluster, free_ports, skip};

use super::{contents, fill, run, start};

/// A server with the password `se/cret`, which ends with the test.
struct Server(Child);

impl Server {
    /// Returns the server, a connection and the address, or `None` if the program is missing.
    fn start(program: &str, cluster: &Cluster) -> Option<(Server, Connection, String)> {
        let port = free_ports(1).expect("a port")[0].to_string();
        let process = Command::new(program)
            .args(["--bind", "127.0.0.1", "--port", &port, "--save", ""])
            .args(["--requirepass", "se/cret", "--databases", "17"])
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

    run(&mut redis, "SETRANGE huge 9000000 x; SET later 1 EX 1000");
    cluster.assert_refused(
        &import,
        "`huge` of database 0: a value is longer than 8 MiB",
    );
    assert!(matches!(
        run(&mut tinykv, "TTL later")[0],
        Answer::Integer(800..=1_030)
    ));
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
