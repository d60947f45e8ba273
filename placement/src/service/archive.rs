//! The RPC through which operators and the coordinator share the record of an archive or standby.

use prost::Message;
use tinykv_keys::cluster_version::ARCHIVES_FROM;
use tinykv_process::security::Session;
use tinykv_proto::archive::{Record, Role};
use tinykv_proto::metapb;
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse, Configuration};
use tonic::{Request, Status};

use super::audit::AuditEntry;
use super::{Service, unavailable};
use crate::archive::record;
use crate::collection::physical_ms;
use crate::convert::rows_to_proto;
use crate::state::{ArchiveRow, Command, State};

const RECORD_BYTES_MAX: usize = 1 << 20;

/// Maximum distance by which timestamps skip ahead. Locks do not expire until the clock has caught up.
const SKIP_MS_MAX: u64 = 24 * 3_600_000;

impl Service {
    pub(super) async fn change_archive(
        &self,
        request: Request<ArchiveRecordRequest>,
    ) -> Result<ArchiveRecordResponse, Status> {
        let (session, request) = (
            request.extensions().get::<Session>().cloned(),
            request.into_inner(),
        );
        let leadership = self.require_leadership().await?;
        let header = Some(self.operator_header(request.header.as_ref())?);
        if let Some(session) = session.as_ref().filter(|_| request.wants_configuration) {
            // Users' exports of password hashes go through the call that is audited.
            session.check_process()?;
        }
        if let Some(next) = request.record {
            self.replace_archive(&next, session).await?;
        }
        let mut timestamp = 0;
        if let Some(above_ms) = request.timestamp_above.map(physical_ms) {
            if above_ms > self.group().time_ms() + SKIP_MS_MAX {
                return Err(Status::failed_precondition(
                    "placement's clock is more than a day behind the archive's",
                ));
            }
            leadership.oracle.lock().skip_past(above_ms);
            // This timestamp serves no transaction, so it does not keep the safe point moving.
            let allocated = self.leader_loop().allocate_timestamps(&leadership, 1).await;
            timestamp = allocated.map_err(|error| unavailable(&error))?.version();
        }
        let time_ms = self.group().time_ms();
        let state = self.group().state().read();
        let stores = state.present_stores().map(|id| metapb::Store {
            id: id.0,
            address: state.stores()[&id].address.clone(),
            ..metapb::Store::default()
        });
        Ok(ArchiveRecordResponse {
            header,
            timestamp,
            time_ms,
            record: Some(record(&state)),
            configuration: request.wants_configuration.then(|| configuration(&state)),
            cluster_version: state.cluster_version(),
            safe_point: state.history().safe_point,
            stores: stores.collect(),
        })
    }

    async fn replace_archive(&self, next: &Record, session: Option<Session>) -> Result<(), Status> {
        let state = self.group().state();
        if state.read().cluster_version() < ARCHIVES_FROM {
            return Err(Status::failed_precondition(format!(
                "archives need cluster version {ARCHIVES_FROM}: run `tinykv-ctl config set \
                 cluster_version {ARCHIVES_FROM}`"
            )));
        } else if next.encoded_len() > RECORD_BYTES_MAX {
            return Err(Status::invalid_argument(
                "the archive's URLs and prefixes exceed 1 MiB",
            ));
        }
        let is_closed = next.role() != Role::Primary;
        let row = ArchiveRow {
            revision: next.revision,
            is_active: is_closed || next.target.is_some() || !next.is_entered,
            is_closed,
            encoded: next.encode_to_vec().into(),
        };
        let is_order = orders(next) != orders(&record(&state.read()));
        let mut line = session
            .filter(|_| is_order)
            .map(|it| AuditEntry::new(it, orders(next)));
        let executed = self.execute(&Command::SetArchive(row)).await;
        if let Some(line) = &mut line {
            line.end(executed.as_ref().err().map(Status::message));
        }
        executed.map(drop)
    }
}

/// Describes a record without its progress, for the audit log.
fn orders(record: &Record) -> String {
    let source = record
        .source
        .as_ref()
        .map(|it| (&it.url, &it.base, it.until, it.promotion()));
    format!(
        "archive: {:?}, to {:?}, from {source:?}",
        record.role(),
        record.target
    )
}

fn configuration(state: &State) -> Configuration {
    let target = record(state).target.unwrap_or_default();
    let [mut users, mut settings] = state.configuration_rows().map(rows_to_proto);
    users.retain(|_| target.with_users);
    settings.retain(|_| target.with_settings);
    Configuration { users, settings }
}
