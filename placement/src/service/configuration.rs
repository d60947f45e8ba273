//! RPCs that export users and settings for a backup, and restore them.

use tinykv_process::security::ChangeKind;
use tinykv_proto::pdpb::StateRow;
use tinykv_proto::placement::{
    Configuration, ExportConfigurationRequest, ExportConfigurationResponse,
    RestoreConfigurationRequest, RestoreConfigurationResponse,
};
use tonic::{Request, Status};

use super::access::{PolicyLock, session};
use super::local_member::LocalMember;
use crate::convert::{rows_to_proto, state_from_rows};
use crate::state::{Reply, Restoration, State};

/// The handlers for the users and settings in a backup.
pub(super) struct ConfigurationService {
    member: LocalMember,
    policy_lock: PolicyLock,
}

impl ConfigurationService {
    pub(super) fn new(member: LocalMember, policy_lock: PolicyLock) -> ConfigurationService {
        ConfigurationService {
            member,
            policy_lock,
        }
    }

    pub(super) async fn read_configuration(
        &self,
        request: ExportConfigurationRequest,
    ) -> Result<ExportConfigurationResponse, Status> {
        self.member.require_leadership().await?;
        let header = Some(self.member.operator_header(request.header.as_ref())?);
        let state = self.member.group().state().read();
        let [mut users, mut settings] = state.configuration_rows().map(rows_to_proto);
        users.retain(|_| request.with_users);
        settings.retain(|_| request.with_settings);
        Ok(ExportConfigurationResponse {
            header,
            configuration: Some(Configuration {
                users,
                settings,
                requires_authentication: state.policy().is_enabled,
            }),
        })
    }

    pub(super) async fn apply_configuration(
        &self,
        request: Request<RestoreConfigurationRequest>,
    ) -> Result<RestoreConfigurationResponse, Status> {
        let (session, message) = (session(&request)?, request.get_ref());
        let saved = message.configuration.clone().unwrap_or_default();
        let (users, settings) = (
            decode(&saved.users)?.map(|it| it.policy()),
            decode(&saved.settings)?,
        );
        let _turn = self.policy_lock.lock().await;
        self.member.require_leadership().await?;
        let header = Some(self.member.operator_header(message.header.as_ref())?);
        let state = self.member.group().state();
        let plan =
            state
                .read()
                .plan_restoration(users.as_deref(), settings.as_ref(), session.name());
        let plan = plan.map_err(Status::failed_precondition)?;
        if !message.is_dry_run && !plan.commands.is_empty() {
            if !message.may_overwrite && !plan.overwrites.is_empty() {
                let overwrites = plan.overwrites.join("; ");
                return Err(Status::failed_precondition(format!(
                    "this would {overwrites}: confirm it with --yes"
                )));
            }
            let changes = [&plan.additions[..], &plan.overwrites].concat().join("; ");
            let action = format!("restore: {changes}");
            let line = session.begin_change(ChangeKind::Administrative, action);
            let executed = self.execute_restoration(&plan).await;
            line.end(executed.as_ref().err().map(Status::message));
            executed?;
        }
        Ok(RestoreConfigurationResponse {
            header,
            additions: plan.additions,
            overwrites: plan.overwrites,
            enables_authentication: plan.enables_authentication,
            policy_revision: state.read().policy().revision,
        })
    }

    async fn execute_restoration(&self, plan: &Restoration) -> Result<(), Status> {
        for command in &plan.commands {
            if let Reply::Refused(refusal) = self.member.execute(command).await? {
                return Err(Status::failed_precondition(refusal.to_string()));
            }
        }
        Ok(())
    }
}

/// Decodes one part of a configuration, or returns `None` if it is not included.
pub(super) fn decode(rows: &[StateRow]) -> Result<Option<State>, Status> {
    let state = (!rows.is_empty()).then(|| state_from_rows(rows));
    state.transpose().map_err(|error| {
        Status::invalid_argument(format!("the backup needs a newer release: {}", error.cause))
    })
}
