//! `tinykv-ctl lock`.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use nix::errno::Errno;
use nix::libc;
use nix::pty::openpty;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, setsid};
use tinykv_harness::Cluster;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::with_raw_client;

/// A script that runs under the lock until its input is closed.
struct Holder {
    ctl: Child,
    token: u64,
    output: BufReader<ChildStdout>,
    input: Option<ChildStdin>,
}

impl Holder {
    async fn start(cluster: &Cluster, setup: &str, work: &str) -> io::Result<Holder> {
        Holder::run(
            cluster,
            &format!("{setup}; echo $TINYKV_LOCK_TOKEN; {work}"),
        )
        .await
    }

    /// Runs a script, and waits until it has printed the token.
    async fn run(cluster: &Cluster, script: &str) -> io::Result<Holder> {
        let mut ctl = Command::new(cluster.binary())
            .args([
                "-u",
                &cluster.placements()[0],
                "lock",
                "job",
                "--ttl=8s",
                "--label=one",
                "--",
                "sh",
                "-c",
            ])
            .arg(script)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (mut output, mut line) = (
            BufReader::new(ctl.stdout.take().expect("a pipe")),
            String::new(),
        );
        output.read_line(&mut line).await?;
        Ok(Holder {
            token: line.trim().parse().expect("a token"),
            output,
            input: ctl.stdin.take(),
            ctl,
        })
    }

    fn signal(&self, signal: Signal) {
        let id = self.ctl.id().expect("it runs").cast_signed();
        kill(Pid::from_raw(id), signal).expect("a process of the test");
    }

    /// Waits until all processes of the script have ended, and returns the exit code.
    async fn end(mut self) -> io::Result<Option<i32>> {
        self.output.read_to_end(&mut Vec::new()).await?;
        Ok(self.ctl.wait().await?.code())
    }
}

#[test]
fn a_command_runs_only_while_its_lock_is_held() {
    with_raw_client(async |cluster, client| {
        let code = |words: &[&str]| {
            cluster
                .ctl(&[&["lock", "job"], words].concat())
                .status
                .code()
        };
        assert_eq!(code(&["--", "sh", "-c", "exit 7"]), Some(7));
        assert_eq!(code(&["--wait=0", "--", "/missing"]), Some(127));
        cluster.assert_refused("lock job --show", "the lock job is free");

        let signalled = Holder::start(cluster, "true", "exec cat").await?;
        let (shown, token) = (cluster.json("lock job --show"), signalled.token);
        assert!(
            shown["label"] == "one" && shown["token"] == token.to_string().as_str(),
            "{shown}"
        );
        assert_eq!(code(&["--wait=100ms", "--", "true"]), Some(75));
        signalled.signal(Signal::SIGUSR1);
        assert_eq!(signalled.end().await?, Some(128 + Signal::SIGUSR1 as i32));
        assert_eq!(client.get("job").await?, None);

        let stubborn = Holder::start(cluster, "trap '' TERM", "cat | cat").await?;
        assert!(stubborn.token > token);
        client.delete("job").await?;
        assert_eq!(stubborn.end().await?, Some(75));

        let mut orphan = Holder::start(cluster, "true", "exec cat").await?;
        orphan.ctl.start_kill()?;
        assert_eq!(orphan.end().await?, None);
        assert_eq!(code(&["--", "true"]), Some(0));
        Ok(())
    });
}

/// A script whose program leaves its session, and reads its input to the end whatever signal it gets.
const STUBBORN_PROGRAM: &str =
    "exec 3<&0; setsid sh -c 'trap \"\" TERM; echo $TINYKV_LOCK_TOKEN; exec cat <&3' & wait";

#[test]
fn the_lock_lasts_as_long_as_any_process_of_the_job() {
    with_raw_client(async |cluster, client| {
        let wait = || {
            cluster
                .ctl(&["lock", "job", "--wait=500ms", "--", "true"])
                .status
                .code()
        };
        let mut stopped = Holder::run(cluster, STUBBORN_PROGRAM).await?;
        stopped.signal(Signal::SIGTERM);
        assert_eq!(wait(), Some(75));
        drop(stopped.input.take());
        assert_eq!(stopped.end().await?, Some(128 + Signal::SIGTERM as i32));
        assert_eq!(client.get("job").await?, None);

        // The program's input stays open in these cases, so it ends only if it is killed.
        let killed = Holder::run(cluster, STUBBORN_PROGRAM).await?;
        killed.signal(Signal::SIGKILL);
        assert_eq!(killed.end().await?, None);
        client.delete("job").await?;

        let unguarded = Holder::run(cluster, STUBBORN_PROGRAM).await?;
        let ctl = unguarded.ctl.id().expect("it runs");
        let guard = std::fs::read_to_string(format!("/proc/{ctl}/task/{ctl}/children"))?;
        kill(Pid::from_raw(guard.trim().parse()?), Signal::SIGKILL)?;
        assert_eq!(unguarded.end().await?, Some(128 + Signal::SIGKILL as i32));
        assert_eq!(client.get("job").await?, None);

        // The guard stops the job of a paused `lock` before the lock is free.
        let paused = Holder::start(cluster, "true", "exec cat").await?;
        let ctl = paused.ctl.id().expect("it runs");
        paused.signal(Signal::SIGSTOP);
        let guard = std::fs::read_to_string(format!("/proc/{ctl}/task/{ctl}/children"))?;
        let has_ended = format!("grep -q '^State:.Z' /proc/{}/status", guard.trim());
        assert!(
            cluster
                .ctl(&["lock", "job", "--", "sh", "-c", &has_ended])
                .status
                .success()
        );
        paused.signal(Signal::SIGCONT);
        assert_eq!(paused.end().await?, Some(75));

        let daemon = "sleep 600 >/dev/null 2>&1 & echo $!";
        let daemon = cluster.ctl_ok(&[
            "lock",
            "job",
            "--leave-background",
            "--",
            "sh",
            "-c",
            daemon,
        ]);
        kill(Pid::from_raw(daemon.trim().parse()?), Signal::SIGKILL)?;
        assert_eq!(client.get("job").await?, None);
        Ok(())
    });
}

#[test]
fn locks_nest_without_doubling_signals_or_waiting_for_themselves() {
    with_raw_client(async |cluster, _| {
        let lock = format!(
            "{} -u {} lock",
            cluster.binary().display(),
            cluster.placements()[0]
        );
        let run = |script: String| {
            let status = std::process::Command::new("bash")
                .args(["-c", &script])
                .status();
            status.map(|it| it.code())
        };
        assert_eq!(run(format!("{lock} job -- {lock} job -- true"))?, Some(75));
        assert_eq!(
            run(format!("trap '' CHLD; exec {lock} job -- sh -c 'exit 7'"))?,
            Some(7)
        );

        // A second SIGTERM would end the script before its input does.
        let script = "trap 'trap - TERM; echo stopping; read line; exit 9' TERM; echo $TINYKV_LOCK_TOKEN; read line";
        let script = format!(
            "exec {lock} inner -- sh -c \"{}\"",
            script.replace('$', "\\$")
        );
        let mut nested = Holder::run(cluster, &script).await?;
        nested.signal(Signal::SIGTERM);
        nested.output.read_line(&mut String::new()).await?;
        assert_eq!(run(format!("{lock} inner --wait=500ms -- true"))?, Some(75));
        drop(nested.input.take());
        assert_eq!(nested.end().await?, Some(9));
        Ok(())
    });
}

/// Runs a script under the lock, on a new terminal and with redirected output. Returns the terminal's keyboard.
fn on_terminal(cluster: &Cluster, script: &str) -> io::Result<(Child, File)> {
    let terminal = openpty(None, None)?;
    let mut command = Command::new(cluster.binary());
    command
        .args([
            "-u",
            &cluster.placements()[0],
            "lock",
            "job",
            "--",
            "sh",
            "-c",
            script,
        ])
        .stdin(terminal.slave)
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    // SAFETY: the calls are async-signal-safe.
    unsafe {
        command.pre_exec(|| {
            setsid()?;
            Errno::result(libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0))?;
            Ok(())
        });
    }
    Ok((command.spawn()?, terminal.master.into()))
}

#[test]
fn a_job_can_prompt_and_ctrl_c_ends_all_its_processes() {
    with_raw_client(async |cluster, client| {
        // The second program ignores SIGINT, as all do that a shell starts in the background.
        let script = "read answer </dev/tty; (echo $answer; exec sleep 600) & read more </dev/tty";
        // This one suspends itself first, as `less` does after Ctrl-Z.
        let script = &format!("exec env --default-signal=TSTP sh -c 'kill -TSTP $$; {script}'");
        let (mut ctl, mut keyboard) = on_terminal(cluster, script)?;
        let mut lines = BufReader::new(ctl.stdout.take().expect("a pipe")).lines();
        keyboard.write_all(b"password\n")?;
        assert_eq!(lines.next_line().await?.as_deref(), Some("password"));
        keyboard.write_all(b"\x03")?;
        assert_eq!(lines.next_line().await?, None);
        assert_eq!(ctl.wait().await?.signal(), Some(Signal::SIGINT as i32));
        assert_eq!(client.get("job").await?, None);
        Ok(())
    });
}
