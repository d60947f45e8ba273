//! Tests the command-line tool's import, export and benchmarks on a cluster of processes.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use tinykv_harness::Cluster;

struct Site {
    cluster: Cluster,
}

impl Site {
    fn start() -> Site {
        let binary = crate::binary();
        let mut cluster = Cluster::new(binary, 1, 3).expect("a plan");
        cluster.start_stores(3);
        Site { cluster }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let placements = self.cluster.placements().join(",");
        let mut command = Command::new(self.cluster.binary());
        command
            .args(["-u", &placements, "--timeout", "30"])
            .args(arguments);
        command
    }

    fn ctl(&self, arguments: &[&str]) -> Output {
        self.command(arguments)
            .output()
            .expect("the command line runs")
    }

    /// Runs a command that must succeed and returns its standard output.
    fn done(&self, arguments: &[&str]) -> String {
        let output = self.ctl(arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs a command that must exit with code 1 and returns its standard error.
    fn refused(&self, arguments: &[&str]) -> String {
        let output = self.ctl(arguments);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path: PathBuf = self.cluster.log_dir().join(name);
        std::fs::write(&path, text).expect("a file");
        path.to_string_lossy().into_owned()
    }

    /// Starts an import from a pipe, writes `text` to it, and leaves the pipe open.
    fn import_pipe(&self, text: &str) -> Child {
        let mut command = self.command(&["import"]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut import = command.spawn().expect("started");
        let pipe = import.stdin.as_mut().expect("a pipe");
        pipe.write_all(text.as_bytes()).expect("written");
        import
    }
}

#[test]
fn every_role_reports_the_commit_of_its_program() {
    for arguments in [&[][..], &["role-store"], &["role-placement"]] {
        let output = Command::new(crate::binary())
            .args(arguments)
            .arg("--version")
            .output();
        let printed = String::from_utf8(output.expect("it runs").stdout).expect("text");
        assert!(
            printed.contains(concat!(env!("CARGO_PKG_VERSION"), " (")),
            "{printed}"
        );
    }
}

#[test]
fn bench_measures_workloads_and_removes_its_keys() {
    let site = Site::start();
    let brief = [
        "bench",
        "put",
        "--keys",
        "1",
        "--duration",
        "1",
        "--warm-up",
        "0",
    ];
    let notes = site.command(&brief).output().expect("it runs").stderr;
    assert_eq!(
        String::from_utf8_lossy(&notes).contains("not optimised"),
        cfg!(debug_assertions)
    );
    site.done(&["put", "tinykv-ctl/mine", "stays"]);
    for workload in [
        "put",
        "scan",
        "batch-get",
        "cas",
        "incr",
        "ycsb-a",
        "ycsb-d",
    ] {
        let flags = ["--keys", "500", "--callers", "8", "--length", "10"];
        let time = ["--duration", "1", "--warm-up", "0"];
        let report = site.done(&[&["-o", "json", "bench", workload], &flags[..], &time].concat());
        let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
        assert_eq!(report["workload"], workload);
        assert_eq!(report["errors"], serde_json::json!([]), "{report}");
        assert!(report["calls_per_second"].as_f64() > Some(10.0), "{report}");
        let latencies = report["latencies"].as_array().expect("a list");
        assert!(!latencies.is_empty());
        for latency in latencies {
            let [p50, max] = ["p50_us", "max_us"].map(|name| latency[name].as_u64());
            assert!(Some(0) < p50 && p50 <= max, "{report}");
        }
        let stores = report["stores"].as_array().expect("a list");
        assert_eq!(stores.len(), 3);
        assert!(
            stores
                .iter()
                .all(|store| store["resident_bytes"].as_u64() > Some(1 << 20))
        );
        assert_eq!(site.done(&["count"]), "1\n", "{workload} left keys");
    }
    let report = site.done(&[
        "-o",
        "json",
        "bench",
        "get",
        "--keys",
        "500",
        "--rate",
        "200",
        "--duration",
        "2",
    ]);
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    let rate = report["calls_per_second"].as_f64().expect("a number");
    assert!((150.0..=220.0).contains(&rate), "{report}");
}

#[test]
fn files_round_trip_through_import_and_export() {
    let site = Site::start();

    // Invalid input is detected before the first write, and a dry run writes nothing.
    let wrong = site.file("wrong.tsv", "a\tb\nc\td\nalone\n");
    let told = site.refused(&["import", &wrong]);
    assert!(
        told.contains("line 3: no tab") && told.contains("nothing was written"),
        "{told}"
    );
    let table = site.file(
        "TABLE.CSV",
        "name;sku;price\r\nJam;A-1;1,50\r\nTea;B-2;2,00\r\n",
    );
    let columns = [
        "import", "--key", "sku", "--value", "name", "--value", "price", &table,
    ];
    site.done(&[&columns[..], &["--check"]].concat());
    assert_eq!(site.done(&["count"]), "0\n");
    site.done(&columns);
    assert_eq!(
        site.done(&["scan"]),
        "A-1\t{\"name\":\"Jam\",\"price\":\"1,50\"}\nB-2\t{\"name\":\"Tea\",\"price\":\"2,00\"}\n"
    );

    // The output of `scan` and `export` can be imported unchanged. Exports preserve expiry times.
    site.done(&["put", "path", "C:\\temp\\new"]);
    site.done(&["put", "lines", "two\nlines\t\"quoted\""]);
    let scanned = site.file("scan.txt", &site.done(&["scan"]));
    site.done(&["put", "session", "token", "--ttl", "3600"]);
    let sum = site.done(&["checksum"]);
    let exported = ["export.tsv", "export.csv", "export.jsonl"].map(|name| {
        let path = site.file(name, "");
        site.done(&["export", "--yes", "--file", &path]);
        path
    });
    for path in &exported {
        site.done(&["del", "--prefix", "", "--yes"]);
        site.done(&["import", path]);
        assert_eq!(site.done(&["checksum"]), sum, "{path}");
        let left: f64 = site
            .done(&["ttl", "session"])
            .trim()
            .parse()
            .expect("seconds");
        assert!((3_000.0..=3_600.0).contains(&left), "{left}");
    }
    site.done(&["del", "session"]);
    let sum = site.done(&["checksum"]);
    site.done(&["del", "--prefix", "", "--yes"]);
    site.done(&["import", &scanned]);
    assert_eq!(site.done(&["checksum"]), sum);

    // An interrupted import reports where to resume.
    site.done(&["del", "--prefix", "", "--yes"]);
    let mut import = site.import_pipe("a\t1\nb\t2\n");
    // Keep the pipe open: waiting would close it, and the import could see EOF before the signal.
    let _open = import.stdin.take();
    site.cluster
        .poll_until(&["count"], |answer| answer.contains(r#""count": 2"#));
    let id = import.id().to_string();
    let killed = Command::new("kill")
        .args(["-INT", &id])
        .status()
        .expect("kill runs");
    assert!(killed.success());
    let output = import.wait_with_output().expect("it ends");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(
        told.contains("interrupted") && told.contains("--skip 2"),
        "{told}"
    );
    site.done(&["put", "a", "changed"]);
    let all = site.file("all.tsv", "a\t1\nb\t2\nc\t3\n");
    site.done(&["import", "--skip", "2", &all]);
    assert_eq!(site.done(&["scan"]), "a\tchanged\nb\t2\nc\t3\n");
}

#[test]
fn output_that_cannot_be_written_is_a_failure() {
    let full = std::fs::File::create("/dev/full").expect("Linux has this device");
    let mut command = Command::new(crate::binary());
    let output = command.args(["completion", "bash"]).stdout(full).output();
    let output = output.expect("the command line runs");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}
