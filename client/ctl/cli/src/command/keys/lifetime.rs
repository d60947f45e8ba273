//! `ttl expire persist`: shows, sets and removes a key's time to live.

use std::time::Duration;

use serde_json::json;
use tinykv_client::{Expired, Expiry};
use tinykv_console::failure::Failure;
use tinykv_console::global::{Global, seconds};

#[derive(Debug, clap::Args)]
#[command(after_help = "Prints seconds, or `never` for a key without a time to live.")]
pub(crate) struct Ttl {
    /// Key, in the format of --format
    key: String,
}

impl Ttl {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let key = global.parse_key(&self.key)?;
        match global.raw_client().expiry(key).await? {
            Expiry::NotFound => return Err(missing_key_error(&self.key)),
            Expiry::Never => global.print_result(&json!({ "seconds": null }), "never"),
            Expiry::In(left) => {
                let seconds = left.as_secs_f64();
                global.print_result(&json!({ "seconds": seconds }), &format!("{seconds:.3}"));
            }
        }
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Expire {
    /// Key, in the format of --format
    key: String,
    /// Time to live from now, in seconds or with a unit, such as 10m
    #[arg(value_name = "SECONDS", value_parser = seconds)]
    ttl: Duration,
}

impl Expire {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        set_ttl(global, &self.key, Some(self.ttl)).await
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Persist {
    /// Key, in the format of --format
    key: String,
}

impl Persist {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        set_ttl(global, &self.key, None).await
    }
}

async fn set_ttl(global: &Global, key: &str, ttl: Option<Duration>) -> Result<(), Failure> {
    let expired = global
        .raw_client()
        .expire(global.parse_key(key)?, ttl)
        .await?;
    match expired {
        Expired::NotFound => Err(missing_key_error(key)),
        Expired::Changed { .. } => {
            global.print_result(&json!({ "changed": true }), "OK");
            Ok(())
        }
    }
}

fn missing_key_error(key: &str) -> Failure {
    Failure::Refused(format!("{key} does not exist"))
}
