//! The `tinykv.store.Changes` service: streams of the writes to a range of raw keys.
//!
//! Every replica reports what it applies. A watcher listens to all stores and keeps the first
//! report of each log entry, so elections, splits and peer moves do not affect it. There is no
//! history: a stream starts at the present.
//!
//! A store with a stream writes no paged strings, because their writes do not show the value. One that was
//! already on its way is reported like a collection, with the type `string`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use prost::Message;
use tinykv_access::{Family, Level};
use tinykv_command::archive::CLOSED_REASON;
use tinykv_command::value::StoredValue;
use tinykv_lsm::{OriginId, TableImage};
use tinykv_machine::space::Space;
use tinykv_process::security::Session;
use tinykv_proto::store::changes_server::Changes;
use tinykv_proto::store::{AppliedEntry, KeyChange, WatchRequest, WatchResponse};
use tinykv_replica::{KeyRange, ObservedEntry, Write};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use crate::context::StoreContext;

const WATCHERS_MAX: usize = 16;

/// Maximum bytes queued for one watcher. A watcher that falls further behind is disconnected.
const BYTES_MAX: usize = 12 << 20;

/// Memory used by a queued change in addition to its key and value, in bytes.
const CHANGE_OVERHEAD: usize = 192;

/// The open streams of a store.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    open: Mutex<Vec<Watcher>>,
    /// Whether `open` has a stream. Shards take the lock only then.
    has_streams: AtomicBool,
}

#[derive(Debug)]
struct Watcher {
    /// The watched range, in engine keys.
    range: KeyRange,
    /// The queue of entries, bounded by `room`.
    entries: mpsc::UnboundedSender<(AppliedEntry, OwnedSemaphorePermit)>,
    room: Arc<Semaphore>,
}

impl Watchers {
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_streams.load(Ordering::SeqCst)
    }

    pub(crate) fn on_applied(&self, observed: &ObservedEntry) {
        if !observed.writes.is_empty() {
            let mut open = self.open.lock();
            open.retain(|watcher| watcher.enqueue(observed));
            self.has_streams.store(!open.is_empty(), Ordering::SeqCst);
        }
    }
}

impl Watcher {
    /// Queues the watched changes of an applied entry. Returns whether the stream stays open.
    fn enqueue(&self, observed: &ObservedEntry) -> bool {
        let mut changes = Vec::new();
        for write in &observed.writes {
            match write {
                Write::Ingest(table) => changes.extend(self.ingested_changes(table)),
                write => changes.extend(self.write_to_change(write)),
            }
        }
        if changes.is_empty() {
            return !self.entries.is_closed();
        }
        let entry = AppliedEntry {
            region_id: observed.group.0,
            index: observed.entry.index.0,
            changes,
        };
        let bytes = (entry.encoded_len() + entry.changes.len() * CHANGE_OVERHEAD).min(BYTES_MAX);
        let room = Arc::clone(&self.room).try_acquire_many_owned(bytes as u32);
        room.is_ok_and(|room| self.entries.send((entry, room)).is_ok())
    }

    fn ingested_changes(&self, table: &TableImage) -> impl Iterator<Item = KeyChange> {
        let [first, last] = table.bounds();
        let is_watched = *first < self.range.end && self.range.start <= *last;
        let pairs = is_watched
            .then(|| table.pairs().ok())
            .flatten()
            .unwrap_or_default();
        pairs
            .into_iter()
            .filter_map(|(key, stored)| self.write_to_change(&Write::Put(key, stored)))
    }

    /// Converts a write in the watched range into a change. Copies the bytes, because a slice would
    /// keep its whole log entry in memory.
    fn write_to_change(&self, write: &Write) -> Option<KeyChange> {
        let user_key = |key: &Bytes| Bytes::copy_from_slice(&key[1..]);
        let mut collection = String::new();
        let (key, value, end_key) = match write {
            Write::Put(key, _) | Write::Delete(key) if !self.range.contains(key) => return None,
            Write::Put(key, stored) => {
                let mut value = StoredValue::decode(stored).ok()?;
                if let Some(head) = value.collection {
                    (collection, value.payload) = (head.kind.name().to_owned(), Bytes::new());
                } else if value.paged.is_some() {
                    collection.push_str("string");
                }
                (key, Some(Bytes::copy_from_slice(&value.payload)), None)
            }
            Write::Delete(key) => (key, None, None),
            Write::Ingest(_) => unreachable!("it is taken apart"),
            Write::DeleteRange(range) => {
                let (start, end) = (
                    (&range.start).max(&self.range.start),
                    (&range.end).min(&self.range.end),
                );
                (start < end).then(|| (start, None, Some(user_key(end))))?
            }
        };
        Some(KeyChange {
            key: user_key(key),
            value,
            end_key,
            collection,
        })
    }
}

/// The gRPC service.
pub(crate) struct Feed {
    pub(crate) context: StoreContext,
    pub(crate) watchers: Arc<Watchers>,
}

#[tonic::async_trait]
impl Changes for Feed {
    async fn watch(
        &self,
        mut request: Request<WatchRequest>,
    ) -> Result<Response<BoxStream<WatchResponse>>, Status> {
        let session = request
            .extensions_mut()
            .remove::<Session>()
            .ok_or_else(|| Status::internal("the request has no session"))?;
        let WatchRequest { start_key, end_key } = request.into_inner();
        let checked = Space::Plain
            .check_bound(&start_key)
            .and(Space::Plain.check_bound(&end_key));
        checked.map_err(|refused| Status::invalid_argument(refused.to_string()))?;
        let range = KeyRange {
            start: Space::Plain.lower_bound(&start_key),
            end: Space::Plain.upper_bound(&end_key),
        };
        let check =
            move |it: &Session| it.check_range(Level::Read, Family::Raw, &start_key, &end_key);
        check(&session).map_err(|it| session.record_denial("watch", it))?;
        if self.context.cluster.role.is_closed() {
            return Err(Status::failed_precondition(CLOSED_REASON));
        }
        let whole_strings = self.context.cluster.keep_strings_whole();
        let positions = self
            .context
            .platform
            .directory()
            .all()
            .into_iter()
            .map(|region| AppliedEntry {
                region_id: region.group().0,
                index: self
                    .context
                    .platform
                    .lsm()
                    .applied(OriginId(region.group().0)),
                changes: Vec::new(),
            });
        let (positions, (entries, waiting)) = (positions.collect(), mpsc::unbounded_channel());
        let mut watchers = self.watchers.open.lock();
        watchers.retain(|watcher| !watcher.entries.is_closed());
        if watchers.len() == WATCHERS_MAX {
            return Err(Status::resource_exhausted(format!(
                "this store has reached its limit of {WATCHERS_MAX} watchers"
            )));
        }
        watchers.push(Watcher {
            range,
            entries,
            room: Arc::new(Semaphore::new(BYTES_MAX)),
        });
        self.watchers.has_streams.store(true, Ordering::SeqCst);
        let later = UnboundedReceiverStream::new(waiting)
            .ready_chunks(256)
            .map(|ready| ready.into_iter().map(|it| it.0).collect());
        let behind =
            Status::resource_exhausted("the watcher fell behind: watch fewer keys, or read faster");
        let (stop, cluster) = (self.context.stop.clone(), Arc::clone(&self.context.cluster));
        let end = async move {
            tokio::select! {
                () = stop.requested() => {}
                () = cluster.role.await_closed(true) => {}
            }
        };
        // An idle stream ends with its grant too.
        let (caller, same_check) = (session.clone(), check.clone());
        let denied = async move { caller.await_denial(same_check).await };
        let answers = stream::iter([positions])
            .chain(later.take_until(denied))
            .map(|entries| Ok(WatchResponse { entries }))
            .chain(stream::iter([Err(behind)]))
            .map(move |answer| {
                let _held_while_open = &whole_strings;
                check(&session).map_err(|it| session.record_denial("watch", it))?;
                answer
            })
            .take_until(end);
        Ok(Response::new(Box::pin(answers)))
    }
}
