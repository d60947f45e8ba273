//! `role add | list | remove | grant | revoke`.

use serde::Serialize;
use tinykv_access::{Change, Holder};

use super::auth::{change_and_show, policy};
use super::grant::{GrantArgs, Printed, incomplete};
use crate::failure::Failure;
use crate::global::Global;
use crate::output;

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
    grants: Vec<Printed>,
}

impl RoleCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let steps = match self {
            RoleCommand::Add(RoleGrant { name, grant }) => {
                let mut steps = vec![Change::Add(Holder::Role(name.clone()))];
                steps.extend(
                    grant
                        .grant(global)
                        .await?
                        .map(|it| Change::Grant(Holder::Role(name), it)),
                );
                steps
            }
            RoleCommand::Remove { name } => vec![Change::Remove(Holder::Role(name))],
            RoleCommand::Grant(RoleGrant { name, grant }) => {
                vec![Change::Grant(
                    Holder::Role(name),
                    grant.grant(global).await?.ok_or_else(incomplete)?,
                )]
            }
            RoleCommand::Revoke(RoleGrant { name, grant }) => {
                vec![Change::Revoke(
                    Holder::Role(name),
                    grant.grant(global).await?.ok_or_else(incomplete)?,
                )]
            }
            RoleCommand::List => {
                let roles = policy(global).await?.roles.into_iter();
                let rows: Vec<Row> = roles
                    .map(|(name, it)| Row {
                        name,
                        grants: Printed::all(global, &it),
                    })
                    .collect();
                output::list(global.output(), &rows, &["name", "grants"], |row| {
                    vec![row.name.clone(), Printed::cell(&row.grants)]
                });
                return Ok(());
            }
        };
        change_and_show(global, &steps).await
    }
}
