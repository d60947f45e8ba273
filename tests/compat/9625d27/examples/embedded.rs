//! A store in this process: no server, one directory.

use std::error::Error;

use tinykv_engine::{Direction, Durability, Standalone, StandaloneOptions, WriteBatch};

fn main() -> Result<(), Box<dyn Error>> {
    let store = Standalone::open_dir("db", StandaloneOptions::default())?;
    store.put("fruit/apple", "red", Durability::Synced)?;

    // All of a batch or nothing of it, also after a power failure.
    let mut batch = WriteBatch::new();
    batch
        .put("fruit/banana", "yellow")
        .put("fruit/cherry", "dark red")
        .delete("fruit/apple");
    store.write(batch, Durability::Synced)?;
    println!("an apple is {:?}", store.get(b"fruit/apple")?);

    // `0` is the character after `/`, so this is every key that begins with `fruit/`.
    for pair in store.scan(b"fruit/", b"fruit0", Direction::Forward)? {
        let (key, value) = pair?;
        println!("{key:?} is {value:?}");
    }
    store.close()?;
    Ok(())
}
