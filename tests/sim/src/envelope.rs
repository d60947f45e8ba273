//! Messages between peers, encoded as by the production transport: a checksummed frame preceded by
//! a hello. The receiver gets only these bytes.
//!
//! An envelope may be corrupted in transit, and the production checks must then reject it. The
//! roster rejects a hello from another cluster or a stale start, the checksum catches a flipped
//! bit, and the decoder rejects a truncated payload.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use tinykv_env::Prng;
use tinykv_node::transport::{
    Destination, HelloOutcome, Rejection, SnapshotHeader, StoreRegistry, WIRE_VERSION, check,
    check_stream_message, decode_messages, decode_snapshot_header, destination_of, encode_messages,
    encode_snapshot_header, frame_payload,
};
use tinykv_process::identity::Identity;
use tinykv_proto::peer::{Frame, Hello};
use tinykv_replica::{HibernationMessage, PeerBody, PeerMessage, StoreId};

use super::addresses::Listener;
use super::identities::Identities;
use super::placement::GROUP;

/// The ids of the simulated cluster and of a foreign one.
pub(super) const CLUSTER: u64 = 7;
pub(super) const FOREIGN_CLUSTER: u64 = 8;

/// An encoded peer message in transit.
#[derive(Clone, Debug)]
pub(super) struct Envelope {
    pub(super) to: StoreId,
    /// The lifetime of the sending process.
    pub(super) life: u64,
    /// Whether the message tells a peer to stop waiting for the sender.
    pub(super) is_dismissal: bool,
    hello: Arc<Hello>,
    frame: Frame,
}

/// A cache of the hello that each process sends to each other process. A hello changes only when
/// its sender restarts.
#[derive(Debug, Default)]
pub(super) struct HelloCache {
    cached: BTreeMap<(StoreId, StoreId), (u64, Arc<Hello>)>,
}

impl HelloCache {
    fn of(
        &mut self,
        message: &PeerMessage,
        life: u64,
        address: &str,
        identities: &Identities,
    ) -> Arc<Hello> {
        let ends = (message.from.store, message.to.store);
        if let Some((_, known)) = self.cached.get(&ends).filter(|known| known.0 == life) {
            return Arc::clone(known);
        }
        let hello = Arc::new(hello(message, address, identities));
        self.cached.insert(ends, (life, Arc::clone(&hello)));
        hello
    }
}

/// The result of opening an envelope.
#[derive(Debug)]
pub(super) enum OpenResult {
    /// The accepted messages, and whether the sender has restarted since its last message.
    Messages {
        messages: Vec<PeerMessage>,
        restarted: bool,
        /// The sender's address, if it had to introduce itself.
        introduced: Option<Destination>,
    },
    /// The envelope was rejected.
    Refused(Rejection),
}

impl Envelope {
    /// Encodes a message sent by a process in the given lifetime, and at the given address.
    pub(super) fn seal(
        message: &PeerMessage,
        life: u64,
        address: &str,
        hellos: &mut HelloCache,
        identities: &Identities,
    ) -> Envelope {
        let payload = encode_messages(std::slice::from_ref(message));
        Envelope {
            to: message.to.store,
            life,
            is_dismissal: matches!(
                message.body,
                PeerBody::Gone | PeerBody::Hibernation(HibernationMessage::Disown)
            ),
            hello: hellos.of(message, life, address, identities),
            frame: frame_payload(payload),
        }
    }

    /// Returns the size of the message in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.frame.payload.len() as u64
    }

    /// Directs the envelope to the process that has the receiver's address.
    pub(super) fn direct_to(&mut self, listener: Listener) {
        self.to = listener.process();
        if let Listener::Foreign(_) = listener {
            Arc::make_mut(&mut self.hello).cluster_id = FOREIGN_CLUSTER;
        }
    }

    /// Corrupts the envelope in a random way.
    pub(super) fn corrupt(&mut self, random: &mut Prng) {
        let mut payload = self.frame.payload.to_vec();
        let place = random.below(payload.len() as u64) as usize;
        match random.below(4) {
            0 => {
                payload[place] ^= 1 << random.below(8);
                self.frame.payload = payload.into();
            }
            // Truncate the payload, but keep the checksum valid.
            1 => self.frame = frame_payload(self.frame.payload.slice(..place)),
            2 => Arc::make_mut(&mut self.hello).cluster_id = FOREIGN_CLUSTER,
            _ => Arc::make_mut(&mut self.hello).from_incarnation ^= 1,
        }
    }

    /// Returns the sender named in the hello.
    pub(super) fn from(&self) -> StoreId {
        StoreId(self.hello.from)
    }

    /// Runs the receiver's checks in the same order as the production service, and decodes the
    /// messages. `registered` is the receiver's record of the sender.
    pub(super) fn open(
        &self,
        roster: &StoreRegistry,
        here: &Identity,
        registered: Option<&Destination>,
    ) -> OpenResult {
        let (guest, restarted) = match roster.admit(here, &self.hello, registered) {
            Ok(HelloOutcome::Known(guest)) => (guest, false),
            Ok(HelloOutcome::Restarted(guest)) => (guest, true),
            Err(refused) => return OpenResult::Refused(refused),
        };
        if let Err(refused) = check(&guest, &self.frame) {
            return OpenResult::Refused(refused);
        }
        match decode_messages(&self.frame.payload) {
            Err(error) => OpenResult::Refused(error.into()),
            Ok(mut messages) => {
                messages.retain(|message| check_stream_message(self.to, &guest, message).is_ok());
                OpenResult::Messages {
                    messages,
                    restarted,
                    introduced: destination_of(&self.hello, registered),
                }
            }
        }
    }
}

/// Encodes and decodes a snapshot's header: the message and region state that precede its data.
pub(super) fn round_trip_snapshot_header(header: &SnapshotHeader) -> SnapshotHeader {
    let bytes = encode_snapshot_header(header);
    decode_snapshot_header(&bytes).expect("what was just encoded can be decoded")
}

/// Returns the name of the probe that counts a rejection.
pub(super) fn refusal_probe(refused: &Rejection) -> &'static str {
    match refused {
        Rejection::OtherCluster { .. } => "foreign_refused",
        Rejection::Outdated { .. } | Rejection::Superseded { .. } => "outdated_start_refused",
        Rejection::OldCopy { .. } => "old_copy_refused",
        Rejection::Departed { .. } => "departed_store_refused",
        Rejection::OtherStore { .. } => "hello_for_another_store_refused",
        Rejection::Checksum { .. } => "broken_seal_refused",
        Rejection::Malformed(_) => "truncated_refused",
        _ => "refused_for_another_reason",
    }
}

fn hello(message: &PeerMessage, address: &str, identities: &Identities) -> Hello {
    let (from, starts) = identities
        .last_start(message.from.store)
        .expect("the sender has started");
    Hello {
        version: WIRE_VERSION,
        version_max: WIRE_VERSION,
        cluster_id: from.cluster_id,
        from: from.member_id,
        from_incarnation: from.incarnation,
        from_start_number: from.start_number,
        to: message.to.store.0,
        to_incarnation: identities.incarnation(message.to.store).unwrap_or(0),
        from_address: if message.group == GROUP {
            format!("member-{}", message.from.store)
        } else {
            address.to_owned()
        },
        from_starts: starts.to_proto(),
    }
}

/// Encodes and decodes a message, as a healthy connection does.
pub(super) fn round_trip<M: Message + Default>(message: &M) -> M {
    let bytes = message.encode_to_vec();
    M::decode(bytes.as_slice()).expect("what was encoded can be decoded")
}
