//! `old-program DIR` deposits a coin in the embedded database in DIR, which a release has written.
#![forbid(unsafe_code)]

use std::error::Error;

use seriatim_kv::Db;

fn main() -> Result<(), Box<dyn Error>> {
    Ok(deposit(&Db::open(std::env::args_os().nth(1).ok_or("usage: old-program DIR")?)?)?)
}

fn deposit(db: &Db) -> Result<(), seriatim_kv::Error> {
    let accounts = db.table("accounts");
    db.run(|tx| {
        let coins = tx.get(&accounts, b"alice")?.map_or(0, |value| value[0]);
        tx.put(&accounts, b"alice", &[coins + 1])
    })?;
    println!("alice: {:?}", db.snapshot()?.get(&accounts, b"alice")?);
    Ok(())
}
