//! `config show | set`: cluster settings. Changes take effect immediately.

use clap::Subcommand;
use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_proto::placement::{self, ConfigureRequest};

use super::simulate::{Change, forecast};

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// List all settings
    Show,
    /// Change a setting; the change is persistent and takes effect immediately
    Set {
        /// Name of the setting, as shown by `config show`; a time may have a unit, such as 30m
        #[arg(value_name = "NAME")]
        name: String,
        /// New value, in the format shown by `config show`; a time may have a unit, such as 30m
        #[arg(value_name = "VALUE")]
        value: String,
        /// Only show what would move
        #[arg(long)]
        dry_run: bool,
    },
}

/// A setting's name and value.
#[derive(Clone, Debug, Serialize)]
struct Setting {
    name: String,
    value: String,
}

impl ConfigCommand {
    pub(crate) async fn run(mut self, global: &Global) -> Result<(), Failure> {
        if let ConfigCommand::Set { name, value, .. } = &mut self
            && name.ends_with("_ms")
            && let Ok(time) = humantime::parse_duration(value)
        {
            *value = time.as_millis().to_string();
        }
        let (name, value) = match self {
            ConfigCommand::Show => (String::new(), String::new()),
            ConfigCommand::Set { name, .. } if name.is_empty() => {
                let sentence = "name a setting: `config show` lists them";
                return Err(Failure::Refused(sentence.to_owned()));
            }
            ConfigCommand::Set {
                name,
                value,
                dry_run: true,
            } => return forecast(global, Change::Set(placement::Setting { name, value })).await,
            ConfigCommand::Set { name, value, .. } => (name, value),
        };
        let request = ConfigureRequest {
            name,
            value,
            ..ConfigureRequest::default()
        };
        let answer = global.link().call_until_answered(request.clone()).await?;
        let settings = answer.settings.into_iter().map(|setting| Setting {
            name: setting.name,
            value: setting.value,
        });
        let settings: Vec<Setting> = settings.collect();
        match settings.iter().find(|setting| setting.name == request.name) {
            Some(set) => global.show(set, &format!("{} is {}", set.name, set.value)),
            None => output::list(
                global.output(),
                &settings,
                &["setting", "value"],
                |setting| vec![setting.name.clone(), setting.value.clone()],
            ),
        }
        Ok(())
    }
}
