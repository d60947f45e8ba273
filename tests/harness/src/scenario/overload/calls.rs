//! The kinds of call with which a cluster is overloaded, and their data.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use serde::Serialize;
use tinykv_client::{RawClient, Scan};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_buf, sink};
use tokio::net::TcpStream;

use crate::Cluster;
use crate::Placements;
use crate::health::overview;
use crate::load::client;
use crate::operator::{region_of, transfer_leader};
use crate::resp::{Answer, Connection, command};

/// Number of small keys, and the number of them that a scan reads.
const KEYS: u64 = 20_000;
const SCANNED_KEYS: u64 = 1_000;

/// Number and size of the large values.
const LARGE_KEYS: u64 = 64;
static LARGE_VALUE: [u8; 1 << 20] = [b'x'; 1 << 20];

/// Writes one hundredth of the small keys, of a set with 80,000 members and of a list of 10 MB.
const FILL: &str = "local part = tonumber(ARGV[1])
    for n = part * 200, part * 200 + 199 do redis.call('SET', string.format('key%06d', n), string.rep('v', 100)) end
    for n = part * 800, part * 800 + 799 do redis.call('SADD', KEYS[1], 'member:' .. n) end
    for n = 1, 10 do redis.call('RPUSH', 'list', string.rep('x', 10000)) end";

/// Runs for the number of iterations in its argument, and then writes.
const SPIN: &str =
    "local sum = 0 for n = 1, ARGV[1] do sum = sum + n end return redis.call('INCR', KEYS[1])";

/// Timeout of a leader transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);

/// A kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
pub enum CallKind {
    /// Gets of the Rust client
    PointReads,
    /// Puts of the Rust client
    Writes,
    /// Scans of 1,000 keys
    Scans,
    /// The intersection of a set of 80,000 members with itself
    LongReads,
    /// Scripts that compute for some milliseconds and write
    Scripts,
    /// Scripts that are too long for a turn, and take locks
    LongScripts,
    /// Redis transactions on keys of two regions
    Transactions,
    /// Puts and gets of 1 MiB
    LargeValues,
    /// Reads of a list of 10 MB
    LargeReplies,
    /// Transactions that read 8 MiB in one region and write in another
    LargeTransactions,
}

/// The addresses of a cluster that has the data for all kinds of call.
#[derive(Clone)]
pub(crate) struct Target {
    raw: RawClient,
    pub(super) resp: Vec<String>,
}

/// A client that makes one call at a time.
pub(super) struct Caller {
    kind: CallKind,
    raw: RawClient,
    address: String,
    stream: Option<BufReader<TcpStream>>,
}

impl Target {
    /// Writes the data.
    pub(crate) async fn fill(cluster: &Cluster) -> Result<Target, String> {
        let raw = client(&cluster.placements(), Duration::from_secs(10)).await?;
        let mut redis = Connection::open(&cluster.resp()[0]).map_err(|error| error.to_string())?;
        for part in 0..100 {
            match redis.call(&["EVAL", FILL, "1", "members", &part.to_string()]) {
                Ok(Answer::Null) => {}
                other => return Err(format!("the data cannot be written: {other:?}")),
            }
        }
        for number in 0..LARGE_KEYS {
            let put = raw.put(large_key(number), Bytes::from_static(&LARGE_VALUE));
            put.await.map_err(|error| error.to_string())?;
        }
        Ok(Target {
            raw,
            resp: cluster.resp().to_vec(),
        })
    }

    /// Returns a client. Consecutive numbers connect to different stores.
    pub(super) fn caller(&self, kind: CallKind, number: usize) -> Caller {
        Caller {
            kind,
            raw: self.raw.clone(),
            address: self.resp[number % self.resp.len()].clone(),
            stream: None,
        }
    }

    /// Opens connections that ask for large replies and never read them.
    pub(crate) fn open_slow_readers(&self, count: usize) -> io::Result<Vec<Connection>> {
        let open = |address: &String| {
            let mut connection = Connection::open(address)?;
            connection
                .send(b"LRANGE list 0 -1\r\n")
                .map(|()| connection)
        };
        self.resp.iter().cycle().take(count).map(open).collect()
    }
}

impl Caller {
    /// Makes the call with this number, and returns whether it succeeded.
    pub(super) async fn call(&mut self, number: u64) -> bool {
        let key = |number: u64| format!("key{number:06}");
        let (raw, spread) = (&self.raw, number.wrapping_mul(7_919) % KEYS);
        let spin = |iterations| format!("EVAL|{SPIN}|1|counter{}|{iterations}", number % 64);
        // In a new cluster, the keys a… and z… are in different regions.
        let commands = match self.kind {
            CallKind::PointReads => return matches!(raw.get(key(spread)).await, Ok(Some(_))),
            CallKind::Writes => {
                return raw
                    .put(key(spread), Bytes::from_static(&LARGE_VALUE[..100]))
                    .await
                    .is_ok();
            }
            CallKind::Scans => {
                let prefix = format!("key{:03}", spread / SCANNED_KEYS);
                let (mut scan, mut count) = (raw.scan(Scan::prefix(prefix)), 0);
                while let Ok(Some(_)) = scan.next().await {
                    count += 1;
                }
                return count == SCANNED_KEYS;
            }
            CallKind::LargeValues if number.is_multiple_of(2) => {
                return raw.get(large_key(number)).await.is_ok();
            }
            CallKind::LargeValues => {
                return raw
                    .put(large_key(number), Bytes::from_static(&LARGE_VALUE))
                    .await
                    .is_ok();
            }
            CallKind::LongReads => "SINTERCARD|2|members|members".to_owned(),
            CallKind::Scripts => spin(500_000),
            CallKind::LongScripts => spin(10_000_000),
            CallKind::Transactions => format!("MULTI;INCR|a{spread};INCR|z{spread};EXEC"),
            CallKind::LargeReplies => "LRANGE|list|0|-1".to_owned(),
            CallKind::LargeTransactions => {
                let reads = (0..8).map(|it| format!("BITCOUNT|{}", large_key(8 * number + it)));
                format!(
                    "MULTI;INCR|a{spread};{};EXEC",
                    Vec::from_iter(reads).join(";")
                )
            }
        };
        self.send(&commands).await.unwrap_or(false)
    }

    /// Sends commands that are separated by `;`, with words that are separated by `|`. Returns whether no
    /// reply contains an error.
    async fn send(&mut self, commands: &str) -> io::Result<bool> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => BufReader::new(TcpStream::connect(&self.address).await?),
        };
        let encode = |text: &str| command(&Vec::from_iter(text.split('|').map(str::as_bytes)));
        let encoded = Vec::from_iter(commands.split(';').map(encode));
        stream.write_all(&encoded.concat()).await?;
        let (mut unread, mut has_succeeded) = (encoded.len() as u64, true);
        while unread > 0 {
            let mut line = String::new();
            stream.read_line(&mut line).await?;
            let (marker, rest) = line
                .split_at_checked(1)
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            match (marker, rest.trim_end().parse::<u64>()) {
                ("*", Ok(count)) => unread += count,
                ("$", Ok(length)) => {
                    copy_buf(&mut (&mut stream).take(length + 2), &mut sink()).await?;
                }
                _ => has_succeeded &= marker != "-",
            }
            unread -= 1;
        }
        self.stream = Some(stream);
        Ok(has_succeeded)
    }
}

/// Gives the large values another leader than the keys that large transactions write.
///
/// With one leader for both, a transaction is three times as fast. The scheduler then separates the two busy
/// regions at some point, and the peak would be that of another layout than the overload.
pub(super) async fn separate_leaders(placements: &Placements) -> Result<(), String> {
    for key in (0..LARGE_KEYS).map(large_key) {
        let whole = overview(placements)
            .await
            .ok_or("placement does not answer")?;
        let leader = |key: &str| Some(region_of(&whole, key)?.leader?.store_id);
        let mut stores = whole
            .stores
            .iter()
            .filter_map(|it| Some(it.store.as_ref()?.id));
        if leader(&key) == leader("a0")
            && let Some(other) = stores.find(|id| Some(*id) != leader("a0"))
        {
            transfer_leader(placements, &key, other, TRANSFER_TIMEOUT).await?;
        }
    }
    Ok(())
}

fn large_key(number: u64) -> String {
    format!("zlarge{}", number % LARGE_KEYS)
}
