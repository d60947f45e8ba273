//! The client without async: every call blocks until its result is ready.

use std::error::Error;

use tinykv_client::{ClientBuilder, Scan};

fn main() -> Result<(), Box<dyn Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let client = ClientBuilder::new(placement).connect_blocking()?;

    client.put("fruit/apple", "red")?;
    for pair in client.scan(Scan::prefix("fruit/")) {
        let (key, value) = pair?;
        println!("{key:?} is {value:?}");
    }
    Ok(())
}
