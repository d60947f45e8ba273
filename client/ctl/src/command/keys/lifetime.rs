//! `ttl expire persist`: shows, sets and removes a key's time to live.

use std::time::Duration;

use serde_json::json;
use tinykv_client::{Expired, Expiry};

use super::data;
use crate::failure::Failure;
use crate::global::{Global, seconds};

#[derive(Debug, clap::Args)]
#[command(after_help = "Prints seconds, or `never` for a key without a time to live.")]
pub(crate) struct Ttl {
    /// Key, in the format of --format
    key: String,
}

impl Ttl {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let key = global.key(&self.key)?;
        match data::connect(global).expiry(key).await? {
            Expiry::NotFound => return Err(missing(&self.key)),
            Expiry::Never => global.answer(&json!({ "seconds": null }), "never"),
            Expiry::In(left) => {
                let seconds = left.as_secs_f64();
                global.answer(&json!({ "seconds": seconds }), &format!("{seconds:.3}"));
            }
        }
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Expire {
    /// Key, in the format of --format
    key: String,
    /// Time to live in seconds, from now
    #[arg(value_name = "SECONDS", value_parser = seconds)]
    ttl: Duration,
}

impl Expire {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        change(global, &self.key, Some(self.ttl)).await
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Persist {
    /// Key, in the format of --format
    key: String,
}

impl Persist {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        change(global, &self.key, None).await
    }
}

async fn change(global: &Global, key: &str, ttl: Option<Duration>) -> Result<(), Failure> {
    let expired = data::connect(global).expire(global.key(key)?, ttl).await?;
    match expired {
        Expired::NotFound => Err(missing(key)),
        Expired::Changed { .. } => {
            global.answer(&json!({ "changed": true }), "OK");
            Ok(())
        }
    }
}

fn missing(key: &str) -> Failure {
    Failure::Refused(format!("{key} does not exist"))
}
