//! Tests the distribution's unmodified `redis-cli` and `redis-benchmark`.

use std::io::Write;
use std::process::{Command, Stdio};

use tinykv_harness::{Cluster, scenario};

use super::{cluster, key, skip};
use crate::{binary, within_limit};

/// Returns whether a program is installed, and reports a skip if it is not.
fn is_there(program: &str) -> bool {
    let probe = Command::new(program).arg("--version").output();
    let there = probe.is_ok_and(|output| output.status.success());
    if !there {
        skip(program, "not found; Debian has it in redis-tools");
    }
    there
}

/// Runs a program with `input` on its standard input, and returns its output.
fn run(program: &str, address: &str, arguments: &[&str], input: &str) -> String {
    let (host, port) = address.rsplit_once(':').expect("host:port");
    let mut child = Command::new(program)
        .args(["-h", host, "-p", port])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it ran a moment ago");
    let mut stdin = child.stdin.take().expect("piped");
    stdin.write_all(input.as_bytes()).expect("it reads");
    drop(stdin);
    let output = child.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {text}{errors}"
    );
    text + &errors
}

fn cli(address: &str, arguments: &[&str]) -> String {
    run("redis-cli", address, arguments, "")
        .trim_end()
        .to_owned()
}

#[test]
fn redis_cli_works_on_any_store() {
    if !is_there("redis-cli") {
        return;
    }
    let cluster = cluster();
    let servers = cluster.resp();
    for (number, server) in servers.iter().enumerate() {
        // Send every store keys from all regions, regardless of where their leaders are.
        for at in (0..200).step_by(20) {
            let (key, value) = (key(at), format!("{number} of {at}"));
            assert_eq!(cli(server, &["SET", &key, &value]), "OK");
            let other = &servers[(number + 1) % servers.len()];
            assert_eq!(cli(other, &["GET", &key]), value);
        }
        assert_eq!(cli(server, &["INCR", "k999"]), (number + 1).to_string());
    }
    let server = &servers[0];
    assert_eq!(
        cli(server, &["MGET", "k000", "none", "k180"]),
        "2 of 0\n\n2 of 180"
    );
    assert_eq!(cli(server, &["-3", "MGET", "none", "k000"]), "\n2 of 0");
    let expected: Vec<String> = (0..200).step_by(20).map(key).collect();
    let mut expected = expected.join("\n");
    expected.push_str("\nk999");
    assert_eq!(cli(server, &["--scan"]), expected);
    assert_eq!(
        cli(server, &["--scan", "--pattern", "k1*"]).lines().count(),
        5
    );
    assert_eq!(cli(server, &["DBSIZE"]), "11");
    assert!(cli(server, &["GET"]).contains("ERR wrong number of arguments for 'get' command"));
    assert!(cli(server, &["INCR", "k000"]).contains("ERR value is not an integer"));
    // An interactive session, which sends `COMMAND DOCS` before the first prompt.
    let session = run(
        "redis-cli",
        server,
        &[],
        "SET a 'b c'\nGET a\nTTL a\nDEL a a\n",
    );
    assert_eq!(session, "OK\nb c\n-1\n1\n");
    what_it_sets_others_read(&cluster);
}

#[test]
fn info_and_the_inspecting_modes_report_real_figures() {
    if !is_there("redis-cli") {
        return;
    }
    let planned = Cluster::new(binary(), 1, 1).expect("a plan");
    let cluster = within_limit(scenario::start(planned));
    let server = &cluster.resp()[0];
    let commands = "SET a 1 EX 9000\nRPUSH list 1 2\nGET a\nGET b\nMGET a b c\nINFO all\n";
    let info = run("redis-cli", server, &[], commands);
    for field in [
        "keyspace_hits:2\r",
        "keyspace_misses:3\r",
        "cmdstat_get:calls=2,usec=",
    ] {
        assert!(info.contains(field), "{field}: {info}");
    }
    assert!(!info.contains("put_bytes:0"), "{info}");
    // A slow machine omits the section.
    assert_eq!(
        info.contains("db0:keys=2,expires=1,avg_ttl="),
        info.contains("# Keyspace"),
        "{info}"
    );
    assert!(!cli(server, &["INFO"]).contains("cmdstat"));
    assert!(cli(server, &["--bigkeys"]).contains("1 lists with 2 items"));
    assert!(cli(server, &["--memkeys"]).contains("Sampled 2 keys"));
    let flags = cli(server, &["COMMAND", "GETKEYSANDFLAGS", "COPY", "a", "b"]);
    assert_eq!(flags, "a\nRO\naccess\nb\nRW\naccess\nupdate");
    let entry = cli(server, &["COMMAND", "INFO", "ZUNIONSTORE"]);
    assert!(
        entry.contains("@write\n@sortedset\n@slow") && entry.contains("keynum"),
        "{entry}"
    );
}

fn what_it_sets_others_read(cluster: &Cluster) {
    cli(&cluster.resp()[0], &["SET", "shared", "of redis"]);
    let output = Command::new(cluster.binary())
        .args([
            "-u",
            &cluster.placements().join(","),
            "get",
            "shared",
            "--print-value-only",
        ])
        .output()
        .expect("the command line");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout).trim_end(),
        "of redis",
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn redis_benchmark_runs_clean() {
    if !is_there("redis-benchmark") {
        return;
    }
    let cluster = cluster();
    let server = &cluster.resp()[1];
    let runs: [&[&str]; 2] = [
        &["-t", "set,get,incr,mset", "-n", "2000", "-q"],
        &[
            "-t", "set,get", "-n", "4000", "-r", "100000", "-P", "16", "-q",
        ],
    ];
    for arguments in runs {
        let text = run("redis-benchmark", server, arguments, "");
        println!("{text}");
        assert!(text.contains("requests per second"), "{text}");
        let lower = text.to_lowercase();
        assert!(
            !lower.contains("err") && !lower.contains("warning"),
            "{text}"
        );
    }
}
