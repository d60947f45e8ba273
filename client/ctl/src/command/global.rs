//! The flags of every command.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::placement::Link;
use tinykv_client::{Credentials, TransactionOptions};

use super::{Failure, seconds};
use crate::output::{self, Output};
use crate::profile::ProfileArgs;
use crate::text::Format;

/// How long a call may take by default.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of every command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Global {
    /// Placement members, host:port, separated by commas [default: the profile's, or else 127.0.0.1:2379]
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
    /// Output format [default: table on a terminal, json in a pipe; commands about keys, such as get
    /// and scan, print plain text in both]
    #[arg(short, long, value_enum, global = true)]
    #[arg(help_heading = "Global options")]
    pub(super) output: Option<Output>,
    /// How keys are given, and how keys and values are printed
    #[arg(long, value_enum, default_value_t, global = true)]
    #[arg(help_heading = "Global options")]
    pub(crate) format: Format,
    /// Timeout of a call in seconds [default: 10; with --wait: none]
    #[arg(long, value_name = "SECONDS", value_parser = seconds, global = true)]
    #[arg(help_heading = "Global options")]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(super) security: ProfileArgs,
    #[arg(skip)]
    pub(crate) credentials: Credentials,
    /// The flags with which a suggested command gets the same identity, each after a space.
    #[arg(skip)]
    pub(crate) identity_flags: String,
}

impl Global {
    pub(crate) fn output(&self) -> Output {
        Output::or_by_terminal(self.output)
    }

    /// Prints the outcome of a command: as JSON, or in a sentence.
    pub(crate) fn show(&self, outcome: &impl serde::Serialize, sentence: &str) {
        match self.output() {
            Output::Json => output::json(outcome),
            Output::Table => output::line(sentence),
        }
    }

    /// Prints what a command about data tells: as JSON only if that is asked for, as what scripts
    /// read from a pipe is the bare answer.
    pub(crate) fn answer(&self, json: &serde_json::Value, text: &str) {
        match self.wants_json() {
            true => output::json(json),
            false => output::line(text),
        }
    }

    /// Whether JSON is asked for, and not only the default of a pipe.
    pub(crate) fn wants_json(&self) -> bool {
        self.output == Some(Output::Json)
    }

    /// How long a call may take.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.timeout.unwrap_or(CALL_TIMEOUT)
    }

    /// The link to the placement driver.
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

    /// Reads a key as it was typed.
    pub(crate) fn key(&self, text: &str) -> Result<Bytes, Failure> {
        let key = self.format.parse(text).map_err(Failure::Refused)?;
        Ok(Bytes::from(key))
    }

    /// Reads several, in this order.
    pub(crate) fn keys(&self, texts: &[String]) -> Result<Vec<Bytes>, Failure> {
        texts.iter().map(|text| self.key(text)).collect()
    }
}
