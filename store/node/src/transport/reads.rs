//! Carries the questions and answers that confirm reads.
//!
//! A reader writes its question to the socket itself, and the thread that receives it answers. Unlike the
//! other lanes, the read lane is read by a tokio task. An answer thus arrives on a thread that can continue
//! its readers, and never waits for a shard's run. Until that lane is connected, the control lane is used.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tinykv_proto::peer;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{
    Evidence, LeaderState, PeerState, QuestionId, ReadMessage, ReplicaAnswer, StoreId,
};
use tinykv_tls::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::frames::{self, Payload};
use super::incoming::IDLE_TIMEOUT;
use super::queue::PeerQueue;
use super::service::check_current;
use super::watch::{commit_from_proto, commit_to_proto};
use super::{AdmittedStore, CONTROL_LANE, READ_LANE, Rejection, Shared, Transport};
use crate::regions::directory::Directory;

/// The room that the read lane's buffer has before each read, in bytes.
const READ_BYTES_MIN: usize = 4 << 10;

impl Transport {
    /// Sends the directory's questions that are due.
    pub(crate) fn send_questions(&self, directory: &Directory) {
        let Shared { identity, env, .. } = &*self.shared;
        self.send_read_messages(directory.take_questions(identity.start_number, env.now()));
    }

    pub(super) fn on_read_message(
        &self,
        guest: &AdmittedStore,
        message: peer::ReadMessage,
    ) -> Result<(), Rejection> {
        check_current(guest)?;
        let Shared {
            identity,
            env,
            sink,
            ..
        } = &*self.shared;
        self.send_read_messages(sink.on_read_message(
            guest.store,
            read_message_from_proto(message),
            identity.start_number,
            env.as_ref(),
        ));
        Ok(())
    }

    fn send_read_messages(&self, messages: Vec<(StoreId, ReadMessage)>) {
        for (store, message) in messages {
            if matches!(message, ReadMessage::Question { .. }) {
                self.shared.metrics.read_questions.inc();
            }
            let queue = self.queue_for_reads(store);
            queue.push_read_message(read_message_to_proto(message));
            queue.flush();
        }
    }

    fn queue_for_reads(&self, store: StoreId) -> Arc<PeerQueue> {
        if self.shared.has_read_lane {
            let queue = self.queue(store, READ_LANE);
            if queue.is_connected() {
                return queue;
            }
            queue.request_connection();
        }
        self.queue(store, CONTROL_LANE)
    }

    /// Reads another store's read lane in a task. `slot` is kept until the connection ends.
    pub(super) fn listen_for_reads(
        &self,
        stream: Stream,
        guest: AdmittedStore,
        slot: Box<dyn Send>,
    ) {
        let transport = self.clone();
        self.spawn("read lane", async move {
            if let Err(error) = transport.serve_read_lane(stream, guest).await {
                tracing::debug!("a peer's read lane has ended: {error}");
            }
            drop(slot);
        });
    }

    async fn serve_read_lane(&self, mut stream: Stream, guest: AdmittedStore) -> io::Result<()> {
        let (mut buffer, mut silence) = (BytesMut::new(), pin!(sleep(IDLE_TIMEOUT)));
        loop {
            buffer.reserve(READ_BYTES_MIN);
            let count = tokio::select! {
                biased;
                count = stream.read_buf(&mut buffer) => count?,
                () = &mut silence => return Err(io::ErrorKind::TimedOut.into()),
            };
            if count == 0 {
                return Ok(());
            }
            match self.take_read_frames(&guest, &mut buffer) {
                Ok(false) => {}
                Ok(true) => {
                    silence.as_mut().reset(Instant::now() + IDLE_TIMEOUT);
                    write_reply(&mut stream, &[frames::ALIVE]).await?;
                }
                Err(refused) => {
                    let reply = frames::encode_refusal(&refused);
                    self.shared.refuse(refused);
                    return write_reply(&mut stream, &reply).await;
                }
            }
        }
    }

    /// Processes and removes the whole frames in `buffer`. Returns whether one was a ping.
    fn take_read_frames(
        &self,
        guest: &AdmittedStore,
        buffer: &mut BytesMut,
    ) -> Result<bool, Rejection> {
        let mut is_pinged = false;
        while let Some(len) = frames::frame_len(buffer)?
            && len <= buffer.len()
        {
            match frames::decode_frame(&buffer[..len])? {
                Payload::Read(message) => self.on_read_message(guest, message)?,
                Payload::Ping => is_pinged = true,
                Payload::Hello { .. } | Payload::Messages(_) | Payload::Heartbeat(_) => {
                    let expected = "a question or an answer";
                    return Err(Rejection::OutOfOrder { expected });
                }
            }
            buffer.advance(len);
        }
        Ok(is_pinged)
    }
}

/// Writes a few bytes to a lane's sender. It fails if the sender has stopped reading them.
async fn write_reply(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    let write = async {
        stream.write_all(bytes).await?;
        stream.flush().await
    };
    timeout(IDLE_TIMEOUT, write).await?
}

/// Converts a question or an answer from its protobuf form.
pub fn read_message_from_proto(message: peer::ReadMessage) -> ReadMessage {
    let id = QuestionId {
        boot: message.boot,
        number: message.number,
        sent_at: Duration::from_nanos(message.sent_at_ns),
    };
    if !message.asked.is_empty() {
        let evidence = if message.wants_states {
            Evidence::Terms
        } else {
            Evidence::Lease
        };
        return ReadMessage::Question {
            id,
            evidence,
            groups: message.asked.into_iter().map(GroupId).collect(),
        };
    }
    let states = message.states.into_iter().map(|it| {
        let state = PeerState {
            peer: PeerId(it.peer),
            term: Term(it.term),
            leader: it.commit.map(|commit| LeaderState {
                commit: commit_from_proto(commit).1,
                conf_ver: it.conf_ver,
            }),
        };
        (GroupId(it.group), ReplicaAnswer::State(state))
    });
    let commits = message.commits.into_iter().map(commit_from_proto);
    let leases = commits.map(|(group, commit)| (group, ReplicaAnswer::Lease(commit)));
    let refusals = (message.refused.into_iter()).map(|it| (GroupId(it), ReplicaAnswer::Refusal));
    ReadMessage::Answer {
        id,
        replicas: states.chain(leases).chain(refusals).collect(),
    }
}

/// Converts a question or an answer to its protobuf form.
pub fn read_message_to_proto(message: ReadMessage) -> peer::ReadMessage {
    let (ReadMessage::Question { id, .. } | ReadMessage::Answer { id, .. }) = &message;
    let mut out = peer::ReadMessage {
        boot: id.boot,
        number: id.number,
        sent_at_ns: u64::try_from(id.sent_at.as_nanos()).unwrap_or(u64::MAX),
        ..peer::ReadMessage::default()
    };
    match message {
        ReadMessage::Question {
            evidence, groups, ..
        } => {
            out.asked = groups.into_iter().map(|it| it.0).collect();
            out.wants_states = evidence == Evidence::Terms;
        }
        ReadMessage::Answer { replicas, .. } => {
            for (group, answer) in replicas {
                match answer {
                    ReplicaAnswer::State(state) => out.states.push(peer::ReplicaState {
                        group: group.0,
                        peer: state.peer.0,
                        term: state.term.0,
                        commit: state.leader.map(|it| commit_to_proto(group, it.commit)),
                        conf_ver: state.leader.map_or(0, |it| it.conf_ver),
                    }),
                    ReplicaAnswer::Lease(commit) => {
                        out.commits.push(commit_to_proto(group, commit))
                    }
                    ReplicaAnswer::Refusal => out.refused.push(group.0),
                }
            }
        }
    }
    out
}
