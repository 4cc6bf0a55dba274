//! A first transaction: start `seriatim serve`, then `cargo run --release -p seriatim-kv --example first`.

use seriatim_client::{Client, ClientOptions};
use seriatim_kv::{Db, MemoryStore};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect("127.0.0.1:7600", ClientOptions::default())?;
    let db = Db::new(MemoryStore::new(), client); // the server orders transactions, the store keeps the values
    let accounts = db.table("accounts");
    let coins = |value: Option<Vec<u8>>| value.map_or(0, |value| value[0]);

    db.run(|tx| tx.put(&accounts, b"alice", &[10]))?;
    db.run(|tx| {
        let (alice, bob) = (coins(tx.get(&accounts, b"alice")?), coins(tx.get(&accounts, b"bob")?));
        tx.put(&accounts, b"alice", &[alice - 3])?;
        tx.put(&accounts, b"bob", &[bob + 3])
    })?; // committed, durably; a conflict on either key would have caused a retry

    let view = db.snapshot()?;
    println!("alice {}, bob {}", coins(view.get(&accounts, b"alice")?), coins(view.get(&accounts, b"bob")?));
    Ok(())
}
