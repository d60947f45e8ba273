//! A first program to run against `tinykv-ctl playground`: values, a counter and a scan.

use std::error::Error;

use tinykv_client::{ClientBuilder, RawClient, Scan};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let client = ClientBuilder::new(placement).connect().await?;
    first_steps(&client).await?;
    Ok(())
}

/// Stores and reads values, increments a counter, and scans a prefix.
pub async fn first_steps(client: &RawClient) -> Result<(), tinykv_client::Error> {
    client.put("fruit/apple", "red").await?;
    client.put("fruit/banana", "yellow").await?;
    println!("an apple is {:?}", client.get("fruit/apple").await?);

    let visits = client.increment("visits", 1).await?;
    println!("visit number {visits}");

    let mut fruit = client.scan(Scan::prefix("fruit/"));
    while let Some((key, value)) = fruit.next().await? {
        println!("{key:?} is {value:?}");
    }
    Ok(())
}
