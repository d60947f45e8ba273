//! Keeps a typed configuration current. Each setting is a key whose value is JSON. An invalid value leaves
//! the last valid configuration in place, and so does an outage.
//!
//! ```text
//! tinykv-ctl put config/workers 8
//! tinykv-ctl put config/banner '"Back at noon"' --ttl 1h
//! ```

use std::error::Error;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Map;
use tinykv_client::ClientBuilder;
use tinykv_client::watch::Cache;

const PREFIX: &str = "config/";
const STALENESS_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Config {
    workers: u32,
    banner: Option<String>,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let client = ClientBuilder::new(placement).connect().await?;
    let (mut cache, mut current) = (client.cache(PREFIX).await?, None);
    loop {
        match parse(&cache) {
            Ok(config) if current.as_ref() == Some(&config) => {}
            Ok(config) => println!("using {:?}", current.insert(config)),
            Err(error) => println!("keeping the configuration: {error}"),
        }
        while tokio::time::timeout(STALENESS_MAX, cache.changed())
            .await
            .ok()
            .transpose()?
            .is_none()
        {
            if cache.staleness() > STALENESS_MAX {
                println!("the configuration may be {:.0?} old", cache.staleness());
            }
        }
    }
}

fn parse(cache: &Cache) -> Result<Config, Box<dyn Error>> {
    let mut settings = Map::new();
    for (key, value) in cache.entries() {
        let name = str::from_utf8(&key[PREFIX.len()..])?;
        let value = serde_json::from_slice(&value).map_err(|error| format!("{name}: {error}"))?;
        settings.insert(name.to_owned(), value);
    }
    Ok(serde_json::from_value(settings.into())?)
}
