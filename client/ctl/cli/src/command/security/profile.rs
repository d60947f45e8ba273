//! `profile save | list | remove`.

use serde::Serialize;
use serde_json::json;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_console::profile::{self, DEFAULT, Profile};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ProfileCommand {
    /// Save -u and the security flags to a file that only you can read
    Save {
        /// Name of the profile
        #[arg(default_value = DEFAULT, value_parser = profile::name)]
        name: String,
    },
    /// List the profiles
    List,
    /// Remove a profile
    Remove {
        /// Name of the profile
        #[arg(value_parser = profile::name)]
        name: String,
    },
}

#[derive(Serialize)]
struct Row {
    name: String,
    identity: String,
    placement: Vec<String>,
}

impl ProfileCommand {
    pub(crate) fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            ProfileCommand::Save { name } => {
                let profile = global.security.resolve(&global.placement)?;
                profile.credentials()?;
                let path = profile.save(&name)?.display().to_string();
                global.show(
                    &json!({ "name": name, "file": path }),
                    &format!("saved profile {name} in {path}"),
                );
            }
            ProfileCommand::List => {
                let all = Profile::load_all()?.into_iter();
                let rows: Vec<Row> = all
                    .map(|(name, it)| Row {
                        name,
                        identity: it.identity(),
                        placement: it.placement,
                    })
                    .collect();
                output::list(
                    global.output(),
                    &rows,
                    &["name", "placement", "identity"],
                    |row| {
                        vec![
                            row.name.clone(),
                            row.placement.join(","),
                            row.identity.clone(),
                        ]
                    },
                );
            }
            ProfileCommand::Remove { name } => {
                Profile::remove(&name)?;
                global.show(&json!({ "name": name }), &format!("removed profile {name}"));
            }
        }
        Ok(())
    }
}
