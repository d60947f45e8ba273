//! The sending side of a snapshot.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_lsm::{Export, LsmError, Snapshot};
use tinykv_proto::peer::SnapshotRequest;
use tinykv_proto::peer::snapshot_request::Kind;
use tinykv_replica::{KeyRange, SnapshotSend};
use tinykv_tls::Traffic;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::chunk::{ChunkBuilder, Item, Totals};
use crate::pool::Pool;
use crate::transport::codec::{SnapshotHeader, encode_snapshot_header};
use crate::transport::connection::{client, frame_payload, open};
use crate::transport::{Shared, Transport};

/// Maximum number of snapshots sent concurrently. Further ones wait and hold only a view of the
/// tree.
const CONCURRENT_SENDS_MAX: usize = 4;
/// Size at which a chunk is closed, in bytes.
const CHUNK_BYTES: usize = 512 << 10;
/// Size from which a table is sent as its file, in bytes.
const TABLE_BYTES_MIN: u64 = 32 << 10;

/// Maximum number of chunks buffered between the disk and the socket.
const CHUNKS_IN_FLIGHT: usize = 4;
/// Minimum delay before a failed snapshot is resent to the same peer. It is needed because a
/// receiver without space rejects snapshots immediately.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// Minimum time between two warnings about failed snapshots.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// A transfer is aborted if it sends less than `PROGRESS_BYTES_MIN` in this time. At the lowest
/// `move_kib_per_s`, a receiver with four snapshots needs 64 s to empty one's flow-control window.
const STALL_TIMEOUT: Duration = Duration::from_secs(80);
/// More than the pings of that time.
const PROGRESS_BYTES_MIN: u64 = 4 << 10;

/// Sends snapshots. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SnapshotSender {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    pool: Pool,
    slots: Semaphore,
    /// The time from which the next failure is logged as a warning.
    next_warning: parking_lot::Mutex<Duration>,
}

impl SnapshotSender {
    pub(crate) fn new(transport: &Transport, pool: Pool) -> SnapshotSender {
        SnapshotSender {
            inner: Arc::new(Inner {
                shared: Arc::clone(&transport.shared),
                pool,
                slots: Semaphore::new(CONCURRENT_SENDS_MAX),
                next_warning: parking_lot::Mutex::default(),
            }),
        }
    }

    /// Starts sending the snapshot's ranges from `view`. Calls `done` with whether all data
    /// arrived.
    pub(crate) fn start(
        &self,
        send: SnapshotSend,
        view: Snapshot,
        done: impl FnOnce(bool) + Send + 'static,
    ) {
        let inner = Arc::clone(&self.inner);
        let task = async move {
            let (group, to) = (send.message.group, send.message.to.store);
            let outcome = tokio::select! {
                outcome = inner.stream(send, view) => outcome,
                () = inner.shared.stop.cancelled() => Err("the process is stopping".to_owned()),
            };
            match &outcome {
                Ok(totals) => {
                    tracing::info!(%group, %to, pairs = totals.pairs, bytes = totals.bytes, "sent a snapshot");
                }
                Err(error) => {
                    if inner.may_warn() {
                        tracing::warn!(%group, %to, error, "a snapshot was not delivered");
                    } else {
                        tracing::debug!(%group, %to, error, "a snapshot was not delivered");
                    }
                    tokio::select! {
                        () = tokio::time::sleep(FAILURE_PAUSE) => {}
                        () = inner.shared.stop.cancelled() => {}
                    }
                }
            }
            done(outcome.is_ok());
        };
        self.inner.shared.tasks.spawn("snapshot to a peer", task);
    }
}

impl Inner {
    fn may_warn(&self) -> bool {
        let now = self.shared.env.now();
        let mut next = self.next_warning.lock();
        let is_due = now >= *next;
        if is_due {
            *next = now + WARNING_INTERVAL;
        }
        is_due
    }

    async fn stream(&self, send: SnapshotSend, view: Snapshot) -> Result<Totals, String> {
        let slot = self.slots.acquire().await;
        let _slot = slot.map_err(|_| "the process is stopping")?;
        let (channel, hello) = open(&self.shared, send.message.to.store).await?;
        let mut client = client(channel.clone());
        let header = encode_snapshot_header(&SnapshotHeader {
            message: send.message,
            state: tinykv_replica::RegionState::clone(&send.state),
        });
        let (requests, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let feed = async {
            put(&requests, Kind::Hello(hello)).await;
            put(&requests, Kind::Header(frame_payload(header))).await;
            let totals = self
                .feed_chunks(
                    &requests,
                    Cursor::new(
                        view,
                        send.ranges,
                        self.shared.hooks.sends_tables().then_some(TABLE_BYTES_MIN),
                    ),
                )
                .await?;
            put(&requests, Kind::End(frame_payload(totals.encode()))).await;
            drop(requests);
            Ok::<Totals, String>(totals)
        };
        let call = client.send_snapshot(ReceiverStream::new(receiver));
        // The call ends early only on a rejection, whose status is more informative than an error
        // from the interrupted feed.
        tokio::pin!(call);
        let transfer = async {
            tokio::select! {
                fed = feed => {
                    let totals = fed?;
                    call.await.map(|_| totals).map_err(|status| status.message().to_owned())
                }
                answer = &mut call => Err(match answer {
                    Ok(_) => "the receiver ended the stream".to_owned(),
                    Err(status) => status.message().to_owned(),
                }),
            }
        };
        tokio::select! {
            outcome = transfer => outcome,
            () = wait_for_stall(channel.traffic()) => Err(format!("no progress for {STALL_TIMEOUT:?}")),
        }
    }

    async fn feed_chunks(
        &self,
        requests: &mpsc::Sender<SnapshotRequest>,
        mut cursor: Cursor,
    ) -> Result<Totals, String> {
        loop {
            let read = self.pool.run(move || {
                let chunk = cursor.next_chunk();
                chunk.map(|chunk| (cursor, chunk))
            });
            let read = read.await.map_err(|_| "the process is stopping")?;
            let (next_cursor, chunk) = read.map_err(|error| error.to_string())?;
            cursor = next_cursor;
            let Some(chunk) = chunk else {
                return Ok(cursor.totals);
            };
            self.shared
                .snapshots_out
                .wait(chunk.len(), self.shared.env.now())
                .await;
            put(requests, Kind::Chunk(frame_payload(chunk))).await;
        }
    }
}

async fn put(requests: &mpsc::Sender<SnapshotRequest>, kind: Kind) {
    if requests
        .send(SnapshotRequest { kind: Some(kind) })
        .await
        .is_err()
    {
        // The call is polled concurrently and reports why the channel closed.
        std::future::pending().await
    }
}

/// Resolves when a transfer has stopped making progress.
async fn wait_for_stall(traffic: &Traffic) {
    loop {
        let before = traffic.sent();
        tokio::time::sleep(STALL_TIMEOUT).await;
        if traffic.sent() < before + PROGRESS_BYTES_MIN {
            return;
        }
    }
}

/// A cursor that reads a snapshot's ranges one chunk at a time.
struct Cursor {
    view: Snapshot,
    ranges: VecDeque<KeyRange>,
    /// The size from which tables are copied, if the receiver supports that.
    table_bytes_min: Option<u64>,
    /// The current range, with the position and the offset of its next table.
    export: Option<(Export, usize, u64)>,
    totals: Totals,
}

impl Cursor {
    fn new(view: Snapshot, mut ranges: Vec<KeyRange>, table_bytes_min: Option<u64>) -> Cursor {
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        Cursor {
            view,
            ranges: ranges.into(),
            table_bytes_min,
            export: None,
            totals: Totals::default(),
        }
    }

    /// Returns the next chunk of pairs, or `None` at the end.
    fn next_chunk(&mut self) -> Result<Option<Bytes>, LsmError> {
        let mut chunk = ChunkBuilder::default();
        while chunk.len() < CHUNK_BYTES {
            let Some((export, table, offset)) = &mut self.export else {
                let Some(range) = self.ranges.pop_front() else {
                    break;
                };
                self.export = Some((
                    self.view.export(
                        &range.start,
                        &range.end,
                        self.table_bytes_min.unwrap_or(u64::MAX),
                    )?,
                    0,
                    0,
                ));
                continue;
            };
            if let Some(file) = export.tables().get(*table) {
                let bytes = file.read(*offset, CHUNK_BYTES - chunk.len())?;
                chunk.add(Item::Table(&bytes));
                *offset += bytes.len() as u64;
                if bytes.is_empty() {
                    (*table, *offset) = (*table + 1, 0);
                }
            } else if let Some((key, value)) = export.next_change()? {
                chunk.add(Item::Change(key, value.as_deref()));
            } else {
                self.export = None;
            }
        }
        let (payload, pairs) = chunk.finish();
        if pairs == 0 {
            return Ok(None);
        }
        self.totals.add(&payload, pairs);
        Ok(Some(payload))
    }
}
