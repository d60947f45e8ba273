//! Connections through a third process, for when the link to a process is broken.
//!
//! ```text
//! caller: RELAY_MARK, length:u16, host:port
//! relay:  RELAY_MARK, once it has connected; otherwise it closes the connection
//! ```
//!
//! With TLS, both then drop their session, which has only authenticated the request. The relay copies
//! bytes from there on, so TLS, pings and the outcomes of calls are the same as on a direct connection.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::future::select_ok;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsStream;

use crate::dial::Host;
use crate::{Credentials, Stream, Timeouts};

/// The first byte of a request to a relay. It begins no HTTP request and no TLS handshake.
pub const RELAY_MARK: u8 = 0xf6;

/// Time for which direct attempts must have failed before relays are tried, or tried again.
const RELAY_AFTER: Duration = Duration::from_millis(500);

/// The lead of each direct attempt, by which a repaired link is preferred.
const HEAD_START: Duration = Duration::from_millis(50);

/// Time for which an address is reported as relayed. A connection in use is replaced sooner.
const REPORT_TTL: Duration = Duration::from_secs(15);

/// Maximum number of relays that one attempt asks.
const RELAYS_MAX: usize = 3;

/// Silence after which a relay ends a connection. Its ends ping far more often.
const SILENCE_MAX: Duration = Duration::from_mins(1);

/// Size of a relay's buffer for one direction.
const BUFFER_BYTES: usize = 32 << 10;

/// Processes that relay connections to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RelayGroup {
    /// The other stores.
    Stores,
    /// The members of placement.
    Members,
}

/// The relays that a process knows.
#[derive(Debug, Default)]
pub(crate) struct Relays(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    groups: BTreeMap<RelayGroup, Vec<String>>,
    /// For each listed address without a direct connection, the time from which relays are tried.
    due: BTreeMap<String, Instant>,
    /// The time of the last relayed connection to some of those addresses.
    relayed: BTreeMap<String, Instant>,
    /// The number of attempts, so that each begins with another relay.
    attempts: usize,
}

impl Relays {
    /// Returns relays for an address, and the time from which to try them.
    fn plan(&self, address: &str) -> Option<(Vec<String>, Instant)> {
        let mut state = self.0.lock();
        state.attempts += 1;
        let mut groups = state.groups.values();
        let mut relays = groups
            .find(|group| group.iter().any(|it| it == address))?
            .clone();
        relays.retain(|it| it != address);
        let first = state.attempts.checked_rem(relays.len())?;
        relays.rotate_left(first);
        relays.truncate(RELAYS_MAX);
        let due = state.due.entry(address.to_owned());
        Some((relays, *due.or_insert_with(|| Instant::now() + RELAY_AFTER)))
    }

    fn reset(&self, address: &str) {
        let mut state = self.0.lock();
        state.due.remove(address);
        state.relayed.remove(address);
    }

    fn on_relayed(&self, address: &str) {
        self.0
            .lock()
            .relayed
            .insert(address.to_owned(), Instant::now());
    }
}

impl Credentials {
    /// Lets channels use the relays of [`Credentials::set_relays`]. Relays serve only the processes of
    /// their cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn with_relays(mut self) -> Credentials {
        self.relays = Some(std::sync::Arc::default());
        self
    }

    /// Sets the addresses of a group for all clones of these credentials, if they use relays.
    #[doc(hidden)]
    pub fn set_relays(&self, group: RelayGroup, addresses: impl Iterator<Item = String>) {
        if let Some(relays) = &self.relays {
            let State { groups, due, .. } = &mut *relays.0.lock();
            groups.insert(group, addresses.collect());
            due.retain(|address, _| groups.values().any(|it| it.contains(address)));
        }
    }

    /// Returns the addresses that were recently reached only through a relay.
    #[doc(hidden)]
    pub fn relayed(&self) -> Vec<String> {
        let Some(mut state) = self.relays.as_ref().map(|it| it.0.lock()) else {
            return Vec::new();
        };
        state.relayed.retain(|_, at| at.elapsed() < REPORT_TTL);
        state.relayed.keys().cloned().collect()
    }

    /// Connects directly or through a relay, and returns whether it was the latter. The error is that
    /// of the direct attempt.
    pub(crate) async fn open_or_relay(&self, address: &str) -> io::Result<(Stream, bool)> {
        let mut direct = pin!(async { Ok((self.open(address).await?, false)) });
        let planned = self
            .relays
            .as_ref()
            .and_then(|it| Some((it, it.plan(address)?)));
        let Some((known, (relays, due))) = planned else {
            return direct.await;
        };
        let mut relayed = pin!(async {
            sleep_until(due.max(Instant::now() + HEAD_START)).await;
            let attempts = relays.iter().map(|it| self.open_boxed(address, Some(it)));
            let first = select_ok(attempts)
                .await
                .inspect_err(|_| known.reset(address));
            first
                .inspect(|_| known.on_relayed(address))
                .map(|(stream, _)| (stream, true))
        });
        tokio::select! {
            biased;
            opened = &mut direct => match opened {
                Err(error) if Instant::now() >= due => relayed.await.or(Err(error)),
                opened => opened.inspect(|_| known.reset(address)),
            },
            opened = &mut relayed => match opened {
                Ok(opened) => Ok(opened),
                Err(_) => direct.await,
            },
        }
    }

    /// Returns a TCP connection whose bytes `relay` copies to and from `address`.
    pub(crate) async fn tunnel(&self, relay: &str, address: &str) -> io::Result<TcpStream> {
        let mut stream = self.open(relay).await?;
        let length = u16::try_from(address.len()).map_err(io::Error::other)?;
        let request = [&[RELAY_MARK][..], &length.to_be_bytes(), address.as_bytes()].concat();
        let answer = async {
            stream.write_all(&request).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        match self.handshake(relay, answer).await? {
            RELAY_MARK => Ok(without_tls(stream)),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// Serves an authorised request to a relay, whose first byte was read, until one side closes.
///
/// # Errors
/// Fails if `is_allowed` rejects the address, or if a connection fails.
pub async fn serve_relay(
    mut caller: Stream,
    timeouts: Timeouts,
    is_allowed: impl FnOnce(&str) -> bool,
) -> io::Result<()> {
    let request = async {
        let (length, mut address) = (caller.read_u16().await?, String::new());
        (&mut caller)
            .take(length.into())
            .read_to_string(&mut address)
            .await?;
        io::Result::Ok(address)
    };
    let address = timeout(timeouts.ping, request).await??;
    if !is_allowed(&address) {
        return Err(io::ErrorKind::HostUnreachable.into());
    }
    let mut target = Host::get_or_create(&address).dial(timeouts).await?;
    caller.write_u8(RELAY_MARK).await?;
    caller.flush().await?;
    let mut caller = without_tls(caller);
    let ((from_caller, to_caller), (from_target, to_target)) = (caller.split(), target.split());
    tokio::try_join!(copy(from_caller, to_target), copy(from_target, to_caller)).map(drop)
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let count @ 1.. = timeout(SILENCE_MAX, from.read(&mut buffer)).await?? {
        timeout(SILENCE_MAX, to.write_all(&buffer[..count])).await??;
    }
    to.shutdown().await
}

/// Drops the TLS session. It has buffered nothing, because each side waits for the other's turn.
fn without_tls(stream: Stream) -> TcpStream {
    match stream {
        Stream::Left(tcp) => tcp,
        Stream::Right(tls) => match *tls {
            TlsStream::Client(tls) => tls.into_inner().0,
            TlsStream::Server(tls) => tls.into_inner().0,
        },
    }
}
