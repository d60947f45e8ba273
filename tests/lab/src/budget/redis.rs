//! Loads in Redis's protocol, and the limits for the cost of collections and of followers.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tinykv_env::Prng;
use tinykv_harness::{Cluster, bench, resp};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::load::{self, Load, VALUE_BYTES};
use super::{KEYS, Outcome, Run, cost_of};
use Command::{Get, HashGet, HashSet, Set};

/// Number of connections.
const CONNECTIONS: u64 = 64;

/// Number of hashes that are written in one pipeline before the reads.
const FILL_DEPTH: usize = 1_000;

/// The store that leads all keys, and another one.
pub(super) const LEADER: usize = 0;
pub(super) const FOLLOWER: usize = 1;

/// The bounds for the CPU time of a second load, as a multiple of the first. Reads come before the writes,
/// whose old versions would slow them.
const RATIOS: [(&str, [RedisLoad; 2], f64, Limit); 6] = [
    (
        "CPU time at the leader, HGET / GET",
        [Get.at(LEADER, 1), HashGet.at(LEADER, 1)],
        1.4,
        Limit::Time,
    ),
    (
        "CPU time at a follower, HGET / GET",
        [Get.at(FOLLOWER, 1), HashGet.at(FOLLOWER, 1)],
        1.4,
        Limit::Allocations("HGET at a follower: allocations", 31.0),
    ),
    (
        "pipelined GET, follower / leader",
        [Get.at(LEADER, 16), Get.at(FOLLOWER, 16)],
        2.0,
        Limit::Time,
    ),
    (
        "pipelined HGET, follower / leader",
        [HashGet.at(LEADER, 16), HashGet.at(FOLLOWER, 16)],
        2.0,
        Limit::Time,
    ),
    (
        "CPU time at the leader, HSET / SET",
        [Set.at(LEADER, 1), HashSet.at(LEADER, 1)],
        1.5,
        Limit::Allocations("HSET at the leader: allocations", 100.0),
    ),
    (
        "CPU time at a follower, HSET / SET",
        [Set.at(FOLLOWER, 1), HashSet.at(FOLLOWER, 1)],
        1.5,
        Limit::Allocations("HSET at a follower: allocations", 115.0),
    ),
];

/// The figure that fails a comparison.
enum Limit {
    /// The ratio of the times.
    Time,
    /// The allocations of the second load, with the name of that limit. The ratio is within its noise of
    /// the bound, and is only reported.
    Allocations(&'static str, f64),
}

/// A command on a string, or on a hash with one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Get,
    HashGet,
    Set,
    HashSet,
}

/// A command for random keys that exist. Each connection sends `depth` at once and awaits the replies.
#[derive(Clone, Copy, Debug)]
pub(super) struct RedisLoad {
    command: Command,
    store: usize,
    depth: usize,
}

impl Run<'_> {
    /// Checks the [`RATIOS`].
    pub(super) async fn redis_ratios(&mut self) -> Outcome<()> {
        let (cluster, settings) = (self.cluster(3, 1).await?, self.settings);
        load::fill(&cluster).await?;
        fill_hashes(&cluster).await?;
        for (name, loads, bound, limit) in RATIOS {
            let names = loads.map(RedisLoad::name);
            let measure = async |at: usize| {
                cost_of(
                    &names[at],
                    &cluster,
                    loads[at].start(&cluster).await?,
                    settings,
                )
                .await
            };
            let costs = self
                .alternate([&names[0], &names[1]], measure, super::cpu_ratio)
                .await?;
            let ratio = super::cpu_ratio(&costs);
            match limit {
                Limit::Time => self.report.record_limit(name, Some(ratio), bound),
                Limit::Allocations(count, most) => {
                    self.report.record_target(name, ratio, bound);
                    self.report.record_limit(count, costs[1].allocations, most);
                }
            }
        }
        Ok(())
    }
}

impl Command {
    pub(super) const fn at(self, store: usize, depth: usize) -> RedisLoad {
        RedisLoad {
            command: self,
            store,
            depth,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Get => "GET",
            HashGet => "HGET",
            Set => "SET",
            HashSet => "HSET",
        }
    }

    /// Returns the encoded command for each key.
    fn encode_all(self) -> Arc<[Vec<u8>]> {
        let (name, value) = (self.name().as_bytes(), [b'v'; VALUE_BYTES]);
        let encode = |key: String| match self {
            Get => resp::command(&[name, key.as_bytes()]),
            Set => resp::command(&[name, key.as_bytes(), &value]),
            HashGet => resp::command(&[name, (key + "h").as_bytes(), b"field"]),
            HashSet => resp::command(&[name, (key + "h").as_bytes(), b"field", &value]),
        };
        (0..KEYS).map(bench::key).map(encode).collect()
    }

    /// Returns the start and the length of a successful reply.
    fn reply(self) -> (&'static [u8], usize) {
        match self {
            Get | HashGet => (b"$100\r\n", VALUE_BYTES + 8),
            Set => (b"+OK", 5),
            HashSet => (b":", 4),
        }
    }

    /// Sends commands, and fills `replies` with their replies.
    async fn exchange(
        self,
        stream: &mut TcpStream,
        request: &[u8],
        replies: &mut [u8],
    ) -> io::Result<()> {
        stream.write_all(request).await?;
        let ((head, len), mut filled) = (self.reply(), 0);
        while filled < replies.len() {
            let count = stream.read(&mut replies[filled..]).await?;
            filled += count;
            // An error or a null is shorter than a value, so the rest would never arrive.
            let mut received = replies[..filled].chunks(len);
            if count == 0 || !received.all(|it| it.starts_with(head) || head.starts_with(it)) {
                let text = replies[..filled].escape_ascii();
                return Err(io::Error::other(format!("{} returned {text}", self.name())));
            }
        }
        Ok(())
    }
}

impl RedisLoad {
    pub(super) fn name(self) -> String {
        let place = if self.store == LEADER {
            "the leader"
        } else {
            "a follower"
        };
        match self.depth {
            1 => format!("{} at {place}", self.command.name()),
            depth => format!("{} at {place}, {depth} pipelined", self.command.name()),
        }
    }

    pub(super) async fn start(self, cluster: &Cluster) -> io::Result<Load> {
        let commands = self.command.encode_all();
        let (mut connections, calls) = (JoinSet::new(), Arc::default());
        for _ in 0..CONNECTIONS {
            let stream = TcpStream::connect(&cluster.resp()[self.store]).await?;
            stream.set_nodelay(true)?;
            connections.spawn(self.send(stream, Arc::clone(&commands), Arc::clone(&calls)));
        }
        Ok(Load::Tasks {
            tasks: connections,
            calls,
        })
    }

    async fn send(
        self,
        mut stream: TcpStream,
        commands: Arc<[Vec<u8>]>,
        calls: Arc<AtomicU64>,
    ) -> io::Result<()> {
        let mut random = Prng::new(stream.local_addr()?.port().into());
        let (mut request, mut replies) = (Vec::new(), vec![0; self.depth * self.command.reply().1]);
        loop {
            request.clear();
            for _ in 0..self.depth {
                request.extend_from_slice(&commands[random.below(KEYS) as usize]);
                if matches!(self.command, Set | HashSet) {
                    // A write of the same value might be skipped.
                    let value = request.len() - VALUE_BYTES;
                    write!(&mut request[value..], "{:016x}", random.next_u64())?;
                }
            }
            self.command
                .exchange(&mut stream, &request, &mut replies)
                .await?;
            calls.fetch_add(self.depth as u64, Ordering::Relaxed);
        }
    }
}

async fn fill_hashes(cluster: &Cluster) -> io::Result<()> {
    let mut stream = TcpStream::connect(&cluster.resp()[LEADER]).await?;
    for commands in HashSet.encode_all().chunks(FILL_DEPTH) {
        let mut replies = vec![0; commands.len() * HashSet.reply().1];
        HashSet
            .exchange(&mut stream, &commands.concat(), &mut replies)
            .await?;
    }
    Ok(())
}
