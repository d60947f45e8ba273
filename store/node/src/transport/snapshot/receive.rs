//! The receiving side of a snapshot.

use std::sync::Arc;
use std::time::Duration;

use tinykv_proto::peer::snapshot_request::Kind;
use tinykv_proto::peer::{Frame, SnapshotRequest};
use tinykv_raft::{GroupId, MessageBody};
use tinykv_replica::{KeyRange, PeerBody, ReceivedSnapshot, Region, SnapshotHandle, StoreId};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use super::chunk::Totals;
use super::files::{SnapshotFiles, SnapshotWriter};
use crate::pool::Pool;
use crate::transport::Shared;
use crate::transport::codec::{SnapshotHeader, decode_snapshot_header};
use crate::transport::refusal::Rejection;
use crate::transport::roster::AdmittedStore;
use crate::transport::service::{check, check_endpoints};

/// Maximum number of snapshots received concurrently. Further ones are rejected and resent later.
const CONCURRENT_RECEIVES_MAX: usize = 4;
/// Maximum time for which a snapshot waits for compactions. Under constant writes they may never catch up,
/// and a repair must still proceed.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between two checks of whether compactions have caught up.
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Receives snapshots. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SnapshotReceiver {
    inner: Arc<Inner>,
}

/// The part of a snapshot that has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) group: GroupId,
    pub(crate) bytes: u64,
}

struct Inner {
    store: StoreId,
    files: SnapshotFiles,
    pool: Pool,
    slots: Semaphore,
    ranges: fn(&Region) -> Vec<KeyRange>,
    has_space: Box<dyn Fn(Option<Received>) -> bool + Send + Sync>,
    compaction_is_behind: Box<dyn Fn() -> bool + Send + Sync>,
    done: Box<dyn Fn(ReceivedSnapshot) + Send + Sync>,
}

impl SnapshotReceiver {
    /// Creates a receiver. `ranges` returns the engine ranges that a region may hold, and
    /// `has_space` whether there is currently space for any snapshot, or for more of a given one. A snapshot
    /// waits at its end while `compaction_is_behind`. `done` is called for each complete snapshot.
    pub(crate) fn new(
        store: StoreId,
        files: SnapshotFiles,
        pool: Pool,
        ranges: fn(&Region) -> Vec<KeyRange>,
        has_space: impl Fn(Option<Received>) -> bool + Send + Sync + 'static,
        compaction_is_behind: impl Fn() -> bool + Send + Sync + 'static,
        done: impl Fn(ReceivedSnapshot) + Send + Sync + 'static,
    ) -> SnapshotReceiver {
        SnapshotReceiver {
            inner: Arc::new(Inner {
                store,
                files,
                pool,
                slots: Semaphore::new(CONCURRENT_RECEIVES_MAX),
                ranges,
                has_space: Box::new(has_space),
                compaction_is_behind: Box::new(compaction_is_behind),
                done: Box::new(done),
            }),
        }
    }

    /// Receives the rest of a snapshot stream after its hello.
    pub(in crate::transport) async fn receive(
        &self,
        shared: &Shared,
        guest: &AdmittedStore,
        mut stream: Streaming<SnapshotRequest>,
    ) -> Result<(), Status> {
        let inner = &self.inner;
        self.check_space(None)?;
        let _slot = inner
            .slots
            .try_acquire()
            .map_err(|_| Status::resource_exhausted("too many snapshots at once"))?;
        let header = self.read_header(shared, guest, &mut stream).await?;
        let group = header.message.group;
        self.check_space(Some(Received { group, bytes: 0 }))?;
        let ranges = (inner.ranges)(&header.state.region);
        let files = inner.files.clone();
        let writer = self.run_blocking(move || files.begin(ranges)).await?;
        let writer = writer.map_err(|error| Status::internal(error.to_string()))?;
        let handle = writer.handle();
        let mut unfinished = CleanupGuard {
            receiver: self,
            handle: Some(handle),
        };
        match self
            .read_chunks(shared, guest, group, &mut stream, writer)
            .await
        {
            Ok(()) => {
                unfinished.handle = None;
                tracing::info!(
                    group = %header.message.group,
                    from = %guest.store,
                    "received a snapshot"
                );
                (inner.done)(ReceivedSnapshot {
                    message: header.message,
                    state: header.state,
                    handle,
                });
                Ok(())
            }
            // The sender reports a lack of space, and tries again at once.
            Err(status) if status.code() == Code::ResourceExhausted => Err(status),
            Err(status) => {
                tracing::warn!(
                    group = %header.message.group,
                    from = %guest.store,
                    "a snapshot was not received: {}",
                    status.message()
                );
                Err(status)
            }
        }
    }

    /// Lets compactions catch up. Snapshots can arrive faster than their tables are compacted, and the
    /// backlog would then stop the writes of all regions. An earlier check would miss the snapshots that are
    /// installed during this one's transfer.
    async fn wait_for_compaction(&self) {
        let deadline = Instant::now() + COMPACTION_WAIT_MAX;
        while (self.inner.compaction_is_behind)() && Instant::now() < deadline {
            tokio::time::sleep(COMPACTION_POLL_INTERVAL).await;
        }
    }

    fn check_space(&self, received: Option<Received>) -> Result<(), Status> {
        if (self.inner.has_space)(received) {
            Ok(())
        } else {
            Err(Status::resource_exhausted("the disk has no room for it"))
        }
    }

    async fn read_header(
        &self,
        shared: &Shared,
        guest: &AdmittedStore,
        stream: &mut Streaming<SnapshotRequest>,
    ) -> Result<SnapshotHeader, Status> {
        let Some(Kind::Header(frame)) = shared.next(stream).await?.and_then(|request| request.kind)
        else {
            let expected = "a header";
            return Err(shared.refuse(Rejection::OutOfOrder { expected }));
        };
        let refuse = |refused: Rejection| shared.refuse(refused);
        check(guest, &frame).map_err(refuse)?;
        let header =
            decode_snapshot_header(&frame.payload).map_err(|malformed| refuse(malformed.into()))?;
        let message = &header.message;
        let is_snapshot = matches!(
            &message.body,
            PeerBody::Raft(raft) if matches!(raft.body, MessageBody::Snapshot(_))
        );
        let group = message.group;
        if !is_snapshot || group != header.state.region.id {
            let expected = "the header of a snapshot of one group";
            return Err(refuse(Rejection::OutOfOrder { expected }));
        }
        check_endpoints(self.inner.store, guest, message).map_err(refuse)?;
        Ok(header)
    }

    async fn read_chunks(
        &self,
        shared: &Shared,
        guest: &AdmittedStore,
        group: GroupId,
        stream: &mut Streaming<SnapshotRequest>,
        mut writer: SnapshotWriter,
    ) -> Result<(), Status> {
        let mut bytes = 0;
        loop {
            match shared.next(stream).await?.and_then(|request| request.kind) {
                Some(Kind::Chunk(frame)) => {
                    check(guest, &frame).map_err(|refused| shared.refuse(refused))?;
                    bytes += frame.payload.len() as u64;
                    self.check_space(Some(Received { group, bytes }))?;
                    shared
                        .snapshots_in
                        .wait(frame.payload.len(), shared.env.now())
                        .await;
                    writer = self.add_chunk(writer, frame).await?;
                }
                Some(Kind::End(frame)) => {
                    check(guest, &frame).map_err(|refused| shared.refuse(refused))?;
                    self.wait_for_compaction().await;
                    let expected = Totals::decode(&frame.payload)
                        .ok_or_else(|| Status::invalid_argument("a malformed end"))?;
                    let finished = self.run_blocking(move || writer.finish(expected)).await?;
                    return finished.map(|_| ()).map_err(Status::data_loss);
                }
                _ => return Err(Status::aborted("the stream ended prematurely")),
            }
        }
    }

    async fn add_chunk(
        &self,
        mut writer: SnapshotWriter,
        frame: Frame,
    ) -> Result<SnapshotWriter, Status> {
        let added = self.run_blocking(move || writer.add(&frame.payload).map(|()| writer));
        added.await?.map_err(Status::data_loss)
    }

    fn discard(&self, handle: SnapshotHandle) {
        let files = self.inner.files.clone();
        self.inner.pool.push(Box::new(move || {
            if let Err(error) = files.discard(handle) {
                tracing::warn!("cannot remove a broken snapshot: {error}");
            }
        }));
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let done = self.inner.pool.run(work).await;
        done.map_err(|_| Status::unavailable("the process is stopping"))
    }
}

/// A guard that removes a partly received snapshot's files. It covers both a failed receive and a
/// future that is dropped because the connection closed.
struct CleanupGuard<'a> {
    receiver: &'a SnapshotReceiver,
    handle: Option<SnapshotHandle>,
}

impl Drop for CleanupGuard<'_> {
    fn drop(&mut self) {
        if let Some(handle) = self.handle.take() {
            self.receiver.discard(handle);
        }
    }
}
