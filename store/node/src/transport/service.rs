//! The receiving side of the transport. It verifies the sender and each frame, then forwards the
//! messages to the shards.

use std::sync::Arc;
use std::time::Duration;

use tinykv_process::connections::{DirectConnection, DirectHandler};
use tinykv_proto::peer::deliver_request::Kind;
use tinykv_proto::peer::peer_server::{Peer, PeerServer};
use tinykv_proto::peer::{
    DeliverReply, DeliverRequest, Frame, Hello, SnapshotReply, SnapshotRequest, snapshot_request,
};
use tinykv_raft::MessageBody;
use tinykv_replica::{PeerBody, PeerMessage, StoreId};
use tinykv_tls::{Stream, serve_relay};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::frames::{self, Payload};
use super::incoming::IncomingConnection;
use super::refusal::Rejection;
use super::roster::{AdmittedStore, HelloOutcome, destination_of};
use super::snapshot::SnapshotReceiver;
use super::socket::Socket;
use super::{GRPC_BYTES_MAX, READ_LANE, Transport, codec, version};

/// Maximum size of the hello of a direct connection, in bytes.
const HELLO_BYTES_MAX: usize = 64 << 10;

/// Maximum time for receiving, checking and answering that hello.
const HELLO_TIME_MAX: Duration = Duration::from_secs(5);

/// The gRPC service through which other processes reach the local peers.
#[derive(Clone)]
pub struct PeerService {
    transport: Transport,
    snapshots: SnapshotReceiver,
}

impl PeerService {
    pub(crate) fn new(transport: &Transport, snapshots: SnapshotReceiver) -> PeerService {
        PeerService {
            transport: transport.clone(),
            snapshots,
        }
    }

    /// Wraps the service for use as a route of the process's server.
    pub fn into_server(self) -> PeerServer<PeerService> {
        PeerServer::new(self)
            .max_decoding_message_size(GRPC_BYTES_MAX)
            .max_encoding_message_size(GRPC_BYTES_MAX)
    }

    /// Returns the receiver of direct connections, for the process's listener.
    pub fn direct_handler(self) -> DirectHandler {
        DirectHandler(Arc::new(move |direct| {
            let service = self.clone();
            self.transport.spawn("direct connection", async move {
                let served = if direct.is_relay {
                    service.relay(direct).await
                } else {
                    timeout(HELLO_TIME_MAX, service.accept(direct))
                        .await
                        .unwrap_or_else(|late| Err(late.into()))
                };
                if let Err(error) = served {
                    tracing::debug!("a peer's connection has ended: {error}");
                }
            });
        }))
    }

    /// Connects another process to one of this process's peers. It must have accepted a hello at that
    /// address, so no caller reaches anything outside the cluster.
    async fn relay(&self, direct: DirectConnection) -> std::io::Result<()> {
        let shared = &self.transport.shared;
        let is_peer = |address: &str| {
            let is_peer = shared
                .queues
                .lock()
                .values()
                .any(|it| it.is_connected_to(address));
            shared.metrics.relayed.inc_by(is_peer.into());
            is_peer
        };
        serve_relay(
            direct.stream,
            shared.resolver.credentials().timeouts(),
            is_peer,
        )
        .await
    }

    /// Answers the hello of a direct connection, and passes the connection to the shard of its lane, or to
    /// a task if it is the read lane.
    async fn accept(
        &self,
        DirectConnection {
            mut stream, slot, ..
        }: DirectConnection,
    ) -> std::io::Result<()> {
        let shared = &self.transport.shared;
        let admitted = match read_hello(&mut stream).await? {
            Ok((lane, hello)) => self.check_hello(&hello).await.map(|guest| (lane, guest)),
            Err(refused) => Err(refused),
        };
        match admitted {
            Ok((lane, guest)) => {
                stream.write_u8(frames::ACCEPTED).await?;
                stream.flush().await?;
                if lane == READ_LANE {
                    self.transport.listen_for_reads(stream, guest, slot);
                    return Ok(());
                }
                shared.sink.listen(
                    lane,
                    IncomingConnection::new(
                        Socket::new(stream)?,
                        lane,
                        guest,
                        slot,
                        shared.env.now(),
                    ),
                );
                Ok(())
            }
            Err(refused) => {
                let answer = frames::encode_refusal(&refused);
                shared.refuse(refused);
                stream.write_all(&answer).await?;
                stream.shutdown().await
            }
        }
    }

    async fn admit(&self, hello: &Hello) -> Result<AdmittedStore, Status> {
        self.check_hello(hello)
            .await
            .map_err(|refused| self.transport.shared.refuse(refused))
    }

    async fn check_hello(&self, hello: &Hello) -> Result<AdmittedStore, Rejection> {
        let store = StoreId(hello.from);
        let shared = &self.transport.shared;
        version::check_sender(hello, shared.record.versions().in_force)?;
        let registered = shared.resolver.resolve(store).await;
        let admitted = shared
            .roster
            .admit(&shared.identity, hello, registered.as_ref())?;
        let announced = destination_of(hello, registered.as_ref());
        if let Some(destination) = &announced {
            shared
                .resolver
                .on_address_announced(store, destination.clone());
        }
        if let Some(destination) = announced.or(registered) {
            self.transport.update_address(store, &destination.address);
        }
        Ok(match admitted {
            HelloOutcome::Known(guest) => guest,
            HelloOutcome::Restarted(guest) => {
                shared.sink.on_store_dead(store);
                guest
            }
        })
    }

    async fn read_frames(
        &self,
        mut stream: Streaming<DeliverRequest>,
    ) -> Result<Response<DeliverReply>, Status> {
        let refuse = |refused: Rejection| self.transport.shared.refuse(refused);
        let out_of_order = |expected| refuse(Rejection::OutOfOrder { expected });
        let first = self.transport.shared.next(&mut stream).await?;
        let Some(Kind::Hello(hello)) = first.and_then(|first| first.kind) else {
            return Err(out_of_order("a hello"));
        };
        let guest = self.admit(&hello).await?;
        let mut messages = Vec::new();
        while let Some(request) = self.transport.shared.next(&mut stream).await? {
            let received = match request.kind {
                Some(Kind::Frame(frame)) => check(&guest, &frame).and_then(|()| {
                    self.transport
                        .receive(&guest, &frame.payload, &mut messages)
                }),
                Some(Kind::Heartbeat(heartbeat)) => self.transport.on_heartbeat(&guest, heartbeat),
                Some(Kind::Read(message)) => self.transport.on_read_message(&guest, message),
                Some(Kind::Hello(_)) | None => return Err(out_of_order("a frame")),
            };
            received.map_err(refuse)?;
        }
        Ok(Response::new(DeliverReply {}))
    }
}

impl Transport {
    /// Decodes a payload whose checksum is correct, and delivers its valid messages. `messages` is a
    /// buffer.
    pub(super) fn receive(
        &self,
        guest: &AdmittedStore,
        payload: &[u8],
        messages: &mut Vec<PeerMessage>,
    ) -> Result<(), Rejection> {
        check_current(guest)?;
        codec::decode_into(payload, messages)?;
        let here = StoreId(self.shared.identity.member_id);
        messages.retain(|message| {
            check_stream_message(here, guest, message)
                .map_err(|it| self.shared.refuse(it))
                .is_ok()
        });
        self.shared.sink.deliver(messages.drain(..));
        Ok(())
    }
}

/// Reads the first frame of a direct connection, and returns its lane and hello.
async fn read_hello(stream: &mut Stream) -> std::io::Result<Result<(u8, Hello), Rejection>> {
    let not_a_hello = Rejection::OutOfOrder {
        expected: "a hello",
    };
    let mut frame = vec![0; frames::HEADER_BYTES];
    stream.read_exact(&mut frame).await?;
    let Ok(Some(len @ ..=HELLO_BYTES_MAX)) = frames::frame_len(&frame) else {
        return Ok(Err(not_a_hello));
    };
    frame.resize(len, 0);
    stream
        .read_exact(&mut frame[frames::HEADER_BYTES..])
        .await?;
    Ok(
        frames::decode_frame(&frame).and_then(|payload| match payload {
            Payload::Hello { lane, hello } => Ok((lane, hello)),
            _ => Err(not_a_hello),
        }),
    )
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn deliver(
        &self,
        request: Request<Streaming<DeliverRequest>>,
    ) -> Result<Response<DeliverReply>, Status> {
        tokio::select! {
            outcome = self.read_frames(request.into_inner()) => outcome,
            () = self.transport.shared.stop.cancelled() => Err(shutdown_status()),
        }
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<SnapshotRequest>>,
    ) -> Result<Response<SnapshotReply>, Status> {
        let mut stream = request.into_inner();
        let receive = async {
            let first = self.transport.shared.next(&mut stream).await?;
            let Some(snapshot_request::Kind::Hello(hello)) = first.and_then(|first| first.kind)
            else {
                let expected = "a hello";
                return Err(self
                    .transport
                    .shared
                    .refuse(Rejection::OutOfOrder { expected }));
            };
            let guest = self.admit(&hello).await?;
            self.snapshots
                .receive(&self.transport.shared, &guest, stream)
                .await
        };
        tokio::select! {
            outcome = receive => outcome.map(|()| Response::new(SnapshotReply {})),
            () = self.transport.shared.stop.cancelled() => Err(shutdown_status()),
        }
    }
}

/// Checks that a message may arrive on the message stream. Its addresses must match, and it must
/// not be a snapshot, which is valid only together with its data.
///
/// # Errors
/// The reason for dropping the message.
pub fn check_stream_message(
    here: StoreId,
    guest: &AdmittedStore,
    message: &PeerMessage,
) -> Result<(), Rejection> {
    check_endpoints(here, guest, message)?;
    match &message.body {
        PeerBody::Raft(raft) if matches!(raft.body, MessageBody::Snapshot(_)) => {
            let group = message.group;
            Err(Rejection::SnapshotWithoutData { group })
        }
        _ => Ok(()),
    }
}

/// Checks that a message is from a peer on the sending store and to a peer on this store.
pub(super) fn check_endpoints(
    here: StoreId,
    guest: &AdmittedStore,
    message: &PeerMessage,
) -> Result<(), Rejection> {
    let (group, from, to) = (message.group, message.from.store, message.to.store);
    if from != guest.store {
        let guest = guest.store;
        return Err(Rejection::ForeignPeer { guest, group, from });
    }
    if to == here {
        Ok(())
    } else {
        Err(Rejection::Misaddressed { group, to, here })
    }
}

pub(super) fn check_current(guest: &AdmittedStore) -> Result<(), Rejection> {
    if guest.is_current() {
        Ok(())
    } else {
        Err(Rejection::Superseded { from: guest.store })
    }
}

/// Checks that the sender has not been superseded and that the frame's checksum is correct (D7).
///
/// # Errors
/// The reason for closing the stream.
pub fn check(guest: &AdmittedStore, frame: &Frame) -> Result<(), Rejection> {
    check_current(guest)?;
    if crc32c::crc32c(&frame.payload) != frame.crc32c {
        let bytes = frame.payload.len();
        return Err(Rejection::Checksum { bytes });
    }
    Ok(())
}

fn shutdown_status() -> Status {
    Status::unavailable("the process is stopping")
}
