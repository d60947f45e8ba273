//! `user add | list | remove | grant | revoke | password`. Secrets are hashed locally, so the
//! placement driver never sees a new one in plain text.

use std::io::{self, IsTerminal, Read};

use serde::Serialize;
use serde_json::json;
use tinykv_access::{Change, Grantee, Login, SECRET_BYTES_MAX, SecretHash};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_console::private;

use super::auth::{change_and_show, change_policy, fetch_policy};
use super::grant::{GrantArgs, GrantRow, incomplete_grant_error};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user, who authenticates with a certificate of the same name, a password or a token.
    /// It has only its grants, also before `auth enable`
    Add {
        #[command(flatten)]
        rights: UserGrant,
        /// Set a password, read from a prompt or from the first line of standard input
        #[arg(long, conflicts_with = "token")]
        password: bool,
        /// Generate a token, which is printed only once
        #[arg(long)]
        token: bool,
    },
    /// List the users and their grants
    List,
    /// Remove a user, also from clones, and close its connections
    Remove {
        /// Name of the user
        name: String,
    },
    /// Add a grant or roles to a user
    Grant(UserGrant),
    /// Revoke a grant or roles from a user
    Revoke(UserGrant),
    /// Replace a user's password or token. The password is read from a prompt or from the first
    /// line of standard input
    Password {
        /// Name of the user
        name: String,
        /// Generate a token instead of setting a password; it is printed only once
        #[arg(long)]
        token: bool,
        /// Keep the current password or token valid until --drop-old, so that clients can switch
        /// over
        #[arg(long)]
        keep_old: bool,
        /// Invalidate the password or token kept by --keep-old, without setting a new one
        #[arg(long, conflicts_with_all = ["token", "keep_old"])]
        drop_old: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct UserGrant {
    /// Name of the user
    name: String,
    #[command(flatten)]
    grant: GrantArgs,
    /// Roles, separated by commas
    #[arg(long, value_name = "ROLE,…", value_delimiter = ',')]
    role: Vec<String>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    /// Number of valid passwords and tokens.
    secrets: usize,
    roles: Vec<String>,
    grants: Vec<GrantRow>,
}

impl UserCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let new_token = match &self {
            UserCommand::Add {
                rights: UserGrant { name, .. },
                token: true,
                ..
            }
            | UserCommand::Password {
                name, token: true, ..
            } => Some(Login::token(name, &private::random_bytes())),
            _ => None,
        };
        let add_secret = |name: &str| {
            let secret = new_token.clone().map_or_else(|| new_password(name), Ok);
            secret.map(|it| {
                Change::AddSecret(
                    name.to_owned(),
                    SecretHash::new(it.as_bytes(), private::random_bytes()),
                )
            })
        };
        let mut steps = Vec::new();
        match self {
            UserCommand::List => return list(global).await,
            UserCommand::Add {
                rights,
                password,
                token,
            } => {
                steps.push(Change::Add(Grantee::User(rights.name.clone())));
                steps.extend(rights.policy_changes(global).await?);
                steps.extend(
                    (password || token)
                        .then(|| add_secret(&rights.name))
                        .transpose()?,
                );
            }
            UserCommand::Remove { name } => steps.push(Change::Remove(Grantee::User(name))),
            UserCommand::Grant(rights) => steps = rights.policy_changes(global).await?,
            UserCommand::Revoke(UserGrant { name, grant, role }) => {
                steps.extend(role.into_iter().map(|role| Change::Unassign {
                    user: name.clone(),
                    role,
                }));
                steps.extend(
                    grant
                        .grant(global)
                        .await?
                        .map(|it| Change::Revoke(Grantee::User(name), it)),
                );
            }
            UserCommand::Password {
                name,
                keep_old,
                drop_old,
                ..
            } => {
                steps.extend((!drop_old).then(|| add_secret(&name)).transpose()?);
                steps.extend((!keep_old).then_some(Change::DropOldSecret(name)));
            }
        }
        match new_token {
            _ if steps.is_empty() => Err(incomplete_grant_error()),
            None => change_and_show(global, &steps).await,
            Some(token) => {
                private::protect_stdout().map_err(|error| {
                    Failure::Refused(format!(
                        "cannot make the output file private ({error}): write the token to a file of your own"
                    ))
                })?;
                let revision = change_policy(global, &steps).await?;
                global.print_result(&json!({ "revision": revision, "token": token }), &token);
                Ok(())
            }
        }
    }
}

impl UserGrant {
    async fn policy_changes(&self, global: &Global) -> Result<Vec<Change>, Failure> {
        let roles = self.role.iter().map(|role| Change::Assign {
            user: self.name.clone(),
            role: role.clone(),
        });
        let grant = self.grant.grant(global).await?;
        Ok(roles
            .chain(grant.map(|it| Change::Grant(Grantee::User(self.name.clone()), it)))
            .collect())
    }
}

async fn list(global: &Global) -> Result<(), Failure> {
    let users = fetch_policy(global).await?.users.into_iter();
    let rows = users.map(|(name, user)| Row {
        name,
        secrets: user.secrets.len(),
        grants: GrantRow::from_grants(global, &user.grants),
        roles: user.roles.into_iter().collect(),
    });
    output::list(
        global.output(),
        &rows.collect::<Vec<_>>(),
        &["name", "secrets", "roles", "grants"],
        |row| {
            vec![
                row.name.clone(),
                row.secrets.to_string(),
                row.roles.join(", "),
                GrantRow::format_cell(&row.grants),
            ]
        },
    );
    Ok(())
}

fn new_password(user: &str) -> Result<String, Failure> {
    let read = || {
        if !io::stdin().is_terminal() {
            // The limit leaves room for UTF-16, so that a long password is refused rather than cut.
            let input = io::stdin().lock().take(4 * SECRET_BYTES_MAX as u64);
            let line = tinykv_records::read_first_line(input)?;
            return Ok(private::without_line_end(&line));
        }
        let typed = rpassword::prompt_password(format!("New password of {user}: "))?;
        if typed == rpassword::prompt_password("Once more: ")? {
            Ok(typed)
        } else {
            Err(io::Error::other("the passwords do not match"))
        }
    };
    match read() {
        Ok(password) if (1..=SECRET_BYTES_MAX).contains(&password.len()) => Ok(password),
        Ok(_) => Err(Failure::Refused(format!(
            "a password must have 1 to {SECRET_BYTES_MAX} bytes"
        ))),
        Err(error) => Err(Failure::Refused(format!(
            "cannot read the password: {error}"
        ))),
    }
}
