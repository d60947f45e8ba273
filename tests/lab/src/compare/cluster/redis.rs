//! A single server of Redis, Valkey or Kvrocks, and a client for the protocol that they share with
//! TinyKV's stores.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::Settings;
use super::system::{Caller, System};
use crate::processes::{CommandLogger, Processes, retry_until_ready};
use tinykv_harness::{free_ports, resp};

pub(super) const INSTALL_HINT: &str =
    "Redis comes with `apt install redis-server`; `--redis FILE` names another program.";

pub(super) const VALKEY_INSTALL_HINT: &str = "Valkey comes with `micromamba create -p DIR -c conda-forge \
    valkey-server`; then give `--valkey DIR/bin/valkey-server`.";
pub(super) const KVROCKS_INSTALL_HINT: &str = "Kvrocks comes with `micromamba create -p DIR -c \
    conda-forge kvrocks`; then give `--kvrocks DIR/bin/kvrocks`.";

/// The arguments with which Redis and Valkey sync each write before they reply.
pub(super) const SYNC_ALWAYS: &[&str] = &[
    "--appendonly",
    "yes",
    "--appendfsync",
    "always",
    "--save",
    "",
];
/// The arguments with which Kvrocks syncs each write before it replies.
pub(super) const KVROCKS_SYNC_ALWAYS: &[&str] = &["--rocksdb.write_options.sync", "yes"];

pub(super) struct Redis {
    processes: Processes,
    address: String,
}

/// Starts a server, with the arguments in `durability`.
pub(super) async fn start(
    program: &Path,
    durability: &[&str],
    settings: &Settings,
    tell: CommandLogger,
) -> Result<Redis, String> {
    let mut processes = Processes::new(&settings.dir)?;
    let ports = free_ports(1).map_err(|error| error.to_string())?;
    let port = ports[0].to_string();
    let mut command = Command::new(program);
    command
        .args(["--bind", "127.0.0.1", "--port", &port, "--dir"])
        .arg(processes.dir())
        .args(durability);
    processes.start(command, tell)?;
    let address = format!("127.0.0.1:{port}");
    retry_until_ready(async || {
        let mut caller = RespCaller::connect(&address).await?;
        caller.call(&[b"PING"]).await
    })
    .await
    .map_err(|problem| format!("{}: {problem}\n{}", program.display(), processes.logs()))?;
    Ok(Redis { processes, address })
}

impl System for Redis {
    const IS_ORDERED: bool = false;
    type Caller = RespCaller;

    async fn caller(&self) -> Result<RespCaller, String> {
        RespCaller::connect(&self.address).await
    }

    fn resp_address(&self) -> Option<&str> {
        Some(&self.address)
    }

    fn processes(&self) -> Vec<u32> {
        self.processes.ids()
    }

    fn logs(&self) -> String {
        self.processes.logs()
    }
}

/// A caller with its own connection, as is usual for Redis clients.
pub(super) struct RespCaller(BufReader<TcpStream>);

impl RespCaller {
    pub(super) async fn connect(address: &str) -> Result<RespCaller, String> {
        let connect = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(RespCaller(BufReader::new(stream)))
        };
        connect
            .await
            .map_err(|error: std::io::Error| error.to_string())
    }

    /// Sends a command and returns the length of the value in the reply, if there is one.
    async fn call(&mut self, words: &[&[u8]]) -> Result<Option<usize>, String> {
        self.send(&resp::command(words)).await?;
        self.receive().await
    }

    /// Sends encoded commands without waiting for their replies.
    pub(super) async fn send(&mut self, commands: &[u8]) -> Result<(), String> {
        let sent = self.0.write_all(commands).await;
        sent.map_err(|error| error.to_string())
    }

    /// Returns whether a further reply has begun to arrive.
    pub(super) fn has_reply(&self) -> bool {
        !self.0.buffer().is_empty()
    }

    /// Reads a reply and returns the length of its value, if there is one.
    pub(super) async fn receive(&mut self) -> Result<Option<usize>, String> {
        let exchange = async {
            let mut line = String::new();
            self.0.read_line(&mut line).await?;
            let length = line
                .strip_prefix('$')
                .and_then(|rest| rest.trim().parse().ok());
            if let Some(length) = length {
                let mut value = vec![0; length + 2];
                self.0.read_exact(&mut value).await?;
            }
            Ok((line, length))
        };
        let (line, length) = exchange
            .await
            .map_err(|error: std::io::Error| error.to_string())?;
        match line.as_bytes().first() {
            Some(b'+' | b'$') => Ok(length),
            _ => Err(format!("the answer is {line:?}")),
        }
    }
}

impl Caller for RespCaller {
    async fn fill(&mut self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), String> {
        let pairs = pairs.iter().flat_map(|(key, value)| [&key[..], value]);
        let words: Vec<&[u8]> = std::iter::once(&b"MSET"[..]).chain(pairs).collect();
        self.call(&words).await.map(|_| ())
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), String> {
        self.call(&[b"SET", &key, &value]).await.map(|_| ())
    }

    async fn get(&mut self, key: Bytes) -> Result<Option<usize>, String> {
        self.call(&[b"GET", &key]).await
    }

    async fn scan(&mut self, _from: Bytes, _to: Bytes, _limit: u32) -> Result<usize, String> {
        Err("there is no order of keys".to_owned())
    }
}
