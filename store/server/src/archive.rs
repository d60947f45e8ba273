//! A store's part in archives and standbys, which `tinykv-archive` coordinates.
//!
//! A `survey` reports the positions for a cut, `export` writes batches and bases, and `replay` applies
//! them after their `download`. `limits` bounds the journals, `witness` notes cuts, and `inspect` answers an operator's checks. The store that leads
//! the first region runs the `coordinator`, and each store looks for the `fence` of a promotion.

pub(crate) mod coordinator;
mod download;
mod export;
pub(crate) mod fence;
mod inspect;
pub(crate) mod limits;
mod replay;
mod survey;
mod witness;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tinykv_archive::Archive;
use tinykv_archive::ranges::{self, Positions};
use tinykv_backup::Error;
use tinykv_command::archive::{Action, ArchiveCommand, ArchiveState, Mode, Series, Watermarks};
use tinykv_command::locking::Serial;
use tinykv_command::value::PlacementTime;
use tinykv_command::{Operation, Reply};
use tinykv_machine::apply::MachineState;
use tinykv_machine::{archive, space};
use tinykv_mutants::{Mutant, planted};
use tinykv_process::security::Session;
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{self as pb, ArchiveRequest, ArchiveResponse, Span};
use tinykv_replica::Region;
use tinykv_transaction::Timestamp;

use crate::serve::call::{Call, Service};
use crate::serve::routing::{RegionError, Target};
use crate::serve::{Calls, ServeError};

/// Time limit of one read or command.
const TIME_MAX: Duration = Duration::from_secs(10);

const REGIONS_AT_ONCE: usize = 64;

/// Executes the steps of archives and standbys.
#[derive(Clone)]
pub struct ArchiveService {
    calls: Calls,
    last_survey: Arc<Mutex<survey::LastSurvey>>,
    files: Arc<Mutex<download::FileCache>>,
    usage: Arc<Mutex<limits::Usage>>,
    witness: Arc<witness::WitnessFile>,
}

/// A region that this store appears to lead.
#[derive(Clone, Debug)]
struct LedRegion {
    target: Target,
    region: Arc<Region>,
    state: ArchiveState,
    /// The request's keys in the region.
    spans: Vec<Span>,
}

impl Service for ArchiveService {
    fn calls(&self) -> &Calls {
        &self.calls
    }

    fn on_behalf_of(&self, session: Option<Session>) -> ArchiveService {
        ArchiveService {
            calls: self.calls.on_behalf_of(session),
            ..self.clone()
        }
    }
}

impl Deref for ArchiveService {
    type Target = Calls;

    fn deref(&self) -> &Calls {
        &self.calls
    }
}

impl Call for ArchiveRequest {
    type Service = ArchiveService;

    const IS_TIMED: bool = false;

    async fn execute(
        mut self,
        service: &ArchiveService,
        _: Duration,
    ) -> Result<ArchiveResponse, ServeError> {
        let response = match self.step.take().ok_or_else(malformed)? {
            Step::Survey(survey) => Box::pin(service.survey(survey)).await,
            Step::PauseUs(limit) => Ok(service.pause(Duration::from_micros(limit))),
            Step::Enter(enter) => Box::pin(service.enter(&self, enter)).await,
            Step::Trim(list) => {
                Box::pin(service.trim(&self, list.positions.into_iter().collect())).await
            }
            Step::ExportChanges(export) => Box::pin(service.export_changes(&self, export)).await,
            Step::ExportBase(export) => Box::pin(service.export_base(&self, export)).await,
            Step::Replay(replay) => Box::pin(service.replay(&self, replay)).await,
            Step::NoteCut(note) => Box::pin(service.note_cut(note)).await,
            Step::Inspect(inspect) => Box::pin(service.inspect(&self.url, inspect)).await,
        };
        // The coordinator takes a failed call for an absent store, and reports only refusals.
        response.map_err(|error| match error {
            ServeError::Backup(Error::Outage(text)) | ServeError::Storage(text) => {
                Error::Refused(text).into()
            }
            other => other,
        })
    }
}

impl ArchiveService {
    pub(crate) fn new(calls: Calls) -> ArchiveService {
        ArchiveService {
            witness: Arc::new(witness::WitnessFile::open(calls.shared.cluster.files())),
            calls,
            last_survey: Arc::default(),
            files: Arc::default(),
            usage: Arc::default(),
        }
    }

    async fn enter(
        &self,
        request: &ArchiveRequest,
        enter: pb::Enter,
    ) -> Result<ArchiveResponse, ServeError> {
        let (series, mode) = (
            Series(request.series),
            Mode::from_number(enter.mode.into()).ok_or_else(malformed)?,
        );
        let action = Action::Enter {
            mode,
            clears_data: enter.clears_data,
            watermarks: watermarks(enter.watermarks),
        };
        let commands = self.led_regions(&request.spans).into_iter().map(|led| {
            let is_due = led.state.series < series
                || led.state.may_enter(series, mode)
                || planted(Mutant::LateStartAccepted);
            (led, is_due.then(|| action.clone()))
        });
        let commands = Vec::from_iter(commands);
        Ok(self.propose_each(series, commands).await)
    }

    async fn trim(
        &self,
        request: &ArchiveRequest,
        positions: Positions,
    ) -> Result<ArchiveResponse, ServeError> {
        let (mut commands, positions) = (Vec::new(), Arc::new(positions));
        for led in self.led_regions(&request.spans) {
            // A deposed leader may lack records, which then stay until their region is written again.
            let (snapshot, region, positions) = (
                self.shared.platform.lsm().snapshot(),
                Arc::clone(&led.region),
                Arc::clone(&positions),
            );
            let due = self.on_pool(move || {
                let anchors = archive::anchors(&snapshot, &space::bounds(&region))?.into_iter();
                Ok(Vec::from_iter(anchors.filter_map(|(anchor, first)| {
                    positions
                        .at(&anchor)
                        .filter(|last| first <= *last)
                        .map(|last| (anchor, last))
                })))
            });
            let due = due.await?;
            commands.push((led, (!due.is_empty()).then_some(Action::Trim(due))));
        }
        Ok(self.propose_each(Series(request.series), commands).await)
    }

    /// Proposes an action in each region that has one.
    async fn propose_each(
        &self,
        series: Series,
        commands: Vec<(LedRegion, Option<Action>)>,
    ) -> ArchiveResponse {
        let mut response = ArchiveResponse::default();
        for commands in commands.chunks(REGIONS_AT_ONCE) {
            let outcomes = join_all(commands.iter().map(|(led, action)| async move {
                match action {
                    Some(action) => self.propose(led, series, action.clone()).await.map(drop),
                    None => Ok(()),
                }
            }));
            for ((led, _), outcome) in commands.iter().zip(outcomes.await) {
                led.report(outcome, &mut response);
            }
        }
        response
    }

    /// Proposes an action, and returns whether the region's state allowed it.
    async fn propose(
        &self,
        led: &LedRegion,
        series: Series,
        action: Action,
    ) -> Result<bool, ServeError> {
        let operation = Operation::Archive(Box::new(ArchiveCommand { series, action }));
        let reply = self.write(
            &led.target,
            operation,
            PlacementTime(0),
            self.deadline(TIME_MAX),
        );
        Ok(reply.await? == Reply::Stored(true))
    }

    /// Returns disjoint led regions with keys in `spans`, in key order.
    fn led_regions(&self, spans: &[Span]) -> Vec<LedRegion> {
        let entries = self.shared.platform.directory().all();
        let led = entries.iter().filter_map(|entry| {
            let (target, view) = (self.target_if_leader(entry)?, entry.view());
            let region = view.region.clone().filter(|it| it.epoch == target.epoch)?;
            let state = MachineState::decode(&view.state.as_ref()?.machine)
                .ok()?
                .archive;
            let spans = ranges::within(spans, &space::bounds(&region));
            (!spans.is_empty()).then_some(LedRegion {
                target,
                region,
                state,
                spans,
            })
        });
        let mut led = Vec::from_iter(led);
        led.sort_unstable_by(|one, other| one.region.start.cmp(&other.region.start));
        // A region and the one that replaces it may briefly both be present.
        led.dedup_by(|next, one| one.region.overlaps(&next.region));
        led
    }

    async fn open(&self, url: &str) -> Result<Archive, Error> {
        Archive::open(self.shared.platform.backup_place(url)?).await
    }
}

impl LedRegion {
    /// Adds the region's outcome to a response.
    fn report(&self, outcome: Result<(), ServeError>, response: &mut ArchiveResponse) {
        match outcome {
            Ok(()) => response.done.extend_from_slice(&self.spans),
            Err(error) => {
                response.waits_for = format!("region {}: {}", self.region.id, error.summary())
            }
        }
    }
}

fn watermarks(given: Option<pb::Watermarks>) -> Watermarks {
    let pb::Watermarks {
        time_ms,
        safe_point,
        locked,
    } = given.unwrap_or_default();
    Watermarks {
        time: PlacementTime(time_ms),
        safe_point: Timestamp(safe_point),
        locked: Serial(locked),
    }
}

fn malformed() -> ServeError {
    Error::Refused("the step of the archive is malformed".to_owned()).into()
}

fn busy(reason: &'static str) -> ServeError {
    RegionError::Busy {
        reason,
        wait: Duration::ZERO,
    }
    .into()
}
