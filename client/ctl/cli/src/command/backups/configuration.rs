//! Users and settings in backups: their part of `restore`.

use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_placement::convert::requires_authentication;
use tinykv_proto::backup::Manifest;
use tinykv_proto::placement::{Configuration, RestoreConfigurationRequest};

use crate::command::security::auth::{await_revision, check_all_have_tls, fetch_policy};
use crate::status::fetch_overview;

#[derive(Debug, clap::Args)]
pub(crate) struct Parts {
    /// Also restore users with their password hashes, roles, and whether authentication is enabled
    #[arg(long, requires = "url")]
    pub(super) with_users: bool,
    /// Also restore the cluster's settings, placement rules and kept prefixes
    #[arg(long, requires = "url")]
    pub(super) with_settings: bool,
}

/// A restore of users and settings that placement has checked.
#[derive(Debug, Default)]
pub(super) struct ConfigurationPlan {
    /// `None` if no part was requested.
    configuration: Option<Configuration>,
    /// One clause for each change.
    pub(super) changes: Vec<String>,
}

impl Parts {
    /// Checks that the requested parts can be restored, and changes nothing.
    pub(super) async fn plan(
        &self,
        backup: &Manifest,
        global: &Global,
    ) -> Result<ConfigurationPlan, Failure> {
        if !self.with_users && !self.with_settings {
            return Ok(ConfigurationPlan::default());
        }
        let mut saved = backup.configuration.clone().unwrap_or_default();
        for (name, is_wanted, rows) in [
            ("users", self.with_users, &mut saved.users),
            ("settings", self.with_settings, &mut saved.settings),
        ] {
            if !is_wanted {
                rows.clear();
            } else if rows.is_empty() {
                return Err(Failure::Refused(format!(
                    "this backup has no {name}: they were left out when it was created"
                )));
            }
        }
        let request = RestoreConfigurationRequest {
            configuration: Some(saved.clone()),
            is_dry_run: true,
            ..RestoreConfigurationRequest::default()
        };
        let plan = global.link().call_until_answered(request).await?;
        if plan.enables_authentication {
            check_all_have_tls(global).await?;
        }
        Ok(ConfigurationPlan {
            configuration: Some(saved),
            changes: [plan.additions, plan.overwrites].concat(),
        })
    }
}

/// Returns whether the backup's keys were protected by authentication, and this cluster has none.
pub(super) async fn loses_protection(backup: &Manifest, global: &Global) -> Result<bool, Failure> {
    let was_protected = backup.configuration.iter().any(requires_authentication);
    Ok(was_protected && !fetch_policy(global).await?.is_enabled)
}

impl ConfigurationPlan {
    /// Applies the changes, and waits until the processes enforce the grants.
    pub(super) async fn apply(self, may_overwrite: bool, global: &Global) -> Result<(), Failure> {
        if self.configuration.is_some() {
            let link = global.link();
            let request = RestoreConfigurationRequest {
                configuration: self.configuration,
                may_overwrite,
                ..RestoreConfigurationRequest::default()
            };
            let revision = link.call_until_answered(request).await?.policy_revision;
            await_revision(&fetch_overview(&link).await?, revision, global).await;
        }
        Ok(())
    }
}
