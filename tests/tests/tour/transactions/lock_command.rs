//! `tinykv-ctl lock`.

use std::io;
use std::process::Stdio;

use tinykv_cluster::Cluster;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::with_raw_client;

/// A script that runs under the lock until its input is closed.
struct Holder {
    ctl: Child,
    token: u64,
    output: BufReader<ChildStdout>,
    _input: Option<ChildStdin>,
}

impl Holder {
    async fn start(cluster: &Cluster, setup: &str, work: &str) -> io::Result<Holder> {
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
            .arg(format!("{setup}; echo $TINYKV_LOCK_TOKEN; {work}"))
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
            _input: ctl.stdin.take(),
            ctl,
        })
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
        // SAFETY: the call takes no pointers, and the child has not been reaped.
        unsafe { libc::kill(signalled.ctl.id().expect("it runs") as i32, libc::SIGUSR1) };
        assert_eq!(signalled.end().await?, Some(128 + libc::SIGUSR1));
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
