//! The three outcomes of a write: applied, definitely not applied, or undetermined.

use std::time::Duration;

use tinykv_client::{ClientBuilder, Error, RawClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let builder = ClientBuilder::new(placement).deadline(Duration::from_secs(3));
    let client = builder.connect().await?;
    match store_order(&client, 7, "two apples").await {
        Ok(()) => println!("order 7 is stored"),
        Err(Error::DefinitelyNot { reason, .. }) => {
            println!("order 7 is not stored: {reason}")
        }
        Err(Error::Undetermined { doubt, .. }) => {
            println!("order 7 may or may not be stored: {doubt}")
        }
    }
    Ok(())
}

/// Stores an order under a number that no other client writes, so retrying is harmless.
pub async fn store_order(client: &RawClient, number: u64, order: &str) -> Result<(), Error> {
    let put = || client.put(format!("order/{number}"), order.to_owned());
    let mut stored = put().await;
    for _ in 0..4 {
        if !stored.as_ref().is_err_and(Error::is_undetermined) {
            break;
        }
        // Only success is conclusive: a rejected retry proves nothing about the first write.
        if put().await.is_ok() {
            stored = Ok(());
        }
    }
    stored
}
