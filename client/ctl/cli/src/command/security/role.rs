//! `role add | list | remove | grant | revoke`.

use serde::Serialize;
use tinykv_access::{Change, Grantee};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;

use super::auth::{change_and_show, fetch_policy};
use super::grant::{GrantArgs, GrantRow, incomplete_grant_error};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role, optionally with an initial grant
    Add(RoleGrant),
    /// List the roles and their grants
    List,
    /// Remove a role; its users lose its grants
    Remove {
        /// Name of the role
        name: String,
    },
    /// Add a grant to a role
    Grant(RoleGrant),
    /// Revoke a grant from a role
    Revoke(RoleGrant),
}

#[derive(Debug, clap::Args)]
pub(crate) struct RoleGrant {
    /// Name of the role
    name: String,
    #[command(flatten)]
    grant: GrantArgs,
}

#[derive(Serialize)]
struct Row {
    name: String,
    grants: Vec<GrantRow>,
}

impl RoleCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let steps = match self {
            RoleCommand::Add(RoleGrant { name, grant }) => {
                let mut steps = vec![Change::Add(Grantee::Role(name.clone()))];
                steps.extend(
                    grant
                        .grant(global)
                        .await?
                        .map(|it| Change::Grant(Grantee::Role(name), it)),
                );
                steps
            }
            RoleCommand::Remove { name } => vec![Change::Remove(Grantee::Role(name))],
            RoleCommand::Grant(RoleGrant { name, grant }) => {
                vec![Change::Grant(
                    Grantee::Role(name),
                    grant
                        .grant(global)
                        .await?
                        .ok_or_else(incomplete_grant_error)?,
                )]
            }
            RoleCommand::Revoke(RoleGrant { name, grant }) => {
                vec![Change::Revoke(
                    Grantee::Role(name),
                    grant
                        .grant(global)
                        .await?
                        .ok_or_else(incomplete_grant_error)?,
                )]
            }
            RoleCommand::List => {
                let roles = fetch_policy(global).await?.roles.into_iter();
                let rows: Vec<Row> = roles
                    .map(|(name, it)| Row {
                        name,
                        grants: GrantRow::from_grants(global, &it),
                    })
                    .collect();
                output::list(global.output(), &rows, &["name", "grants"], |row| {
                    vec![row.name.clone(), GrantRow::format_cell(&row.grants)]
                });
                return Ok(());
            }
        };
        change_and_show(global, &steps).await
    }
}
