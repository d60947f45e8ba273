//! Moves from a current Redis, and from servers with the settings that affect a client or a replica.

use nix::sys::signal::Signal;
use tinykv_env::Prng;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, free_ports, pause_between_polls};

use super::follow::{Process, assert_equal, source_with, texts, write_randomly};
use super::{LIBRARY, run, start};

/// The name under which `.ci/install` links Redis 8.8.
const REDIS_8: &str = "redis-server-8";

/// Checks the exit code of a command and a part of its warnings or its error, and returns all of them.
fn assert_reports(cluster: &Cluster, line: &str, code: i32, sentence: &str) -> String {
    let output = cluster.ctl(&Vec::from_iter(line.split(' ')));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(code) && errors.contains(sentence),
        "{line}: {output:?}"
    );
    errors.into_owned()
}

fn wait_for_info(redis: &mut Connection, text: &str) {
    let has_text = (0..600).any(|_| {
        pause_between_polls();
        texts(&run(redis, "INFO")[0])[0].contains(text)
    });
    assert!(has_text, "{text}");
}

#[test]
fn a_current_redis_is_moved() {
    let (cluster, mut tinykv) = start(1);
    let Some((_redis, mut redis, address)) = source_with(REDIS_8, &cluster, "") else {
        return;
    };
    let (import, random) = (format!("import redis://{address}"), &mut Prng::new(2));
    write_randomly(&mut redis, random, 200);
    let mut importer = Process::follow(&cluster, &format!("{import} --follow"));
    write_randomly(&mut redis, random, 200);
    run(
        &mut redis,
        "SET a 1; SET a 2 IFEQ 1; MSETEX 1 b 1 EX 9000; BITOP DIFF c a b; HINCRBYFLOAT h f 1.5",
    );
    importer.wait_for("\"skipped\":false");
    run(&mut redis, "XADD once IDMP producer 1 * f v");
    importer.wait_for("\"skipped\":true");
    importer.complete_with(1, "the ids of producers");
    assert_equal(&mut tinykv, &mut redis);

    run(
        &mut redis,
        "XADD q 1 f v; XADD q 2 f v; XGROUP CREATE q g 0; XREADGROUP GROUP g c STREAMS q >; XNACK q g FAIL IDS 1 2",
    );
    run(
        &mut redis,
        "ARSET array 0 a 1 3.5 long-enough-for-the-heap; ARINSERT array b; SAVE",
    );
    for line in [&import, "import dump.rdb"] {
        cluster.assert_refused(line, "`array` of database 0: the type array");
        let claimed = run(&mut tinykv, "XAUTOCLAIM q g other 9000000 0 JUSTID; DEL q");
        assert_eq!(texts(&claimed[0]), ["0-0", "2-0"], "{line}");
    }
    cluster.assert_refused(
        &format!("{import} --check --follow --replace"),
        "the type array",
    );
    cluster.assert_refused(
        &format!("{import} --check --follow"),
        "the cluster has keys",
    );
    assert_eq!(run(&mut tinykv, "EXISTS q"), [Answer::Integer(0)]);
}

#[test]
fn renamed_commands_are_applied_or_end_the_move() {
    let (cluster, mut tinykv) = start(1);
    let renamed = "--rename-command FLUSHDB secret1 --rename-command INCR secret2 \
        --rename-command SWAPDB secret3 --rename-command FUNCTION secret4 --enable-debug-command yes";
    let Some((_redis, mut redis, address)) = source_with("redis-server", &cluster, renamed) else {
        return;
    };
    let follow = format!("import redis://{address} --follow");
    run(&mut redis, "SET old 1; ACL SETUSER default -command");
    assert_reports(&cluster, &format!("{follow} --check"), 0, "refuses COMMAND");
    let importer = Process::follow(&cluster, &follow);
    run(&mut redis, "secret1 ASYNC; secret2 new; SECRET2 new");
    importer.assert_exit(1, "allow COMMAND");
    run(&mut redis, "ACL SETUSER default +command");
    redis.call(&["secret4", "LOAD", LIBRARY]).expect("a reply");
    Process::follow(&cluster, &follow).complete("");
    assert_equal(&mut tinykv, &mut redis);
    run(&mut tinykv, "FCALL price 0");

    let importer = Process::follow(&cluster, &format!("{follow} --replace"));
    run(&mut redis, "DEBUG REPLICATE LOLWUT");
    importer.assert_exit(1, "LOLWUT, which TinyKV lacks");
    drop(Process::follow(&cluster, &format!("{follow} --replace")));
    run(&mut redis, "secret3 0 1");
    assert!(!assert_reports(&cluster, &follow, 1, "SWAPDB").contains("secret"));
    assert_reports(
        &cluster,
        &format!("import redis://{address} --check"),
        1,
        "functions are not imported",
    );
}

#[test]
fn a_server_with_tls_gets_a_certificate() {
    let (cluster, mut tinykv) = start(1);
    cluster.ctl_ok(&["cert", "init", "--host", "127.0.0.1"]);
    let port = free_ports(1).expect("a port")[0];
    let settings = format!(
        "--tls-port {port} --tls-ca-cert-file certs/ca.crt --tls-cert-file \
         certs/process.crt --tls-key-file certs/process.key"
    );
    let Some((_redis, mut redis, _)) = source_with("redis-server", &cluster, &settings) else {
        return;
    };
    let url = format!("rediss://127.0.0.1:{port} --redis-ca certs/ca.crt");
    let identified = format!("{url} --redis-cert certs/admin.crt --redis-key certs/admin.key");
    for protocol in ["TLSv1.2", "TLSv1.3"] {
        run(
            &mut redis,
            &format!("CONFIG SET tls-protocols {protocol}; INCR a"),
        );
        assert_reports(&cluster, &format!("import {url}"), 2, "--redis-cert");
        cluster.json(&format!("import {identified}"));
        assert_equal(&mut tinykv, &mut redis);
    }
    cluster.json(&format!("import {identified} --check --follow --replace"));
    run(&mut redis, "FLUSHALL");
    cluster.json(&format!("export {identified}"));
    assert_equal(&mut tinykv, &mut redis);
    assert_reports(
        &cluster,
        &format!("import redis://127.0.0.1:{port}"),
        2,
        "use rediss://",
    );
    cluster.assert_refused(
        &format!("import {url} --redis-cert certs/admin.crt"),
        "--redis-key",
    );
}

#[test]
fn a_move_outlasts_timeouts_long_scripts_and_full_memory() {
    let (mut cluster, mut tinykv) = start(1);
    let settings = "--rdbchecksum no --rdbcompression no --list-compress-depth 1 --list-max-listpack-size 1 --io-threads 2 \
        --repl-ping-replica-period 3600 --busy-reply-threshold 10 --maxmemory-clients 1mb --appendonly yes";
    let Some((_redis, mut redis, address)) = source_with(REDIS_8, &cluster, settings) else {
        return;
    };
    write_randomly(&mut redis, &mut Prng::new(3), 200);
    let mut importer = Process::follow(&cluster, &format!("import redis://{address} --follow"));
    importer.wait_for("in_sync");
    let script =
        "local start = redis.call('TIME')[1] while redis.call('TIME')[1] - start < 2 do end";
    redis.call(&["EVAL", script, "0"]).expect("a reply");

    // The importer waits for the store, until Redis has closed two idle connections one after the other.
    cluster
        .signal(Node::Store(0), Signal::SIGSTOP)
        .expect("it runs");
    run(
        &mut redis,
        "INCR copied; SETRANGE large 2000000 x; CONFIG SET maxmemory 1 timeout 2 repl-timeout 4",
    );
    for _ in 0..2 {
        assert!(
            Connection::open(&address)
                .and_then(|mut it| it.is_closed())
                .expect("closed")
        );
    }
    let mut redis = Connection::open(&address).expect("it listens");
    run(&mut redis, "CONFIG SET timeout 0; CLIENT NO-EVICT on");
    cluster
        .signal(Node::Store(0), Signal::SIGCONT)
        .expect("it runs");
    importer.complete("");
    run(&mut redis, "CONFIG SET maxmemory 0");
    assert_equal(&mut tinykv, &mut redis);
}

#[test]
fn import_check_names_unsupported_redis_settings() {
    let (cluster, _) = start(1);
    let Some((_redis, mut redis, address)) = source_with("redis-server", &cluster, "") else {
        return;
    };
    let check = format!("import redis://{address} --check");
    for name in ["psync", "replconf", "dump"] {
        run(&mut redis, &format!("ACL SETUSER default +@all -{name}"));
        assert_reports(&cluster, &check, 0, "--follow would fail");
        cluster.assert_refused(&format!("{check} --follow"), name);
    }
    run(
        &mut redis,
        "ACL SETUSER default +@all; CONFIG SET min-replicas-to-write 1",
    );
    redis
        .call(&[
            "CONFIG",
            "SET",
            "client-output-buffer-limit",
            "normal 1mb 0 0",
        ])
        .expect("a reply");
    let warnings = assert_reports(&cluster, &check, 0, "min-replicas-to-write");
    assert!(
        warnings.contains("buffer-limit normal") && !warnings.contains("would fail"),
        "{warnings}"
    );
    wait_for_info(&mut redis, "sync_full:0");
    run(&mut redis, "CONFIG SET maxclients 1");
    cluster.assert_refused(
        &format!("{check} --redis-password any"),
        "max number of clients",
    );

    let file = b"REDIS0010\xf5\x0b#!js name=a\xff\0\0\0\0\0\0\0\0";
    std::fs::write(cluster.log_dir().join("js.rdb"), file).expect("written");
    cluster.assert_refused("import js.rdb --check", "`#!js name=a` cannot be imported");
}

#[test]
fn a_replica_is_followed_only_while_it_gets_all_writes() {
    let (cluster, mut tinykv) = start(1);
    let Some((server, mut primary, address)) = source_with("redis-server", &cluster, "") else {
        return;
    };
    let (_replica, mut replica, own) =
        source_with("redis-server", &cluster, "").expect("it ran before");
    run(
        &mut replica,
        &format!(
            "CONFIG SET replica-read-only no; REPLICAOF {}",
            address.replace(':', " ")
        ),
    );
    wait_for_info(&mut replica, "master_link_status:up");
    let follow = format!("import redis://{own} --follow --replace");
    cluster.assert_refused(&follow, "replica-read-only");
    run(&mut replica, "CONFIG SET replica-read-only yes");
    let importer = Process::follow(&cluster, &follow);
    run(&mut primary, "INCR a; WAIT 1 0");
    importer.complete("is a replica");
    assert_equal(&mut tinykv, &mut primary);

    let importer = Process::follow(&cluster, &follow);
    drop(server);
    importer.assert_exit(1, "has lost its primary");
    run(&mut replica, "CONFIG SET replica-serve-stale-data no");
    cluster.assert_refused(&follow, "MASTERDOWN");
}
