//! A program written against the first release. Never adapt it to a change: it stands for the programs of users.
//!
//! `old-program DIR` deposits a coin in the embedded database in DIR, and provokes a conflict on a server that requires tokens.
#![forbid(unsafe_code)]
#![allow(deprecated)]

mod fourth_api;
mod names;
mod second_api;
mod third_api;

use std::error::Error;

use seriatim_client::{Client, ClientOptions, Token};
use seriatim_core::{BeginOptions, ChangeId, ChangeSet};
use seriatim_kv::Db;
use seriatim_net::{Gate, Planted, Server, ServerOptions, StorageKind, Tokens};
use seriatim_wire::{Role, StoreId};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

fn main() -> Result<(), Box<dyn Error>> {
    deposit(&Db::open(std::env::args_os().nth(1).ok_or("usage: old-program DIR")?)?)?;
    race(Planted::Nothing)?;
    race(Planted::LostUpdate)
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

/// Two concurrent transactions write one change ID.
fn race(plant: Planted) -> Result<(), Box<dyn Error>> {
    let gate = Some(Gate::new(Tokens::parse(&Tokens::line(Role::Admin, "old", TOKEN))?));
    let server = Server::start(ServerOptions { gate, plant, ..ServerOptions::new(StorageKind::Memory) })?;
    let (address, stop, StoreId(id)) = (server.address(), server.stop_handle(), server.store());
    let serving = std::thread::spawn(|| server.run());

    let client =
        Client::connect(address, ClientOptions { token: Some(Token::from(TOKEN)), ..ClientOptions::default() })?;
    assert_eq!(client.state()?.store, StoreId(id));
    let mut changes = ChangeSet::default();
    changes.writes.push(ChangeId(7));
    let both = [client.begin(BeginOptions::default())?, client.begin(BeginOptions::default())?];
    println!("{plant:?}: committed {:?}", both.map(|tx| tx.commit(&changes).is_ok()));

    drop(client);
    stop.stop();
    Ok(serving.join().expect("the server does not panic")?)
}
