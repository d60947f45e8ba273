//! The path of a client's call, shared by all features.
//!
//! Each request implements [`call::Call`], which turns its fields into its response. On the way,
//! `access` checks the caller's grants, [`admission`] refuses the excess of an overload, and [`routing`]
//! checks that this store leads the region. `read` serves a snapshot, and `write` proposes a command whose
//! `cost` is bounded; both wait for locked keys (`blocked`, [`lock_waits`]). [`outcome`] and `error_fields`
//! turn a failure into a response, and `activity`, `audit`, `metrics` and `load` record the call.

pub(crate) mod access;
pub(crate) mod activity;
pub mod admission;
pub(crate) mod audit;
pub(crate) mod blocked;
pub mod call;
pub mod convert;
mod cost;
pub(crate) mod deadline;
pub(crate) mod error_fields;
pub(crate) mod full_disk;
pub(crate) mod key_waits;
pub(crate) mod load;
pub mod lock_waits;
pub(crate) mod metrics;
pub mod outcome;
pub(crate) mod read;
pub(crate) mod request;
pub mod routing;
pub(crate) mod write;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prometheus_client::registry::Registry;
use tinykv_command::stamp::Tree;
use tinykv_keys::KeyView;
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::read::ViewError;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::memory::{MemoryMonitor, Shares};
use tinykv_process::process::Stop;
use tinykv_process::security::Session;
use tinykv_proto::errorpb;
use tinykv_proto::kvrpcpb::Context;
use tinykv_replica::{Refusal, StoreId};
use tonic::Status;

use crate::context::StoreContext;
use crate::context::clock::PlacementClock;
use crate::context::cluster::ClusterState;
use crate::context::long_reads::LongReads;
use crate::context::pause::Pauses;
use crate::context::platform::Platform;
use activity::Activity;
use admission::lanes::Lanes;
use admission::{Admission, BacklogRule, Overload};
use metrics::{CallOutcome, Kind, Metrics};
use routing::{RegionError, Target, without_dead_leader};
use tinykv_lsm::LsmError;

/// Executes client calls. Cheap to clone.
#[derive(Clone)]
pub struct Calls {
    pub(crate) shared: Arc<Shared>,
    /// The caller whose grants apply, or `None` for the store itself.
    session: Option<Session>,
}

pub(crate) struct Shared {
    pub(crate) store: StoreId,
    /// See [`Calls::tree`].
    tree: Tree,
    /// The platform. Tasks spawned on it continue after their client disconnects.
    pub(crate) platform: Arc<dyn Platform>,
    pub(crate) clock: Arc<PlacementClock>,
    pub(crate) admission: Admission,
    /// The signal that ends the streams of calls.
    pub(crate) stop: Stop,
    /// The state received from placement, including the cluster version in force.
    pub(crate) cluster: Arc<ClusterState>,
    pub(crate) blocked: blocked::BlockedRequests,
    /// The bytes that large commits in flight may copy ([`full_disk::Copies`]).
    copying_bytes: Arc<AtomicU64>,
    pub(crate) pauses: Arc<Pauses>,
    pub(crate) long_reads: Arc<LongReads>,
    pub(crate) cache_misses: read::CacheMisses,
    pub(crate) metrics: Metrics,
    /// The recorder of calls. It is not set in the simulator.
    pub(crate) activity: OnceLock<Arc<Activity>>,
    /// See [`Shares::message_bytes_max`].
    pub(crate) message_bytes_max: usize,
    /// See [`Shares::regions`].
    pub(crate) region_memory_bytes_max: u64,
}

/// The reason a call failed.
#[derive(Debug)]
pub enum ServeError {
    /// This store cannot serve the call at present.
    Region(RegionError),
    /// The request is invalid, regardless of the store and the time.
    Refused(RequestError),
    /// A backup's location, or a file in it, cannot be used.
    Backup(tinykv_backup::Error),
    /// The engine failed to read. This needs an operator's attention.
    Storage(String),
}

impl From<RegionError> for ServeError {
    fn from(error: RegionError) -> ServeError {
        ServeError::Region(error)
    }
}

impl From<Overload> for ServeError {
    fn from(overload: Overload) -> ServeError {
        ServeError::Region(overload.into())
    }
}

impl From<RequestError> for ServeError {
    fn from(refused: RequestError) -> ServeError {
        ServeError::Refused(refused)
    }
}

/// A failure as it appears in a response: an optional region error and an error text.
pub struct ErrorFields {
    pub(crate) region_error: Option<errorpb::Error>,
    pub(crate) text: String,
}

impl ServeError {
    /// Returns a short description that contains no key, for logs and the timeline.
    pub(crate) fn summary(&self) -> &'static str {
        match self {
            ServeError::Refused(_) | ServeError::Backup(_) => "a bad request",
            ServeError::Storage(_) => "damaged data",
            ServeError::Region(error) => match error {
                RegionError::OtherCluster { .. }
                | RegionError::StoreNotMatch { .. }
                | RegionError::RegionNotFound { .. }
                | RegionError::PeerMismatch { .. } => "the peer is not on this store",
                RegionError::StaleCommand => "a stale command",
                RegionError::NotLeader { .. } => "this store does not lead",
                RegionError::EpochNotMatch { .. } | RegionError::KeyNotInRegion { .. } => {
                    "the client's route is outdated"
                }
                RegionError::NotOpen { .. } => "the region waits for its first replicas",
                RegionError::DiskFull { .. } => "the disk is full",
                RegionError::Undetermined { .. } => "the outcome is undetermined",
                RegionError::Overloaded(overload) => overload.text(),
                RegionError::StillRunning => "the command is still running",
                RegionError::Busy { reason, .. } | RegionError::Refused { reason } => reason,
            },
        }
    }

    /// Converts the failure into a region error and, where users of older clients must see it, a
    /// text.
    ///
    /// An undetermined write sets both. Clients that know `undetermined_result` use that field.
    /// Other clients would retry a region error without a known field, but they show a text to
    /// their user instead of retrying.
    pub(crate) fn into_fields(self, key_view: KeyView) -> Result<ErrorFields, Status> {
        match self {
            ServeError::Region(error) => Ok(ErrorFields {
                text: convert::error_text(&error),
                region_error: Some(convert::error_to_proto(&error, key_view)),
            }),
            ServeError::Backup(tinykv_backup::Error::Outage(text)) => {
                Err(Status::unavailable(text))
            }
            ServeError::Backup(error) => Ok(ErrorFields {
                region_error: None,
                text: error.to_string(),
            }),
            ServeError::Refused(refused) => Ok(ErrorFields {
                region_error: None,
                text: refused.to_string(),
            }),
            ServeError::Storage(reason) => Err(Status::data_loss(reason)),
        }
    }
}

impl Calls {
    /// Creates the call handler for a store, sharing state with `context`. `stop` ends streams of
    /// calls, which would otherwise stay open as long as their clients wish.
    pub fn new(
        platform: Arc<dyn Platform>,
        context: &StoreContext,
        stop: Stop,
        shares: &Shares,
        memory: MemoryMonitor,
        backlog: BacklogRule,
    ) -> Calls {
        Calls {
            session: None,
            shared: Arc::new(Shared {
                store: context.store,
                tree: Tree {
                    store: context.store.0,
                    start: platform.env().random_u64(),
                },
                admission: Admission::new(
                    platform.lsm().clone(),
                    memory,
                    Lanes::new(platform.processors()),
                    backlog,
                ),
                platform,
                clock: Arc::clone(&context.clock),
                cache_misses: read::CacheMisses::default(),
                stop,
                cluster: Arc::clone(&context.cluster),
                blocked: blocked::BlockedRequests::default(),
                copying_bytes: Arc::default(),
                pauses: Arc::clone(&context.pauses),
                long_reads: Arc::clone(&context.long_reads),
                metrics: Metrics::default(),
                activity: OnceLock::new(),
                message_bytes_max: shares.message_bytes_max(),
                region_memory_bytes_max: shares.regions,
            }),
        }
    }

    /// Returns a handle that acts with the grants of `session`.
    pub(crate) fn on_behalf_of(&self, session: Option<Session>) -> Calls {
        Calls {
            shared: Arc::clone(&self.shared),
            session,
        }
    }

    /// Returns the identity of this store's tree in the stamps of reads.
    pub(crate) fn tree(&self) -> Tree {
        self.shared.tree
    }

    /// Returns the caller, or `None` for the store itself.
    pub(crate) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// Starts recording all calls in `activity`.
    pub(crate) fn record_in(&self, activity: Activity) -> Arc<Activity> {
        Arc::clone(self.shared.activity.get_or_init(|| Arc::new(activity)))
    }

    /// Registers the call metrics.
    pub fn register(&self, registry: &mut Registry) {
        self.shared.metrics.register(registry);
        if let Some(activity) = self.shared.activity.get() {
            activity.register(registry);
        }
    }

    /// Runs `work` on a thread that may block on disk I/O.
    pub(crate) async fn on_pool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ServeError> + Send + 'static,
    ) -> Result<T, ServeError> {
        self.shared
            .platform
            .on_pool(work)
            .await
            .map_err(|_closed| RegionError::StaleCommand)?
    }

    /// Counts a call by its outcome.
    pub(crate) fn count<T>(&self, kind: Kind, outcome: &Result<T, ServeError>) {
        let ended = match outcome {
            Ok(_) => CallOutcome::Ok,
            Err(ServeError::Region(RegionError::Undetermined { .. })) => CallOutcome::Undetermined,
            Err(_) => CallOutcome::DefinitelyNot,
        };
        self.shared.metrics.count(kind, ended);
    }

    /// Checks the cluster and the store that a request names (M12). Some of TiKV's clients name no
    /// cluster, and some calls no store.
    pub(crate) fn check_recipient(&self, context: Option<&Context>) -> Result<(), RegionError> {
        let cluster = context.map_or(0, |it| it.cluster_id);
        let (asked, here) = (convert::request_target(context).store, self.shared.store);
        if ![0, self.shared.cluster.id].contains(&cluster) && !planted(Mutant::ClusterUnchecked) {
            return Err(RegionError::OtherCluster { asked });
        }
        if [StoreId(0), here].contains(&asked) {
            Ok(())
        } else {
            Err(RegionError::StoreNotMatch { asked, here })
        }
    }

    /// Converts a replica's refusal into a region error.
    pub(crate) fn refusal_to_error(&self, refusal: Refusal, target: &Target) -> RegionError {
        self.drop_unreachable_hint(outcome::refusal_to_error(refusal, target))
    }

    /// Removes an error's leader hint if that leader is unreachable from here, and so possibly
    /// dead.
    pub(crate) fn drop_unreachable_hint(&self, error: RegionError) -> RegionError {
        without_dead_leader(error, |store| self.shared.platform.is_connected(store))
    }

    /// Returns the monotonic time at which the client stops waiting.
    pub(crate) fn deadline(&self, patience: Duration) -> Duration {
        self.shared.platform.now() + patience
    }
}

impl From<LsmError> for ServeError {
    fn from(error: LsmError) -> ServeError {
        ViewError::from(error).into()
    }
}

impl From<ViewError> for ServeError {
    fn from(unanswered: ViewError) -> ServeError {
        if let Some(error) = outcome::retryable_read_error(&unanswered) {
            return ServeError::Region(error);
        }
        match unanswered {
            ViewError::WrongType(kind) => ServeError::Refused(RequestError::WrongType(kind)),
            ViewError::TooLong => ServeError::Refused(RequestError::AnswerTooLong),
            ViewError::BelowSafePoint => ServeError::Refused(RequestError::BelowSafePoint),
            other => ServeError::Storage(other.to_string()),
        }
    }
}
