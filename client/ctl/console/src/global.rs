//! The flags shared by all commands.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use tinykv_backup::KEY_FILE_VAR;
use tinykv_client::admin::Admin;
use tinykv_client::placement::Link;
use tinykv_client::{Credentials, Options, RawClient, TransactionOptions};
use tinykv_records::text::Format;

use crate::failure::Failure;
use crate::output::{self, Output};
use crate::profile::ProfileArgs;

/// Default timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of every command.
#[derive(Clone, Debug, clap::Args)]
pub struct Global {
    /// Comma-separated host:port addresses of placement members [default: from the profile,
    /// otherwise 127.0.0.1:2379]
    #[arg(
        short = 'u',
        long = "placement",
        value_name = "ADDRESSES",
        env = "TINYKV_PLACEMENT",
        value_delimiter = ',',
        global = true
    )]
    #[arg(help_heading = "Global options")]
    pub placement: Vec<String>,
    /// Output format [default: table on a terminal, json in a pipe; data commands, such as get and
    /// scan, print plain text in both cases]
    #[arg(short, long, value_enum, global = true)]
    #[arg(help_heading = "Global options")]
    pub output: Option<Output>,
    /// Encoding of key arguments, and of printed keys and values
    #[arg(long, value_enum, default_value_t, global = true)]
    #[arg(help_heading = "Global options")]
    pub format: Format,
    /// Timeout of a call, in seconds or with a unit [default: 10; with --wait: none]
    #[arg(long, value_name = "SECONDS", value_parser = seconds, global = true)]
    #[arg(help_heading = "Global options")]
    pub timeout: Option<Duration>,
    /// File with the keys of encrypted backups and archives
    #[arg(long, value_name = "FILE", env = KEY_FILE_VAR, hide_env_values = true, global = true)]
    #[arg(help_heading = "Global options")]
    pub backup_key_file: Option<OsString>,
    /// The flags for TLS and the login.
    #[command(flatten)]
    pub security: ProfileArgs,
    /// The credentials from those flags and the profile.
    #[arg(skip)]
    pub credentials: Credentials,
    /// The flags that give a suggested command the same identity, each preceded by a space.
    #[arg(skip)]
    pub identity_flags: String,
}

impl Global {
    /// Returns the requested output format, or the default for standard output.
    pub fn output(&self) -> Output {
        Output::or_by_terminal(self.output)
    }

    /// Prints the outcome of a command as JSON or as a sentence, depending on the output format.
    pub fn show(&self, outcome: &impl serde::Serialize, sentence: &str) {
        match self.output() {
            Output::Json => output::print_json(outcome),
            Output::Table => output::print_line(sentence),
        }
    }

    /// Prints the result of a data command. Uses JSON only on explicit request, because scripts
    /// expect the bare result from a pipe.
    pub fn print_result(&self, json: &serde_json::Value, text: &str) {
        if self.wants_json() {
            output::print_json(json)
        } else {
            output::print_line(text)
        }
    }

    /// Returns whether JSON was requested explicitly, rather than being the default for a pipe.
    pub fn wants_json(&self) -> bool {
        self.output == Some(Output::Json)
    }

    /// Returns the timeout of a call.
    pub fn call_timeout(&self) -> Duration {
        self.timeout.unwrap_or(CALL_TIMEOUT)
    }

    /// Creates a link to the placement driver.
    pub fn link(&self) -> Link {
        Link::new_with(
            &self.placement,
            self.call_timeout(),
            self.credentials.clone(),
        )
    }

    /// Creates a handle for administration, which waits for a change up to `--timeout`.
    pub fn admin(&self) -> Admin {
        Admin::new(self.link()).with_wait_limit(self.timeout.unwrap_or(Duration::MAX))
    }

    /// Creates a client that connects lazily, so an invalid request is rejected without a connection.
    pub fn raw_client(&self) -> RawClient {
        let options = Options {
            deadline: self.call_timeout(),
        };
        RawClient::new_with(&self.placement, options, self.credentials.clone())
    }

    /// Returns the options of a client for transactional keys.
    pub fn transaction_options(&self) -> TransactionOptions {
        TransactionOptions::default()
            .deadline(self.call_timeout())
            .credentials(self.credentials.clone())
    }

    /// Parses a key argument according to `--format`.
    pub fn parse_key(&self, text: &str) -> Result<Bytes, Failure> {
        let key = self.format.parse(text).map_err(Failure::Refused)?;
        Ok(Bytes::from(key))
    }

    /// Parses several key arguments, preserving their order.
    pub fn parse_keys(&self, texts: &[String]) -> Result<Vec<Bytes>, Failure> {
        texts.iter().map(|text| self.parse_key(text)).collect()
    }
}

/// Parses a positive duration: a number of seconds, or a time with its unit.
pub fn seconds(text: &str) -> Result<Duration, String> {
    duration(text)
        .filter(|it| !it.is_zero())
        .ok_or_else(|| "give seconds or a time with its unit, like 0.5 or 5m".to_owned())
}

/// Like [`seconds`], but for a whole number of seconds in the range of `T`.
pub fn whole_seconds<T: TryFrom<u32>>(text: &str) -> Result<T, String> {
    let whole = duration(text).filter(|it| it.subsec_nanos() == 0);
    let number = whole.and_then(|it| u32::try_from(it.as_secs()).ok()?.try_into().ok());
    number.ok_or_else(|| "give whole seconds or a time with its unit, like 10 or 5m".to_owned())
}

fn duration(text: &str) -> Option<Duration> {
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    }
}
