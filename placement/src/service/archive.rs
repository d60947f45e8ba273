//! The RPC through which operators and the coordinator share the record of an archive or standby.

mod adoption;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tinykv_process::security::{ChangeKind, Session};
use tinykv_proto::archive::{Promotion, Record, Role};
use tinykv_proto::metapb;
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse, Configuration};
use tonic::{Request, Status};

use super::access::PolicyLock;
use super::local_member::LocalMember;
use super::unavailable;
use crate::archive::record;
use crate::collection::physical_ms;
use crate::convert::rows_to_proto;
use crate::leadership::Leadership;
use crate::state::{ArchiveRow, Command, State};

const RECORD_BYTES_MAX: usize = 1 << 20;

/// Maximum distance by which timestamps skip ahead, unless a promotion is forced. Locks do not expire until
/// the clock has caught up.
const SKIP_MS_MAX: u64 = 24 * 3_600_000;

/// The handlers for the record of an archive or standby.
pub(super) struct ArchiveService {
    member: LocalMember,
    policy_lock: PolicyLock,
}

impl ArchiveService {
    pub(super) fn new(member: LocalMember, policy_lock: PolicyLock) -> ArchiveService {
        ArchiveService {
            member,
            policy_lock,
        }
    }

    pub(super) async fn change_archive(
        &self,
        request: Request<ArchiveRecordRequest>,
    ) -> Result<ArchiveRecordResponse, Status> {
        let (session, request) = (
            request.extensions().get::<Session>().cloned(),
            request.into_inner(),
        );
        let leadership = self.member.require_leadership().await?;
        let header = Some(self.member.operator_header(request.header.as_ref())?);
        let is_from_coordinator =
            request.wants_configuration || request.primary_configuration.is_some();
        if let Some(session) = session.as_ref().filter(|_| is_from_coordinator) {
            // Users' exports of password hashes go through the call that is audited.
            session.check_process()?;
        }
        if let Some(encoded) = request.primary_configuration {
            self.store_configuration(request.revision, encoded).await?;
        }
        if let Some(next) = request.record {
            self.replace_archive(&next, session.clone()).await?;
        }
        let mut plan = None;
        if let Some(choices) = &request.adoption {
            let _turn = self.policy_lock.lock().await;
            let planned = self.plan_adoption(&leadership, choices, session.as_ref())?;
            plan = Some(if request.adopts {
                self.adopt(planned, session).await?
            } else {
                planned.plan
            });
        }
        let timestamp = match request.timestamp_above {
            Some(above) => self.timestamp_above(&leadership, above).await?,
            None => 0,
        };
        let time_ms = self.member.group().time_ms();
        let state = self.member.group().state().read();
        let stores = state.present_stores().map(|id| metapb::Store {
            id: id.0,
            address: state.stores()[&id].address.clone(),
            ..metapb::Store::default()
        });
        Ok(ArchiveRecordResponse {
            header,
            timestamp,
            time_ms,
            wall_ms: self.member.group().wall_clock().as_millis() as u64,
            record: Some(record(&state)),
            configuration: request.wants_configuration.then(|| configuration(&state)),
            cluster_version: state.cluster_version(),
            safe_point: state.history().safe_point,
            stores: stores.collect(),
            plan,
        })
    }

    async fn timestamp_above(
        &self,
        leadership: &Arc<Leadership>,
        above: u64,
    ) -> Result<u64, Status> {
        // The clock was checked before the promotion, which could not be undone now.
        let is_promoted = || {
            let origin = record(&self.member.group().state().read()).origin;
            origin
                .and_then(|it| it.cut)
                .is_some_and(|it| above <= it.timestamp)
        };
        if physical_ms(above) > self.member.group().time_ms() + SKIP_MS_MAX && !is_promoted() {
            return Err(Status::failed_precondition(
                "placement's clock is more than a day behind the archive's",
            ));
        }
        leadership.oracle.lock().skip_past(physical_ms(above));
        // This timestamp serves no transaction, so it does not keep the safe point moving.
        let allocated = self
            .member
            .leader_loop()
            .allocate_timestamps(leadership, 1)
            .await;
        Ok(allocated.map_err(|error| unavailable(&error))?.version())
    }

    async fn store_configuration(&self, revision: u64, encoded: Bytes) -> Result<(), Status> {
        let is_changed = *self.member.group().state().read().primary_configuration() != encoded;
        if is_changed {
            let command = Command::SetPrimaryConfiguration { revision, encoded };
            self.member.execute(&command).await?;
        }
        Ok(())
    }

    /// Records that a store has found the fence with this secret, so that the other stores stop too. It
    /// needs no coordinator, because the region that selects one may be lost (B11).
    pub(super) async fn on_raised_fence(&self, secret: &[u8]) {
        if secret.is_empty() {
            return;
        }
        let mut next = record(&self.member.group().state().read());
        // A cluster that is switching over may yet become a standby.
        if next.role() != Role::Primary || next.fence_secret != secret {
            return;
        }
        next.set_role(Role::Fenced);
        (next.revision, next.series, next.is_entered) = (next.revision + 1, 0, false);
        tracing::warn!("a standby was promoted, so this cluster refuses clients from now on");
        let _the_store_reports_it_again = self.replace_archive(&next, None).await;
    }

    async fn replace_archive(&self, next: &Record, session: Option<Session>) -> Result<(), Status> {
        if next.encoded_len() > RECORD_BYTES_MAX {
            return Err(Status::invalid_argument(
                "the archive's URLs and prefixes exceed 1 MiB",
            ));
        }
        let is_closed = next.role() != Role::Primary;
        let has_work = next.target.is_some() || next.pending_fence.is_some() || !next.is_entered;
        let row = ArchiveRow {
            revision: next.revision,
            is_active: is_closed || has_work,
            is_closed,
            encoded: next.encode_to_vec().into(),
        };
        let is_order = orders(next) != orders(&record(&self.member.group().state().read()));
        let line = session
            .filter(|_| is_order)
            .map(|it| it.begin_change(ChangeKind::Administrative, orders(next)));
        let executed = self.member.execute(&Command::SetArchive(row)).await;
        if let Some(line) = line {
            line.end(executed.as_ref().err().map(Status::message));
        }
        executed.map(drop)
    }
}

/// Describes a record without its progress, for the audit log.
fn orders(record: &Record) -> String {
    let mut parts = vec![match record.role() {
        Role::Primary => "serve clients".to_owned(),
        Role::SwitchingOver => "switch over".to_owned(),
        Role::Standby => "be a standby".to_owned(),
        Role::Fenced => "refuse clients".to_owned(),
    }];
    if let Some(source) = &record.source {
        parts.push(format!("follow {}", source.url));
        parts.extend((!source.base.is_empty()).then(|| format!("load base {}", source.base)));
        parts.extend((source.until != 0).then(|| format!("stop at timestamp {}", source.until)));
        match source.promotion() {
            Promotion::NotRequested => {}
            Promotion::Requested => parts.push("promote".to_owned()),
            Promotion::Forced => parts.push("promote by force".to_owned()),
        }
    }
    match &record.target {
        Some(target) => {
            let keep_s = target.keep_ms / 1000;
            parts.push(format!("archive to {} and keep {keep_s} s", target.url));
            parts.extend(target.with_users.then(|| "include users".to_owned()));
            parts.extend(target.with_settings.then(|| "include settings".to_owned()));
        }
        None => parts.push("write no archive".to_owned()),
    }
    let pending = record.pending_fence.iter();
    parts.extend(pending.map(|it| format!("stop the primary of {}", it.url)));
    format!("archive: {}", parts.join(", "))
}

fn configuration(state: &State) -> Configuration {
    let target = record(state).target.unwrap_or_default();
    let [mut users, mut settings] = state.configuration_rows().map(rows_to_proto);
    users.retain(|_| target.with_users);
    settings.retain(|_| target.with_settings);
    Configuration {
        users,
        settings,
        requires_authentication: state.policy().is_enabled,
    }
}
