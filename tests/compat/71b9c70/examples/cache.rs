//! Reads a feature flag from a local copy. Change it with `tinykv-ctl put flags/search on`.

use std::error::Error;
use std::time::Duration;

use tinykv_client::ClientBuilder;
use tinykv_client::watch::Cache;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let client = ClientBuilder::new(placement).connect().await?;
    let flags = client.cache("flags/").await?;
    loop {
        if let Some(error) = flags.error() {
            return Err(error.into());
        }
        println!("search is enabled: {}", is_enabled(&flags, "search"));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Returns whether a flag is on. All flags are off while the copy may be a minute out of date.
pub fn is_enabled(flags: &Cache, name: &str) -> bool {
    let key = format!("flags/{name}");
    flags.staleness() < Duration::from_secs(60) && flags.get(key).is_some_and(|it| it == "on")
}
