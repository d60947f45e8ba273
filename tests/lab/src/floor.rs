//! The floor: a lower bound on the cost of a write that a majority of three processes has synced.
//!
//! A client sends records to a leader over loopback. The leader forwards them to two followers, and
//! acknowledges each record once it and one follower have synced it. Every process has one thread.
//! Nothing is parsed, checked, indexed or recovered.
//!
//! Connections keep the order of records, so the protocol needs no headers: [`RECORD_BYTES`] in one
//! direction are a record, and one byte in the other direction acknowledges the oldest one.

mod replica;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::iter::repeat_n;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::time::Duration;

use tokio::time::Instant;

use crate::child::Server;

pub(crate) use replica::serve;

/// Size of a record, in bytes: about that of a put with its key and a value of 100 bytes.
const RECORD_BYTES: usize = 128;
/// Unmeasured duration of a load.
const WARM_UP: Duration = Duration::from_millis(200);
/// Timeout for an acknowledgement.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Speed {
    /// Total calls per second of all callers.
    pub calls_per_second: f64,
    /// Median latency, in microseconds.
    pub median_us: f64,
}

/// Starts the three processes, and measures `callers` that share one connection and each have one
/// record in flight.
///
/// # Errors
/// A process cannot be started, or it fails.
pub(crate) fn measure(callers: usize, duration: Duration) -> io::Result<Speed> {
    let followers = [start(&[])?, start(&[])?];
    let (_leader, port) = start(&followers.each_ref().map(|(_, port)| *port))?;
    let mut leader = connect(port)?;
    leader.set_read_timeout(Some(REPLY_TIMEOUT))?;
    let (records, mut replies) = (vec![b'r'; callers * RECORD_BYTES], vec![0; callers]);
    let (mut in_flight, mut latencies) = (VecDeque::new(), Vec::new());
    let mut now = Instant::now();
    let start = now + WARM_UP;
    while now < start + duration {
        let idle = callers - in_flight.len();
        in_flight.extend(repeat_n(now, idle));
        leader.write_all(&records[..idle * RECORD_BYTES])?;
        let acknowledged = leader.read(&mut replies)?;
        if acknowledged == 0 {
            return Err(io::Error::other("the floor's leader has exited"));
        }
        now = Instant::now();
        let sent = in_flight.drain(..acknowledged);
        latencies.extend(sent.filter(|_| now >= start).map(|sent| now - sent));
    }
    let (calls, middle) = (latencies.len(), latencies.len() / 2);
    Ok(Speed {
        calls_per_second: calls as f64 / (now - start).as_secs_f64(),
        median_us: latencies.select_nth_unstable(middle).1.as_secs_f64() * 1e6,
    })
}

/// Starts a process that leads `followers`, or follows if there are none. Returns it and its port.
fn start(followers: &[u16]) -> io::Result<(Server, u16)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("floor-replica");
    Server::start(command.args(followers.iter().map(u16::to_string)))
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
