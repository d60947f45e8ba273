//! The calls of clients.
//!
//! [`Calls`] carries them out: reads in `read`, writes in `write`, and what both are for keys in `raw` and
//! `percolator`; `timestamps` is about those of transactions. In front of that stands one implementation of
//! `call::Call` for each request, from its fields to its response: TiKV's in `tikv_calls` and
//! `percolator_calls`, ours in `own_calls`, `transact` and `raw_write`. `tikv` and `own` are the gRPC services, `batch` TiKV's
//! stream of many calls. `check` is the service of a [`crate::check::Checker`]. `backup` moves regions to and
//! from files.

mod access;
mod backup;
mod batch;
mod blocked;
mod call;
pub(crate) mod check;
pub mod convert;
mod deadline;
mod error_fields;
mod figures;
mod load;
mod raw;
mod raw_write;
mod read;
mod split;
mod transact;
mod write;

mod own;
mod own_calls;
mod percolator;
mod percolator_calls;
mod percolator_errors;
mod pessimistic;
mod resolve;
mod tikv;
mod tikv_calls;
mod timestamps;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use figures::{Ended, Figures, Kind};
use prometheus_client::registry::Registry;
use tinykv_keys::Asker;
use tinykv_node::memory::{Memory, Shares};
use tinykv_node::process::Stop;
use tinykv_node::security::Session;
use tinykv_proto::errorpb;
use tinykv_replica::{Refusal, StoreId};
use tonic::Status;

use crate::activity::Activity;
use crate::admission::Admission;
use crate::checks::{RegionError, Target, without_dead_leader};
use crate::clock::PlacementClock;
use crate::commits::OpenCommits;
use crate::limits::Refused;
use crate::lock_waits::LockWaits;
use crate::long_reads::LongReads;
use crate::outcome;
use crate::platform::Platform;
use crate::raw::read::Unanswered;
use crate::reporting::{Reporting, Told as Reported};
use crate::splitting::Splitter;
use crate::timestamps::Timestamps;

pub(crate) use convert::{epoch, peer_to_proto, region_to_proto};

/// Carries out the calls of clients. Cheap to clone.
#[derive(Clone)]
pub struct Calls {
    shared: Arc<Shared>,
    /// The caller whose grants count; `None`: the store itself.
    session: Option<Session>,
}

struct Shared {
    store: StoreId,
    /// Its tasks go on when their asker is gone.
    platform: Arc<dyn Platform>,
    clock: Arc<PlacementClock>,
    admission: Admission,
    /// Ends the streams of calls.
    stop: Stop,
    splitter: Arc<Splitter>,
    /// The cluster version in force.
    told: Arc<Reported>,
    commits: Arc<OpenCommits>,
    timestamps: Timestamps,
    lock_waits: Arc<LockWaits>,
    blocked: blocked::Blocked,
    moments: backup::Moments,
    long_reads: Arc<LongReads>,
    figures: Figures,
    /// The simulator has none.
    activity: OnceLock<Arc<Activity>>,
    /// See [`Shares::message_bytes_max`].
    message_bytes_max: usize,
}

/// Why a call was not carried out.
#[derive(Debug)]
pub enum Failed {
    /// Not here, or not now.
    Region(RegionError),
    /// Not at all.
    Refused(Refused),
    /// The engine could not read; the operator has to look.
    Broken(String),
}

impl From<RegionError> for Failed {
    fn from(error: RegionError) -> Failed {
        Failed::Region(error)
    }
}

impl From<Refused> for Failed {
    fn from(refused: Refused) -> Failed {
        Failed::Refused(refused)
    }
}

/// How a failure is told where the response has a text beside the region error.
pub struct Told {
    region_error: Option<errorpb::Error>,
    text: String,
}

impl Failed {
    /// A few words without a key, for logs and the timeline.
    fn summary(&self) -> &'static str {
        match self {
            Failed::Refused(_) => "a bad request",
            Failed::Broken(_) => "damaged data",
            Failed::Region(error) => match error {
                RegionError::StoreNotMatch { .. }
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
                RegionError::Busy { reason, .. } | RegionError::Refused { reason } => reason,
            },
        }
    }

    /// A response with a region error and, where users of older clients must see it, a text.
    ///
    /// An undetermined write sets both. Clients that know `undetermined_result` look at it;
    /// others would take an error without a known field for one they may repeat, but show a text
    /// to their user and repeat nothing.
    fn tell(self, asker: Asker) -> Result<Told, Status> {
        match self {
            Failed::Region(error) => Ok(Told {
                text: convert::text(&error),
                region_error: Some(convert::error_to_proto(&error, asker)),
            }),
            Failed::Refused(Refused::Backup(tinykv_backup::Error::Outage(text))) => {
                Err(Status::unavailable(text))
            }
            Failed::Refused(refused) => Ok(Told {
                region_error: None,
                text: refused.to_string(),
            }),
            Failed::Broken(reason) => Err(Status::data_loss(reason)),
        }
    }
}

impl Calls {
    /// Carries out calls on the replicas of a store, which reports as told here. `stop` ends streams of
    /// calls, which would otherwise be open as long as their clients wish.
    pub fn new(
        platform: Arc<dyn Platform>,
        reporting: &Reporting,
        stop: Stop,
        (shares, memory): (&Shares, Memory),
    ) -> Calls {
        Calls {
            session: None,
            shared: Arc::new(Shared {
                store: reporting.store,
                admission: Admission::new(platform.lsm().clone(), shares, memory),
                platform,
                clock: Arc::clone(&reporting.clock),
                stop,
                splitter: Arc::clone(&reporting.splitter),
                told: Arc::clone(&reporting.told),
                commits: Arc::default(),
                blocked: blocked::Blocked::default(),
                moments: backup::Moments::default(),
                timestamps: Timestamps::default(),
                lock_waits: Arc::clone(&reporting.lock_waits),
                long_reads: Arc::clone(&reporting.long_reads),
                figures: Figures::default(),
                activity: OnceLock::new(),
                message_bytes_max: shares.message_bytes_max(),
            }),
        }
    }

    /// Has all calls recorded from now on.
    pub(crate) fn record_in(&self, activity: Activity) -> Arc<Activity> {
        Arc::clone(self.shared.activity.get_or_init(|| Arc::new(activity)))
    }

    /// The gRPC services.
    pub fn routes(&self) -> tonic::service::Routes {
        let mut routes = tonic::service::Routes::builder();
        routes.add_service(tikv::server(self.clone()));
        routes.add_service(own::server(self.clone()));
        routes.routes()
    }

    /// Adds the calls' figures to a registry.
    pub fn register(&self, registry: &mut Registry) {
        self.shared.figures.register(registry);
        if let Some(activity) = self.shared.activity.get() {
            activity.register(registry);
        }
    }

    /// Counts a call by how it ended.
    fn count<T>(&self, kind: Kind, outcome: &Result<T, Failed>) {
        let ended = match outcome {
            Ok(_) => Ended::Ok,
            Err(Failed::Region(RegionError::Undetermined { .. })) => Ended::Undetermined,
            Err(_) => Ended::DefinitelyNot,
        };
        self.shared.figures.count(kind, ended);
    }

    /// What an asker is told about a refusal of the replica.
    fn refused(&self, refusal: Refusal, target: &Target) -> RegionError {
        self.sure(outcome::refused(refusal, target))
    }

    /// The same error without a hint at a leader that is cut off from here, and maybe dead.
    fn sure(&self, error: RegionError) -> RegionError {
        without_dead_leader(error, |store| self.shared.platform.is_connected(store))
    }

    /// The moment, on the monotonic clock, at which the asker stops waiting.
    fn deadline(&self, patience: Duration) -> Duration {
        self.shared.platform.now() + patience
    }
}

impl From<Unanswered> for Failed {
    fn from(unanswered: Unanswered) -> Failed {
        if let Some(error) = outcome::unread(&unanswered) {
            return Failed::Region(error);
        }
        match unanswered {
            Unanswered::TooLong => Failed::Refused(Refused::AnswerTooLong),
            Unanswered::BelowSafePoint => Failed::Refused(Refused::BelowSafePoint),
            other => Failed::Broken(other.to_string()),
        }
    }
}
