//! `incr append`: read-modify-write updates, which the store evaluates when it applies them.

use bytes::Bytes;
use serde_json::json;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;

/// The examples in the help of these commands, one on each line.
pub(crate) const EXAMPLES: &str = "incr visits 5\nappend log line";

// A doc comment here would replace the description of the whole program.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Update {
    /// Add to an integer value
    Incr(Incr),
    /// Append to a value
    Append(Append),
}

impl Update {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            Update::Incr(incr) => incr.run(global).await,
            Update::Append(append) => append.run(global).await,
        }
    }
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The value is decimal text, as in Redis; a missing key counts as 0. Prints the new value.")]
pub(crate) struct Incr {
    /// Key, in the format of --format
    key: String,
    /// Number to add
    #[arg(value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
    delta: i64,
}

impl Incr {
    async fn run(self, global: &Global) -> Result<(), Failure> {
        let key = global.parse_key(&self.key)?;
        let sum = global.raw_client().increment(key, self.delta).await?;
        global.print_result(&json!({ "value": sum }), &sum.to_string());
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
#[command(after_help = "A missing key counts as empty. Prints the new length in bytes.")]
pub(crate) struct Append {
    /// Key, in the format of --format
    key: String,
    /// Value to append, taken literally
    value: String,
}

impl Append {
    async fn run(self, global: &Global) -> Result<(), Failure> {
        let key = global.parse_key(&self.key)?;
        let length = global
            .raw_client()
            .append(key, Bytes::from(self.value))
            .await?;
        global.print_result(&json!({ "length": length }), &length.to_string());
        Ok(())
    }
}
