//! The `tinykv.explain.Process` service, which reports a process's state to operators.

use clap::ValueEnum;
use tinykv_process::logging::{self, LogLevel};
use tinykv_process::memory::resident_bytes;
use tinykv_process::program;
use tinykv_process::resources;
use tinykv_process::security::Session;
use tinykv_proto::explain::process_server::Process;
use tinykv_proto::explain::{Event, ExamineRequest, TimelineRequest, TimelineResponse, Vitals};
use tinykv_raft::GroupId;
use tinykv_replica::StateMachine;
use tonic::{Request, Response, Status};

use crate::handle::NodeHandle;
use crate::scrape::process::cpu_seconds;

#[tonic::async_trait]
impl<S: StateMachine> Process for NodeHandle<S> {
    async fn examine(&self, request: Request<ExamineRequest>) -> Result<Response<Vitals>, Status> {
        let name = &request.get_ref().log_level;
        let wanted = (!name.is_empty())
            .then(|| LogLevel::from_str(name, true))
            .transpose();
        let wanted = wanted.map_err(|_| {
            Status::invalid_argument("a log level is error, warn, info, debug or trace")
        })?;
        if let Some(session) = wanted.and(request.extensions().get::<Session>()) {
            session.record_change(&format!("set the log level to {name}"), None);
        }
        let open_files = tokio::task::spawn_blocking(resources::open_files).await;
        let open_files = open_files.ok().flatten().unwrap_or_default();
        let session = request.extensions().get::<Session>();
        let open_data_dir = session.and_then(|it| it.guard().open_data_dir());
        Ok(Response::new(Vitals {
            open_data_dir: open_data_dir.unwrap_or_default().display().to_string(),
            version: program::version().to_owned(),
            log_level: logging::update_level(wanted)
                .map(|it| format!("{it:?}").to_lowercase())
                .unwrap_or_default(),
            sync_p99_us: self.latencies().sync_p99().as_micros() as u64,
            open_files: open_files.used,
            open_files_max: open_files.limit,
            resources: self.resources().report(),
            cpu_us: Some((cpu_seconds() * 1e6) as u64),
            resident_bytes: resident_bytes().unwrap_or_default(),
            wall_clock_ms: self.inner.env.wall_clock().as_millis() as u64,
        }))
    }

    async fn timeline(
        &self,
        request: Request<TimelineRequest>,
    ) -> Result<Response<TimelineResponse>, Status> {
        let (events, now) = (
            self.directory()
                .timeline()
                .events_for(GroupId(request.get_ref().region_id)),
            self.now(),
        );
        let events = events.into_iter().map(|event| Event {
            store_id: self.identity().member_id,
            age_ms: now.saturating_sub(event.at).as_millis() as u64,
            times: event.times,
            kind: event.kind.to_owned(),
            text: event.text.into_owned(),
        });
        Ok(Response::new(TimelineResponse {
            events: events.collect(),
        }))
    }
}
