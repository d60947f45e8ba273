//! Replays `transcript.txt`, which runs every command with table output, with JSON output, and with
//! an error. `UPDATE_TRANSCRIPT=1` records it again.
//!
//! | line | meaning |
//! | --- | --- |
//! | `$ COMMAND` | followed by its first output line, its JSON fields, or `!` and its error; `#` matches a number |
//! | `% COMMAND` | like `$`, for a long-running command, which is stopped after that output |
//! | `& COMMAND` | like `$`, for a command that depends on store reports; repeated until the output matches |
//! | `~ COMMAND` | repeated until it succeeds |
//! | `= @NAME POINTER COMMAND` | binds `@NAME` to a value in the command's JSON output |
//! | `+ N` | starts a store |
//! | `- N` | kills a placement member |
//! | `* pause`, `* resume` | pauses or resumes the stores, so that an operator stays running |

use std::fmt::Write;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tinykv_harness::{Cluster, Node};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{ctl, planned, until};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/explain/transcript.txt");

#[tokio::test]
async fn command_output_matches_the_transcript() {
    let mut cluster = planned(1, 2);
    for node in cluster.nodes() {
        let files = [
            ("CA", "ca.crt"),
            ("CERT", "process.crt"),
            ("KEY", "process.key"),
        ];
        let files = files.map(|(flag, file)| {
            (
                format!("TINYKV_TLS_{flag}"),
                format!("{}/certs/{file}", cluster.log_dir().display()),
            )
        });
        cluster.site(node).environment.extend(files);
    }
    let (recorded, mut typed) = (
        std::fs::read_to_string(FILE).expect("the transcript"),
        String::new(),
    );
    let is_update = std::env::var_os("UPDATE_TRANSCRIPT").is_some();
    let mut names = vec![("@offset", crate::playground_offset().to_string())];
    // Ports for members that are never started.
    let ports = tinykv_harness::free_ports(2).expect("ports");
    names.extend([
        ("@second", ports[0].to_string()),
        ("@third", ports[1].to_string()),
        ("@ctl", cluster.binary().display().to_string()),
    ]);
    for line in recorded.lines().filter(|line| !line.starts_with(' ')) {
        let (sign, rest) = line.split_once(' ').unwrap_or_default();
        let fill = |text: &str| {
            names.iter().rfold(text.to_owned(), |text, (name, value)| {
                text.replace(name, value)
            })
        };
        writeln!(typed, "{line}").expect("text");
        match sign {
            "$" | "%" | "&" => {
                let mut shown = String::new();
                until(line, async || {
                    let printed = run(&cluster, &fill(rest), sign).await;
                    shown = general(&printed.replace(&*cluster.log_dir().to_string_lossy(), "."));
                    println!("{line}: {shown}");
                    sign != "&" || is_update || recorded.contains(&format!("{line}\n  {shown}\n"))
                })
                .await;
                writeln!(typed, "  {shown}").expect("text");
            }
            "~" => until(line, async || succeeds(&cluster, &fill(rest)).await).await,
            "=" => {
                let [name, pointer, command] = rest.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                    panic!("{line}")
                };
                let mut value = None;
                until(line, async || {
                    let output = ctl(&cluster, &fill(command))
                        .output()
                        .await
                        .expect("it runs");
                    value = serde_json::from_slice::<Value>(&output.stdout)
                        .unwrap_or_default()
                        .pointer(pointer)
                        .cloned();
                    value.is_some()
                })
                .await;
                names.push((name, value.unwrap_or_default().to_string().replace('"', "")));
            }
            "+" => cluster
                .start(Node::Placement(0))
                .and(cluster.start(Node::Store(rest.parse().expect(line))))
                .expect("started"),
            "-" => cluster
                .kill(Node::Placement(rest.parse().expect(line)))
                .expect("killed"),
            "*" => signal_stores(&mut cluster, rest == "pause"),
            _ => {}
        }
    }
    if is_update {
        return std::fs::write(FILE, typed).expect("written");
    }
    for ((typed, recorded), number) in typed.lines().zip(recorded.lines()).zip(1..) {
        assert_eq!(typed, recorded, "line {number}");
    }
}

fn signal_stores(cluster: &mut tinykv_harness::Cluster, pauses: bool) {
    let signal = if pauses {
        Signal::SIGSTOP
    } else {
        Signal::SIGCONT
    };
    for node in cluster.nodes() {
        if matches!(node, Node::Store(_)) && cluster.process_id(node).is_some() {
            cluster.signal(node, signal).expect("a process of the test");
        }
    }
}

#[test]
fn the_transcript_has_table_json_and_error_output_for_each_command() {
    let recorded = std::fs::read_to_string(FILE).expect("the transcript");
    let cases: Vec<_> = recorded
        .lines()
        .zip(recorded.lines().skip(1))
        .filter(|(line, _)| line.starts_with(['$', '%', '&']))
        .collect();
    let mut commands = vec![String::new()];
    while let Some(command) = commands.pop() {
        let help = std::process::Command::new(env!("CARGO_BIN_EXE_role"))
            .args(format!("{command}-h").split(' '))
            .output();
        let help = String::from_utf8(help.expect("it runs").stdout).expect("text");
        // Arguments and options are indented too, but begin with no letter.
        let names: Vec<_> = help
            .lines()
            .filter_map(|line| Some(line.strip_prefix("  ")?.split_once("  ")?.0))
            .filter(|name| {
                name.starts_with(char::is_lowercase) && !name.contains(' ') && *name != "help"
            })
            .collect();
        if !names.is_empty() {
            commands.extend(names.iter().map(|name| format!("{command}{name} ")));
            continue;
        }
        assert!(!command.is_empty(), "the help lists no commands");
        let own = || {
            cases
                .iter()
                .filter(|(line, _)| format!("{} ", &line[2..]).starts_with(&command))
        };
        for kind in [(false, false), (true, false), (false, true)] {
            assert!(
                own().any(
                    |(line, shown)| (line.ends_with("-o json"), shown.starts_with("  !")) == kind
                ),
                "{command}{kind:?}"
            );
        }
    }
}

async fn succeeds(cluster: &Cluster, line: &str) -> bool {
    ctl(cluster, line)
        .output()
        .await
        .expect("it runs")
        .status
        .success()
}

async fn run(cluster: &Cluster, line: &str, sign: &str) -> String {
    let (mut command, is_json) = (ctl(cluster, line), line.ends_with("-o json"));
    command
        .args(["-o", "table"].iter().filter(|_| !is_json))
        .stdin(Stdio::null());
    let mut text = String::new();
    if sign == "%" {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts");
        let mut output = BufReader::new(child.stdout.take().expect("piped"));
        let read = async {
            while output.read_line(&mut text).await.expect("text") > 0
                && is_json
                && serde_json::from_str::<Value>(&text).is_err()
            {}
        };
        tokio::select! {
            () = read => {}
            () = until("writes for a watcher", async || !succeeds(cluster, "put watched value").await) => {}
        }
        let id = child.id().expect("not waited for").cast_signed();
        kill(Pid::from_raw(id), Signal::SIGTERM).expect("a process of the test");
        child.wait().await.expect("it ends");
    } else {
        let output = command.output().await.expect("it runs");
        let [printed, noted] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).expect("text"));
        if printed.is_empty() && !output.status.success() {
            return format!(
                "! {}",
                noted
                    .lines()
                    .find(|it| it.starts_with("tinykv-ctl:") || it.starts_with("error:"))
                    .unwrap_or("(silent)")
            );
        }
        text = if printed.is_empty() { noted } else { printed };
    }
    match serde_json::from_str(&text) {
        Ok(json) if is_json => fields(&json),
        _ => text.lines().next().unwrap_or("(silent)").to_owned(),
    }
}

fn fields(json: &Value) -> String {
    match json {
        Value::Array(items) => format!("[{}]", items.first().map(fields).unwrap_or_default()),
        Value::Object(object) => format!(
            "{{{}}}",
            object.keys().cloned().collect::<Vec<_>>().join(" ")
        ),
        other => other.to_string(),
    }
}

/// Normalizes the parts that vary between runs: words with digits, units, and column widths.
fn general(text: &str) -> String {
    let is_number = |word: &str| {
        word.contains(|it: char| it.is_ascii_digit())
            || ["B", "KiB", "MiB"].contains(&word.trim_matches([')', ',', ':', ';']))
    };
    let mut words: Vec<&str> = text
        .split_whitespace()
        .map(|word| if is_number(word) { "#" } else { word })
        .collect();
    words.dedup();
    words.join(" ")
}
