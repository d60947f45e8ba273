//! The client without async: every call blocks until its result is ready.

use std::error::Error;

use tinykv_client::blocking::RawClient;
use tinykv_client::{Options, PlacementAddresses, Scan};

fn main() -> Result<(), Box<dyn Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let placement: PlacementAddresses = placement.parse()?;
    let client = RawClient::connect(&placement, Options::default())?;

    client.put("fruit/apple", "red")?;
    for pair in client.scan(Scan::prefix("fruit/")) {
        let (key, value) = pair?;
        println!("{key:?} is {value:?}");
    }
    Ok(())
}
