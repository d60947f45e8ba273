//! `auth enable | disable | status`, and the two calls shared by all access policy commands.

use std::time::Duration;

use serde_json::json;
use tinykv_access::{Change, Policy};
use tinykv_client::placement::CallError;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_proto::security::{ChangePolicyRequest, GetPolicyRequest};
use tokio::time::{sleep, timeout};

use crate::protection::query_processes;
use crate::status::{Overview, fetch_overview};

/// Maximum time to wait until all processes enforce a change, and the polling interval.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that processes need to pick up a policy change from the placement driver.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum AuthCommand {
    /// Refuse every caller that is not a user. All processes need certificates, and you must be an administrator
    Enable,
    /// Give full access to certificates that name no user; users keep only their grants
    Disable,
    /// Show whether every caller must be a user
    Status,
}

impl AuthCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let is_enabled = match self {
            AuthCommand::Enable => {
                check_all_have_tls(global).await?;
                change_policy(global, &[Change::Enable])
                    .await
                    .map(|_| true)?
            }
            AuthCommand::Disable => change_policy(global, &[Change::Disable])
                .await
                .map(|_| false)?,
            AuthCommand::Status => fetch_policy(global).await?.is_enabled,
        };
        let state = if is_enabled { "enabled" } else { "disabled" };
        global.show(
            &json!({ "enabled": is_enabled }),
            &format!("authentication is {state}"),
        );
        Ok(())
    }
}

/// Fetches the access policy, without the hashes of secrets.
pub(crate) async fn fetch_policy(global: &Global) -> Result<Policy, Failure> {
    let answer = global
        .link()
        .call_until_answered(GetPolicyRequest::default())
        .await?;
    Policy::decode(&answer.policy).ok_or_else(|| {
        Failure::Refused("the cluster runs a newer release: use its tinykv-ctl".to_owned())
    })
}

/// Changes the policy and waits for all processes to apply it, so that the next command can rely on
/// the change. Returns the new revision.
pub(crate) async fn change_policy(global: &Global, steps: &[Change]) -> Result<u64, Failure> {
    let link = global.link();
    let cluster = fetch_overview(&link).await?;
    let request = ChangePolicyRequest {
        header: None,
        steps: Change::encode(steps).into(),
    };
    let revision = match link.call_until_answered(request).await {
        Err(error @ CallError::Undetermined { .. }) => {
            return Err(Failure::Unreachable(format!("{error}; see `user list`")));
        }
        answer => answer?.revision,
    };
    // Do not poll: the change may have invalidated the caller's own secret, and further calls with
    // it would count as failed logins.
    if global.credentials.authorization().is_some()
        && steps
            .iter()
            .any(|it| matches!(it, Change::DropOldSecret(_)))
    {
        sleep(PROPAGATION_DELAY).await;
        return Ok(revision);
    }
    await_revision(&cluster, revision, global).await;
    Ok(revision)
}

/// Waits until all processes enforce a revision of the policy, or prints a note.
pub(crate) async fn await_revision(cluster: &Overview, revision: u64, global: &Global) {
    let followed = async {
        loop {
            let mut answers = query_processes(cluster, &global.credentials)
                .await
                .into_iter()
                .filter_map(|it| it.1);
            if answers.all(|it| !it.has_tls || it.revision >= revision) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(PROPAGATION_TIMEOUT, followed).await.is_err() {
        tinykv_console::output::print_note(
            "some processes do not have the change yet: see `tinykv-ctl status`",
        );
    }
}

/// Fails if authentication would lock out a process.
pub(crate) async fn check_all_have_tls(global: &Global) -> Result<(), Failure> {
    let processes =
        query_processes(&fetch_overview(&global.link()).await?, &global.credentials).await;
    if let Some((name, _)) = processes
        .iter()
        .find(|(_, it)| !it.as_ref().is_some_and(|it| it.has_tls))
    {
        return Err(Failure::Refused(format!(
            "{name} does not answer over TLS, and would be locked out: start it with --tls-ca, \
                         --tls-cert and --tls-key first"
        )));
    }
    Ok(())
}

/// Changes the policy and prints the result.
pub(crate) async fn change_and_show(global: &Global, steps: &[Change]) -> Result<(), Failure> {
    let revision = change_policy(global, steps).await?;
    let done: Vec<String> = steps.iter().map(Change::to_string).collect();
    global.show(
        &json!({ "revision": revision, "done": done }),
        &format!("done: {}", done.join("; ")),
    );
    Ok(())
}
