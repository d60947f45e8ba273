//! Opens TCP connections to a `host:port`.
//!
//! Each attempt looks the name up again, on a thread that outlives the attempt. While a look-up is
//! slow or fails, the last known IP addresses are used, so a name server delays only a process's first
//! connection to a host. Those addresses may be outdated; the caller checks the identity of the process
//! that answers.
//!
//! All addresses of a name are tried, in staggered and overlapping attempts (RFC 8305).

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use futures::future::Shared;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::Timeouts;

/// Time to wait for a look-up if earlier addresses are known.
const REFRESH_WAIT_MAX: Duration = Duration::from_millis(50);

/// Delay before the next address is tried beside one that has not answered.
const STAGGER_DELAY: Duration = Duration::from_millis(250);

/// Interval between look-ups while no address answers.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of IP addresses that one attempt tries.
const ADDRESSES_MAX: usize = 16;

/// Maximum number of times that a limit doubles.
const DOUBLINGS_MAX: u32 = 2;

/// Time after the last timeout at which a limit returns to its setting.
const BACKOFF_RESET_AFTER: Duration = Duration::from_mins(1);

/// Maximum number of remembered hosts. Beyond it, the lowest in sort order is forgotten.
const HOSTS_MAX: usize = 4_096;

/// Maximum number of bytes that the kernel holds for a socket without having sent them.
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// The hosts by `host:port`. All clients of a process share them, so each benefits from the others'
/// look-ups.
static HOSTS: Mutex<BTreeMap<String, Arc<Host>>> = Mutex::new(BTreeMap::new());

/// A blocking name look-up.
type Resolve = Box<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// The end of a look-up, with its error message.
type Lookup = Shared<oneshot::Receiver<Result<(), String>>>;

/// A step of opening a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Lookup,
    Connect,
    Handshake,
}

/// A `host:port`, with the results of earlier attempts to connect to it.
pub(crate) struct Host {
    address: String,
    resolve: Resolve,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The result of the last successful look-up.
    addresses: Vec<SocketAddr>,
    /// The look-up in progress.
    lookup: Option<Lookup>,
    /// The number of attempts. Each begins with another address, because the last one may have reached
    /// the wrong process.
    attempts: usize,
    /// The number of times that a step's limit has doubled, and the time of its last timeout.
    doublings: BTreeMap<Step, (u32, Instant)>,
}

/// Keeps a socket's unsent data in the process, where pings and small messages can overtake it. The
/// kernel would otherwise queue megabytes, which take seconds on a slow link.
pub fn limit_unsent(tcp: &TcpStream) {
    // The connection also works on a kernel that lacks the option.
    let _unsupported = SockRef::from(tcp).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}

impl Host {
    /// Returns the process's record of `host:port`.
    pub(crate) fn get_or_create(address: &str) -> Arc<Host> {
        let mut hosts = HOSTS.lock();
        if let Some(host) = hosts.get(address) {
            return Arc::clone(host);
        }
        if hosts.len() == HOSTS_MAX {
            hosts.pop_first();
        }
        let host = Host::new(address, Box::new(|it| Ok(it.to_socket_addrs()?.collect())));
        hosts.insert(address.to_owned(), Arc::clone(&host));
        host
    }

    fn new(address: &str, resolve: Resolve) -> Arc<Host> {
        let state = State {
            addresses: address.parse().into_iter().collect(),
            ..State::default()
        };
        Arc::new(Host {
            address: address.to_owned(),
            resolve,
            state: Mutex::new(state),
        })
    }

    /// Returns the name or IP address, without the port.
    pub(crate) fn name(&self) -> &str {
        let parts = self.address.rsplit_once(':');
        parts
            .map_or(&*self.address, |(name, _)| name)
            .trim_matches(['[', ']'])
    }

    /// Connects to the first IP address that accepts. The error is `ConnectionRefused` if any of them
    /// refused.
    pub(crate) async fn dial(self: &Arc<Host>, timeouts: Timeouts) -> io::Result<TcpStream> {
        self.refresh(timeouts).await?;
        let (mut waiting, mut tried) = (self.rotated_addresses(), Vec::new());
        let (mut attempts, mut looked_at) = (FuturesUnordered::new(), Instant::now());
        let mut failure = io::Error::from(ErrorKind::AddrNotAvailable);
        loop {
            let next = waiting.pop_front().or_else(|| self.untried_address(&tried));
            if let Some(address) = next.filter(|_| tried.len() < ADDRESSES_MAX) {
                tried.push(address);
                attempts.push(self.with_timeout(
                    Step::Connect,
                    timeouts,
                    TcpStream::connect(address),
                ));
            }
            tokio::select! {
                biased;
                attempt = attempts.next() => match attempt {
                    Some(Ok(tcp)) => {
                        tcp.set_nodelay(true)?;
                        limit_unsent(&tcp);
                        return Ok(tcp);
                    }
                    Some(Err(_)) if failure.kind() == ErrorKind::ConnectionRefused => {}
                    Some(Err(error)) => failure = error,
                    None => return Err(failure),
                },
                () = sleep(STAGGER_DELAY) => if looked_at.elapsed() >= LOOKUP_INTERVAL {
                    looked_at = Instant::now();
                    // `untried_address` finds the result.
                    drop(self.look_up());
                },
            }
        }
    }

    /// Runs a step within its limit, and doubles the limit if that is exceeded.
    pub(crate) async fn with_timeout<T>(
        &self,
        step: Step,
        timeouts: Timeouts,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let (name, factor) = match step {
            Step::Lookup => ("the name look-up", 10),
            Step::Connect => ("the connection attempt", 1),
            Step::Handshake => ("the handshake", 3),
        };
        let doublings = match self.state.lock().doublings.get(&step) {
            Some((count, at)) if at.elapsed() < BACKOFF_RESET_AFTER => *count,
            _ => 0,
        };
        let limit = timeouts.connect.saturating_mul(factor << doublings);
        timeout(limit, work).await.unwrap_or_else(|_| {
            let doubled = (DOUBLINGS_MAX.min(doublings + 1), Instant::now());
            self.state.lock().doublings.insert(step, doubled);
            let message = format!("{name} timed out after {limit:?}");
            Err(io::Error::new(ErrorKind::TimedOut, message))
        })
    }

    /// Looks the name up. Fails only if no earlier address is known.
    pub(crate) async fn refresh(self: &Arc<Host>, timeouts: Timeouts) -> io::Result<()> {
        let Some(lookup) = self.look_up() else {
            return Ok(());
        };
        if !self.state.lock().addresses.is_empty() {
            let _earlier_addresses_remain = timeout(REFRESH_WAIT_MAX, lookup).await;
            return Ok(());
        }
        let no_thread = |_| Err("cannot start a thread for the name look-up".to_owned());
        let lookup = lookup.map(|it| it.unwrap_or_else(no_thread).map_err(io::Error::other));
        self.with_timeout(Step::Lookup, timeouts, lookup).await
    }

    /// Returns the look-up in progress, and starts one if necessary. An IP address needs none.
    fn look_up(self: &Arc<Host>) -> Option<Lookup> {
        if self.address.parse::<SocketAddr>().is_ok() {
            return None;
        }
        let mut state = self.state.lock();
        if state.lookup.is_some() {
            return state.lookup.clone();
        }
        let (host, (done, lookup)) = (Arc::clone(self), oneshot::channel());
        // Not a blocking task, for which a runtime would wait when it is dropped.
        let thread = std::thread::Builder::new().name("tinykv-lookup".to_owned());
        let spawned = thread.spawn(move || {
            let found = (host.resolve)(&host.address);
            let mut state = host.state.lock();
            state.lookup = None;
            let found = found.map(|addresses| state.addresses = addresses);
            let _callers_are_gone = done.send(found.map_err(|error| error.to_string()));
        });
        let lookup = lookup.shared();
        state.lookup = spawned.is_ok().then(|| lookup.clone());
        Some(lookup)
    }

    /// Returns the known addresses in the order for a new attempt.
    fn rotated_addresses(&self) -> VecDeque<SocketAddr> {
        let mut state = self.state.lock();
        let mut addresses = VecDeque::from(state.addresses.clone());
        addresses.rotate_left(state.attempts % addresses.len().max(1));
        state.attempts += 1;
        addresses
    }

    /// Returns an address that a look-up has found since the attempt began.
    fn untried_address(&self, tried: &[SocketAddr]) -> Option<SocketAddr> {
        let state = self.state.lock();
        state
            .addresses
            .iter()
            .copied()
            .find(|it| !tried.contains(it))
    }
}

#[cfg(test)]
mod tests;
