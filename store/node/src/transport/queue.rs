//! The outgoing queue of a connection. Heartbeats are sent ahead of messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use tinykv_env::Env;
use tinykv_proto::peer::{Heartbeat, ReadMessage};
use tinykv_raft::MessageBody;
use tinykv_replica::{PeerBody, PeerMessage, StoreId};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::backlog::{Backlog, split_for_control_lane};
use super::outgoing::OutgoingConnection;
use super::{CONTROL_LANE, codec, frames};

/// Size at which a frame is closed, in bytes.
const FRAME_BYTES: usize = 1 << 20;

/// Maximum number of queued questions and answers. Beyond it, the oldest is dropped.
const READ_MESSAGES_MAX: usize = 64;

/// The queue for one lane to one store. Shards and the log thread push, and then flush.
pub(super) struct PeerQueue {
    store: StoreId,
    lane: u8,
    /// Maximum number of queued bytes. Further messages are dropped.
    bytes_max: usize,
    env: Arc<dyn Env>,
    /// The direct connection, if one is open. Lock order: this first, then `waiting`. The lock is
    /// held across writes, which never block; passing them to a task would cost a wakeup each.
    outgoing: Mutex<Option<OutgoingConnection>>,
    waiting: Mutex<QueueState>,
    wake: Notify,
    pushed: AtomicU64,
    dropped: AtomicU64,
    /// The current stream, if it is up as far as this side knows.
    connection: Mutex<Option<Connection>>,
}

struct Connection {
    /// The address that the stream is connected to.
    address: String,
    /// Cancelled when the store's address changes.
    moved: CancellationToken,
}

#[derive(Default)]
struct QueueState {
    messages: VecDeque<PeerMessage>,
    bytes: usize,
    /// The newest heartbeat call and the newest answer. Each supersedes earlier ones of its kind.
    heartbeat_request: Option<Heartbeat>,
    heartbeat_reply: Option<Heartbeat>,
    reads: VecDeque<ReadMessage>,
    backlog: Backlog,
    /// Whether to connect even without anything to send.
    is_requested: bool,
}

impl QueueState {
    fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.reads.is_empty()
            && self.heartbeat_request.is_none()
            && self.heartbeat_reply.is_none()
    }

    fn take_heartbeats(&mut self) -> impl Iterator<Item = Heartbeat> + use<> {
        [self.heartbeat_request.take(), self.heartbeat_reply.take()]
            .into_iter()
            .flatten()
    }

    /// Removes the messages for one frame.
    fn take_messages(&mut self) -> impl ExactSizeIterator<Item = PeerMessage> {
        let (mut count, mut bytes) = (0, 0);
        while bytes < FRAME_BYTES
            && let Some(message) = self.messages.get(count)
        {
            bytes += codec::accounted_bytes(message);
            count += 1;
        }
        self.bytes -= bytes;
        self.messages.drain(..count)
    }
}

/// The next batch to send.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SendBatch {
    /// Heartbeats of this process.
    pub(super) heartbeats: Vec<Heartbeat>,
    /// Questions and answers that confirm reads.
    pub(super) reads: Vec<ReadMessage>,
    /// The messages for one frame, possibly none.
    pub(super) messages: Vec<PeerMessage>,
}

impl PeerQueue {
    pub(super) fn new(store: StoreId, lane: u8, bytes_max: usize, env: Arc<dyn Env>) -> PeerQueue {
        PeerQueue {
            store,
            lane,
            bytes_max,
            env,
            outgoing: Mutex::default(),
            waiting: Mutex::default(),
            wake: Notify::new(),
            pushed: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            connection: Mutex::default(),
        }
    }

    /// Records that the stream to `address` is up. The returned token is cancelled when the stream
    /// must close because the store's address has changed.
    pub(super) fn connect(&self, address: &str) -> CancellationToken {
        let moved = CancellationToken::new();
        *self.connection.lock() = Some(Connection {
            address: address.to_owned(),
            moved: moved.clone(),
        });
        moved
    }

    pub(super) fn disconnect(&self) {
        *self.connection.lock() = None;
        *self.outgoing() = None;
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.lock().is_some()
    }

    /// Returns whether a process at `address` has accepted the hello of this lane's connection.
    pub(super) fn is_connected_to(&self, address: &str) -> bool {
        let is_direct = self.outgoing().is_some();
        is_direct
            && self
                .connection
                .lock()
                .as_ref()
                .is_some_and(|it| it.address == address)
    }

    /// Closes the current stream if it is connected to an address other than `address`.
    pub(super) fn update_address(&self, address: &str) {
        if let Some(connection) = &*self.connection.lock()
            && connection.address != address
        {
            connection.moved.cancel();
        }
    }

    pub(super) fn store(&self) -> StoreId {
        self.store
    }

    pub(super) fn lane(&self) -> u8 {
        self.lane
    }

    pub(super) fn outgoing(&self) -> MutexGuard<'_, Option<OutgoingConnection>> {
        self.outgoing.lock()
    }

    /// Starts sending what was pushed: on this thread if there is a direct connection, and otherwise
    /// in the connection's task.
    pub(super) fn flush(&self) {
        match &mut *self.outgoing() {
            Some(outgoing) => outgoing.write_from(self),
            None => self.wake.notify_one(),
        }
    }

    /// Encodes the next batch as the frames of a direct connection. Returns whether there was any.
    pub(super) fn take_frames(&self, out: &mut BytesMut) -> bool {
        let mut waiting = self.waiting.lock();
        if waiting.is_empty() {
            waiting.backlog.on_drained(|| self.env.now());
            return false;
        }
        for heartbeat in waiting.take_heartbeats() {
            frames::put_heartbeat(out, &heartbeat);
        }
        while let Some(message) = waiting.reads.pop_front() {
            frames::put_read_message(out, &message);
        }
        let messages = waiting.take_messages();
        if messages.len() > 0 {
            frames::put_frame(out, |out| codec::append_messages(out, messages));
        }
        true
    }

    pub(super) fn push_heartbeat(&self, heartbeat: Heartbeat) {
        let mut waiting = self.waiting.lock();
        if heartbeat.is_call {
            waiting.heartbeat_request = Some(heartbeat);
        } else {
            waiting.heartbeat_reply = Some(heartbeat);
        }
    }

    pub(super) fn push_read_message(&self, message: ReadMessage) {
        let reads = &mut self.waiting.lock().reads;
        if reads.len() == READ_MESSAGES_MAX {
            reads.pop_front();
        }
        reads.push_back(message);
    }

    /// Records that the socket takes no more for now.
    pub(super) fn on_blocked(&self) {
        if self.lane != CONTROL_LANE {
            self.waiting.lock().backlog.on_blocked(|| self.env.now());
        }
    }

    /// Queues a message. During a backlog, returns the part of it that belongs on the control lane.
    pub(super) fn push(&self, message: PeerMessage) -> Option<PeerMessage> {
        let mut waiting = self.waiting.lock();
        if !waiting.backlog.is_backlogged(|| self.env.now()) {
            self.append(&mut waiting, message);
            return None;
        }
        let (overtaking, in_order) = split_for_control_lane(message);
        if let Some(message) = in_order {
            self.append(&mut waiting, message);
        }
        Some(overtaking)
    }

    fn append(&self, waiting: &mut QueueState, message: PeerMessage) {
        self.pushed.fetch_add(1, Ordering::Relaxed);
        let size = codec::accounted_bytes(&message);
        if waiting.bytes + size > self.bytes_max {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        waiting.bytes += size;
        waiting.messages.push_back(message);
    }

    /// Makes the lane connect before its first message.
    pub(super) fn request_connection(&self) {
        self.waiting.lock().is_requested = true;
        self.wake.notify_one();
    }

    /// Waits for the next non-empty batch and returns it.
    pub(super) async fn take(&self) -> SendBatch {
        loop {
            let load = self.try_take();
            if load != SendBatch::default() {
                return load;
            }
            self.wake.notified().await;
        }
    }

    /// Waits until there is something to send, or a connection is requested.
    pub(super) async fn wait_for_work(&self) {
        while self.is_empty() && !self.waiting.lock().is_requested {
            self.wake.notified().await;
        }
    }

    /// Returns whether there is nothing to send.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// Discards the queue's contents, which are too stale to be worth sending.
    pub(super) fn clear(&self) {
        *self.waiting.lock() = QueueState::default();
    }

    /// Discards the appends that were queued while the store was unreachable. Their old commit indexes
    /// would make its replicas count as caught up. The leaders probe again with their next heartbeats.
    pub(super) fn discard_appends(&self) {
        let mut waiting = self.waiting.lock();
        waiting.messages.retain(|message| match &message.body {
            PeerBody::Raft(raft) => !matches!(raft.body, MessageBody::Append(_)),
            _ => true,
        });
        waiting.bytes = waiting.messages.iter().map(codec::accounted_bytes).sum();
    }

    pub(super) fn dropped_count(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Returns the number of messages pushed, including dropped ones.
    pub(super) fn pushed_count(&self) -> u64 {
        self.pushed.load(Ordering::Relaxed)
    }

    fn try_take(&self) -> SendBatch {
        let mut waiting = self.waiting.lock();
        SendBatch {
            heartbeats: waiting.take_heartbeats().collect(),
            reads: waiting.reads.drain(..).collect(),
            messages: waiting.take_messages().collect(),
        }
    }
}
