//! The server with whose replies ours are compared.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tempfile::TempDir;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::Unit;

use crate::frame::Frame;

/// If this variable is set, a skip fails the test.
const NO_SKIPS: &str = "TINYKV_TEST_NO_SKIPS";

/// A connection to a private server.
pub(crate) struct Server {
    connection: BufReader<UnixStream>,
    _process: Process,
    folder: TempDir,
}

/// A process that is killed when dropped.
struct Process(Child);

impl Server {
    /// Starts a program from the `PATH`. Reports a skip if it is missing or has another version.
    pub(crate) fn start(program: &str, version: &str) -> Option<Server> {
        let output = Command::new(program).arg("--version").output();
        if !output.is_ok_and(|output| {
            String::from_utf8_lossy(&output.stdout).contains(&format!("v={version}."))
        }) {
            let why = format!("{program} {version} is not on the PATH");
            assert!(
                std::env::var_os(NO_SKIPS).is_none(),
                "{NO_SKIPS} is set, but {why}"
            );
            // The test harness would hide the output of `eprintln!`.
            writeln!(
                std::io::stderr(),
                "\nSKIPPED: the comparison of replies: {why}"
            )
            .expect("a skip must be visible");
            return None;
        }
        let folder = tempfile::tempdir().expect("a folder");
        let child = Command::new(program)
            .args([
                "--port",
                "0",
                "--unixsocket",
                "socket",
                "--save",
                "",
                "--hz",
                "500",
            ])
            .env("LC_ALL", "C")
            .current_dir(&folder)
            .stdout(Stdio::piped())
            .spawn();
        let mut process = Process(child.expect("the server starts"));
        let mut log = BufReader::new(process.0.stdout.as_mut().expect("a pipe")).lines();
        assert!(log.any(|line| {
            line.expect("a line")
                .to_lowercase()
                .contains("ready to accept")
        }));
        Some(Server {
            connection: connect(&folder),
            _process: process,
            folder,
        })
    }

    /// Opens another connection.
    pub(crate) fn connect(&self) -> BufReader<UnixStream> {
        connect(&self.folder)
    }

    pub(crate) fn call(&mut self, words: &[&'static str]) -> Frame {
        self.send(&[words.iter().copied().map(Bytes::from).collect()])
            .remove(0)
    }

    /// Returns the replies to a unit's commands.
    pub(crate) fn run(&mut self, unit: &Unit) -> Vec<Frame> {
        if !unit.is_transaction {
            return self.send(&unit.commands);
        }
        let mut replies = self.send(
            &[
                &[vec!["MULTI".into()]],
                &unit.commands[..],
                &[vec!["EXEC".into()]],
            ]
            .concat(),
        );
        match replies.pop() {
            Some(Frame::Items(_, items)) => items,
            _ => panic!("{unit:?} was refused: {replies:?}"),
        }
    }

    fn send(&mut self, commands: &[Vec<Bytes>]) -> Vec<Frame> {
        let mut out = BytesMut::new();
        for words in commands {
            Reply::Array(words.iter().cloned().map(Reply::Bulk).collect())
                .encode(Protocol::Resp2, &mut out);
        }
        self.connection
            .get_mut()
            .write_all(&out)
            .expect("the server reads");
        commands
            .iter()
            .map(|_| Frame::read(&mut self.connection))
            .collect()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn connect(folder: &TempDir) -> BufReader<UnixStream> {
    let socket = UnixStream::connect(folder.path().join("socket")).expect("the server listens");
    socket
        .set_read_timeout(Some(Duration::from_mins(1)))
        .expect("a valid timeout");
    BufReader::new(socket)
}
