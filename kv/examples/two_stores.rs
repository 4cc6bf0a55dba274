//! Two fjall stores on disk, one transaction: both have it, or neither.
//!
//! `cargo run --release -p seriatim-kv --example two_stores`

use seriatim_kv::{Db, Durability, FjallStore, StoreName};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let store = |name: &str| {
        let store = FjallStore::open(directory.path().join(name), Durability::Sync)?;
        Ok::<_, Box<dyn std::error::Error>>((StoreName::new(name)?, store))
    };
    // The sequencer is in this process, with a log of its own. `Client::connect(…)` would share one with others.
    let sequencer = seriatim_net::Embedded::open(directory.path().join("log"), &seriatim_net::Options::default())?;
    let db = Db::sharded([store("left")?, store("right")?], sequencer);

    let stock = db.table("stock");
    // The commit is one record in the sequencer's log. Both stores get their rows from there, also after a power failure.
    db.run(|tx| {
        for article in ["anvil", "bolt", "cog", "dial"] {
            tx.put(&stock, article.as_bytes(), b"100")?;
        }
        Ok(())
    })?;

    // Each article is in one of the two stores; a scan reads them as one.
    let view = db.snapshot()?;
    for entry in view.scan(&stock, ..)? {
        let entry = entry?;
        println!("{} {}", String::from_utf8_lossy(&entry.key), String::from_utf8_lossy(&entry.value));
    }
    Ok(())
}
