//! The flags shared by all commands.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::placement::Link;
use tinykv_client::{Credentials, TransactionOptions};

use crate::failure::Failure;
use crate::output::{self, Output};
use crate::profile::ProfileArgs;
use crate::text::Format;

/// Default timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of every command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Global {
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
    pub(crate) placement: Vec<String>,
    /// Output format [default: table on a terminal, json in a pipe; data commands, such as get and
    /// scan, print plain text in both cases]
    #[arg(short, long, value_enum, global = true)]
    #[arg(help_heading = "Global options")]
    pub(crate) output: Option<Output>,
    /// Encoding of key arguments, and of printed keys and values
    #[arg(long, value_enum, default_value_t, global = true)]
    #[arg(help_heading = "Global options")]
    pub(crate) format: Format,
    /// Timeout of a call in seconds [default: 10; with --wait: none]
    #[arg(long, value_name = "SECONDS", value_parser = seconds, global = true)]
    #[arg(help_heading = "Global options")]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) security: ProfileArgs,
    #[arg(skip)]
    pub(crate) credentials: Credentials,
    /// The flags that give a suggested command the same identity, each preceded by a space.
    #[arg(skip)]
    pub(crate) identity_flags: String,
}

impl Global {
    pub(crate) fn output(&self) -> Output {
        Output::or_by_terminal(self.output)
    }

    /// Prints the outcome of a command as JSON or as a sentence, depending on the output format.
    pub(crate) fn show(&self, outcome: &impl serde::Serialize, sentence: &str) {
        match self.output() {
            Output::Json => output::print_json(outcome),
            Output::Table => output::print_line(sentence),
        }
    }

    /// Prints the result of a data command. Uses JSON only on explicit request, because scripts
    /// expect the bare result from a pipe.
    pub(crate) fn print_result(&self, json: &serde_json::Value, text: &str) {
        match self.wants_json() {
            true => output::print_json(json),
            false => output::print_line(text),
        }
    }

    /// Returns whether JSON was requested explicitly, rather than being the default for a pipe.
    pub(crate) fn wants_json(&self) -> bool {
        self.output == Some(Output::Json)
    }

    /// Returns the timeout of a call.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.timeout.unwrap_or(CALL_TIMEOUT)
    }

    /// Creates a link to the placement driver.
    pub(crate) fn link(&self) -> Link {
        Link::new_with(
            &self.placement,
            self.call_timeout(),
            self.credentials.clone(),
        )
    }

    pub(crate) fn transaction_options(&self) -> TransactionOptions {
        TransactionOptions::default()
            .deadline(self.call_timeout())
            .credentials(self.credentials.clone())
    }

    /// Parses a key argument according to `--format`.
    pub(crate) fn parse_key(&self, text: &str) -> Result<Bytes, Failure> {
        let key = self.format.parse(text).map_err(Failure::Refused)?;
        Ok(Bytes::from(key))
    }

    /// Parses several key arguments, preserving their order.
    pub(crate) fn parse_keys(&self, texts: &[String]) -> Result<Vec<Bytes>, Failure> {
        texts.iter().map(|text| self.parse_key(text)).collect()
    }
}

pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text
        .parse()
        .map_err(|_| "give seconds, like 10 or 0.5".to_owned())?;
    match Duration::try_from_secs_f64(seconds) {
        Ok(duration) if duration > Duration::ZERO => Ok(duration),
        _ => Err("give seconds, like 10 or 0.5".to_owned()),
    }
}
