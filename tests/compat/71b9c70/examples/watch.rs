//! Prints all orders and then their changes. After a restart, it continues where it stopped.

use std::error::Error;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use tinykv_client::watch::{Change, Watch};
use tinykv_client::{ClientBuilder, RawClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let client = ClientBuilder::new(placement).connect().await?;
    let print = |change: Change| println!("{:?}: {:?}", change.key, change.kind);
    follow_orders(&client, Path::new("orders.position"), print).await
}

/// Handles each change at least once, because the position is saved after its batch.
pub async fn follow_orders(
    client: &RawClient,
    file: &Path,
    mut handle: impl FnMut(Change),
) -> Result<(), Box<dyn Error>> {
    let watch = match fs::read_to_string(file) {
        Ok(text) => Watch::resume(text.parse()?),
        Err(error) if error.kind() == ErrorKind::NotFound => Watch::prefix("orders/").with_values(),
        Err(error) => return Err(error.into()),
    };
    let mut watcher = client.watch(watch).await?;
    loop {
        for change in watcher.next().await?.changes {
            handle(change);
        }
        // With a rename, a killed process leaves either the old position or the new one.
        let temporary = file.with_extension("new");
        fs::write(&temporary, watcher.position().to_string())?;
        fs::rename(&temporary, file)?;
    }
}
