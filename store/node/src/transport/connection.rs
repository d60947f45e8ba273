//! The task of one lane to one store. It connects, and keeps the connection until it breaks. Then it
//! notifies the shards and reconnects.
//!
//! It offers a direct connection first (`outgoing`). If the other side declines, as an HTTP proxy
//! does, it sends the same hello and frames through gRPC.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tinykv_process::failure::Failure;
use tinykv_proto::peer::deliver_request::Kind;
use tinykv_proto::peer::peer_client::PeerClient;
use tinykv_proto::peer::{DeliverRequest, Frame, Hello};
use tinykv_replica::StoreId;
use tinykv_tls::{Channel, Stream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::outgoing::{self, OfferOutcome};
use super::queue::{PeerQueue, SendBatch};
use super::{
    CONTROL_LANE, Destination, GRPC_BYTES_MAX, Reachability, Shared, Transport, WIRE_VERSION,
    codec, version,
};

/// Duration of a connection after which the next failure is logged.
const STABLE_AFTER: Duration = Duration::from_secs(2);
/// Delay after the first failed attempt. Each further failure doubles it.
const BACK_OFF_MIN: Duration = Duration::from_millis(20);
/// Maximum delay between attempts, which bounds how long a restarted store waits for a connection.
const BACK_OFF_MAX: Duration = Duration::from_millis(500);
/// Maximum number of frames buffered between the queue and the socket.
const FRAMES_IN_FLIGHT: usize = 4;

/// The reason a connection or a connection attempt ended.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    /// The store's address could not be resolved.
    #[error("its address is not known")]
    Unknown,
    /// The connection was refused, so the process is not running.
    #[error("{0}")]
    Gone(String),
    /// The hello was rejected, for example by a process that has replaced the store.
    #[error("{0}")]
    Rejected(String),
    /// Any other failure, such as a partition or a reset.
    #[error("{0}")]
    Lost(String),
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> ConnectionError {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => ConnectionError::Gone(format_error_chain(&error)),
            _ => ConnectionError::Lost(format_error_chain(&error)),
        }
    }
}

/// Maintains the connection to one store while there are messages for it, until the transport
/// stops.
pub(super) async fn run(transport: Transport, queue: Arc<PeerQueue>) {
    let shared = &transport.shared;
    let work = async {
        let mut back_off = BackOff::new();
        queue.wait_for_work().await;
        loop {
            let mut connected_at = None;
            let store = queue.store();
            let reach = |change: &dyn Fn(&mut Reachability, Duration)| {
                change(&mut shared.reachability.lock(), shared.env.now());
            };
            reach(&|reach, now| reach.on_attempt(store, !queue.is_empty(), now));
            let destination = shared.resolver.resolve(store).await;
            let broken = match &destination {
                None => ConnectionError::Unknown,
                Some(destination) => match open_link(shared, &queue, destination).await {
                    Ok(link) => {
                        tracing::debug!(%store, protocol = link.protocol(), "connected to a peer");
                        shared.metrics.connection_counter(link.protocol()).inc();
                        connected_at = Some(tokio::time::Instant::now());
                        if !back_off.is_first() {
                            queue.discard_appends();
                        }
                        transport.queue(store, CONTROL_LANE).request_connection();
                        let moved = queue.connect(&destination.address);
                        reach(&|reach, now| reach.on_connected(store, now));
                        tokio::select! {
                            broken = link.run_until_broken(shared, &queue, destination) => broken,
                            () = moved.cancelled() => ConnectionError::Lost("it has moved".to_owned()),
                        }
                    }
                    Err(broken) => broken,
                },
            };
            let address = destination.map_or_else(String::new, |it| it.address);
            let reason = broken.to_string();
            reach(&|reach, now| reach.on_failure(store, &address, &reason, now));
            queue.disconnect();
            queue.clear();
            let lifetime = connected_at.map_or(Duration::ZERO, |at| at.elapsed());
            report_failure(
                &transport,
                queue.store(),
                &broken,
                back_off.is_first() || lifetime > STABLE_AFTER,
            );
            tokio::time::sleep(back_off.next(lifetime)).await;
            let is_wanted = shared
                .reachability
                .lock()
                .is_wanted(store, shared.env.now());
            if !matches!(broken, ConnectionError::Lost(_)) && !is_wanted {
                queue.wait_for_work().await;
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = shared.stop.cancelled() => {}
    }
    queue.disconnect();
}

/// An open connection to a store.
enum Link {
    Direct(Stream),
    Grpc(Channel),
}

impl Link {
    fn protocol(&self) -> &'static str {
        match self {
            Link::Direct(_) => "direct",
            Link::Grpc(_) => "grpc",
        }
    }

    /// Sends the queue's content until the connection breaks, and returns the reason.
    async fn run_until_broken(
        self,
        shared: &Shared,
        queue: &PeerQueue,
        destination: &Destination,
    ) -> ConnectionError {
        match self {
            Link::Direct(stream) => {
                let timeout = shared.resolver.credentials().timeouts().ping;
                ConnectionError::Lost(outgoing::run_until_broken(queue, stream, timeout).await)
            }
            Link::Grpc(channel) => stream_frames(shared, queue, channel, destination).await,
        }
    }
}

/// Connects to a store, directly if it accepts that.
async fn open_link(
    shared: &Shared,
    queue: &PeerQueue,
    destination: &Destination,
) -> Result<Link, ConnectionError> {
    let credentials = shared.resolver.credentials();
    let address = destination.address.trim_start_matches("http://");
    let stream = credentials.open(address).await?;
    let hello = hello(shared, queue.store(), destination);
    let offer = outgoing::offer_direct(stream, queue.lane(), &hello).map(Ok);
    match credentials.handshake(address, offer).await? {
        OfferOutcome::Accepted(stream) => Ok(Link::Direct(stream)),
        OfferOutcome::Refused(reason) => Err(ConnectionError::Rejected(reason)),
        OfferOutcome::Expelled(reason) => {
            let refusal = format!(
                "store {} refuses this data directory: {reason}",
                queue.store()
            );
            shared.tasks.fatal().report(Failure::storage(refusal));
            Err(ConnectionError::Rejected(reason))
        }
        OfferOutcome::Declined => Ok(Link::Grpc(credentials.open_channel(address).await?)),
    }
}

/// The exponential backoff between connection attempts.
struct BackOff {
    wait: Duration,
}

impl BackOff {
    fn new() -> BackOff {
        BackOff { wait: BACK_OFF_MIN }
    }

    fn is_first(&self) -> bool {
        self.wait == BACK_OFF_MIN
    }

    /// Returns the delay after a connection of this `lifetime`, which is zero for a failed attempt.
    ///
    /// Only the next attempt shows that a store has died, and starts the elections. A connection that
    /// has lasted as long as the delay has spaced the attempts already, so it resets the backoff.
    fn next(&mut self, lifetime: Duration) -> Duration {
        if lifetime >= self.wait {
            self.wait = BACK_OFF_MIN;
        }
        let wait = self.wait;
        self.wait = (wait * 2).min(BACK_OFF_MAX);
        wait
    }
}

/// Notifies the shards of a failure. Only the first failure of a series is logged at `info`.
fn report_failure(transport: &Transport, store: StoreId, broken: &ConnectionError, is_news: bool) {
    match broken {
        ConnectionError::Unknown if is_news => {
            tracing::info!(%store, "the address of a peer is not known")
        }
        ConnectionError::Gone(error) if is_news => tracing::info!(%store, error, "a peer is gone"),
        ConnectionError::Lost(error) | ConnectionError::Rejected(error) if is_news => {
            tracing::info!(%store, error, "the connection to a peer is lost");
        }
        _ => tracing::debug!(%store, ?broken, "a peer is still out of reach"),
    }
    if matches!(broken, ConnectionError::Gone(_)) {
        transport.shared.sink.on_store_dead(store);
    }
    transport.on_connection_lost(store);
}

/// Opens a channel to a store, and returns it with the hello to send.
pub(super) async fn open(shared: &Shared, store: StoreId) -> Result<(Channel, Hello), String> {
    let destination = shared.resolver.resolve(store).await;
    let destination = destination.ok_or_else(|| ConnectionError::Unknown.to_string())?;
    let credentials = shared.resolver.credentials().for_long_calls();
    let channel = credentials.open_channel(&destination.address).await;
    let channel = channel.map_err(|error| error.to_string())?;
    Ok((channel, hello(shared, store, &destination)))
}

/// Sends frames until the stream breaks, and returns the reason.
async fn stream_frames(
    shared: &Shared,
    queue: &PeerQueue,
    channel: Channel,
    destination: &Destination,
) -> ConnectionError {
    let (frames, receiver) = mpsc::channel(FRAMES_IN_FLIGHT);
    let hello = Kind::Hello(hello(shared, queue.store(), destination));
    let mut client = client(channel);
    let feed = async {
        let mut next = vec![hello];
        loop {
            for kind in next {
                let request = DeliverRequest { kind: Some(kind) };
                if frames.send(request).await.is_err() {
                    // The call below reports why the receiver was dropped.
                    return std::future::pending().await;
                }
            }
            let SendBatch {
                heartbeats,
                reads,
                messages,
            } = queue.take().await;
            next = heartbeats.into_iter().map(Kind::Heartbeat).collect();
            next.extend(reads.into_iter().map(Kind::Read));
            if !messages.is_empty() {
                next.push(Kind::Frame(frame_payload(codec::encode_messages(
                    &messages,
                ))));
            }
        }
    };
    let call = client.deliver(ReceiverStream::new(receiver));
    tokio::select! {
        answer = call => ConnectionError::Lost(match answer {
            Ok(_) => "the other side ended the stream".to_owned(),
            Err(status) => format_error_chain(&status),
        }),
        never = feed => never,
    }
}

pub(super) fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(GRPC_BYTES_MAX)
        .max_encoding_message_size(GRPC_BYTES_MAX)
}

fn hello(shared: &Shared, to: StoreId, destination: &Destination) -> Hello {
    Hello {
        version: version::required_at(shared.record.versions().in_force),
        version_max: WIRE_VERSION,
        cluster_id: shared.identity.cluster_id,
        from: shared.identity.member_id,
        from_incarnation: shared.identity.incarnation,
        from_start_number: shared.identity.start_number,
        to: to.0,
        to_incarnation: destination.incarnation.unwrap_or(0),
        from_address: shared.resolver.own_address(),
        from_starts: shared.starts.to_proto(),
    }
}

/// Wraps a payload in a frame with its checksum.
pub fn frame_payload(payload: bytes::Bytes) -> Frame {
    Frame {
        crc32c: crc32c::crc32c(&payload),
        payload,
    }
}

/// Formats an error with its chain of sources, because tonic's own message is only "transport
/// error".
fn format_error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the backoff after a store has been down for a while.
    fn after_an_outage() -> BackOff {
        let mut back_off = BackOff::new();
        while back_off.next(Duration::ZERO) < BACK_OFF_MAX {}
        back_off
    }

    #[test]
    fn a_store_that_dies_soon_after_its_return_is_probed_at_once() {
        assert_eq!(after_an_outage().next(BACK_OFF_MAX), BACK_OFF_MIN);
    }

    #[test]
    fn connections_that_break_early_are_not_repeated_faster_than_failed_attempts() {
        for lifetime in (0..1_000).map(Duration::from_millis) {
            let mut back_off = after_an_outage();
            let interval = lifetime + back_off.next(lifetime);
            assert!(interval >= BACK_OFF_MAX, "{interval:?} with {lifetime:?}");
        }
    }
}
