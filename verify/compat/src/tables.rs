//! A user of `seriatim-kv`, which continues the direct databases that earlier releases have written.
//!
//! `old-tables STEP DIR` or `old-tables STEP ADDRESS NAME=URL...`. `verify/compat/direct.py` has the values that the steps leave.
#![forbid(unsafe_code)]

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seriatim_client::{Client, ClientOptions};
use seriatim_core::{BeginOptions, ChangeSet, CleanBound, CommitNumber, Snapshot, Status, WritePointer};
use seriatim_kv::{
    AnyStore, BeginFailure, Begun, CommitFailure, Coordinator, Db, Durability, FjallStore, RunOptions, StoreFailure,
    StoreName, Table, TransportError, Tx,
};
use seriatim_net::{Embedded, Options};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [step, place, stores @ ..] = &arguments[..] else { return Err("usage: old-tables STEP PLACE".into()) };
    let db = match (step.as_str(), stores) {
        ("die", []) => {
            let sequencer = Embedded::open(Path::new(place).join("log"), &Options::default())?;
            Db::new(FjallStore::open(Path::new(place).join("store"), Durability::Sync)?, Dying(sequencer))
        }
        (_, []) => Db::open(place)?,
        ("die", _) => over(stores, Dying(Client::connect(place.as_str(), ClientOptions::default())?))?,
        _ => over(stores, Client::connect(place.as_str(), ClientOptions::default())?)?,
    };
    match step.as_str() {
        "print" => db.run(print)?,
        "clean" => _ = db.clean_with(&StoreName::new("bank")?, &tables())?,
        "die" => {
            _ = db.run_with(RunOptions { timeout_ms: Some(2_000), ..RunOptions::default() }, |tx| write(tx, 99))?
        }
        round => {
            let round = round.parse()?;
            db.run(|tx| write(tx, round))?;
        }
    }
    Ok(())
}

/// One store is unnamed, and several are shards.
fn over(stores: &[String], coordinator: impl Coordinator) -> Result<Db, Box<dyn Error>> {
    let mut shards = Vec::new();
    for store in stores {
        let (name, address) = store.split_once('=').ok_or("a store is NAME=URL")?;
        shards.push((StoreName::new(name)?, AnyStore::connect(address, Durability::Process)?));
    }
    Ok(if shards.len() == 1 { Db::new(shards.remove(0).1, coordinator) } else { Db::sharded(shards, coordinator) })
}

fn tables() -> Vec<Table> {
    vec![
        Table::new("plain"),
        Table::new("expiring").with_time_to_live(Duration::from_secs(86_400)),
        Table::new("counters").with_adds(),
    ]
}

/// Of every three keys, a round deletes one, writes one and leaves one. It adds to every counter.
fn write(tx: &mut Tx<'_>, round: u8) -> Result<(), seriatim_kv::Error> {
    let tables = tables();
    for key in 0..30 {
        for table in &tables[..2] {
            match (key + round) % 3 {
                0 => tx.delete(table, &[key])?,
                1 => tx.put(table, &[key], &(i64::from(round) * 100 + i64::from(key)).to_be_bytes())?,
                _ => {}
            }
        }
        tx.add(&tables[2], &[key], i64::from(round) * i64::from(key))?;
    }
    Ok(())
}

fn print(tx: &mut Tx<'_>) -> Result<(), seriatim_kv::Error> {
    for table in tables() {
        for entry in tx.scan(&table, ..)? {
            let entry = entry?;
            assert_eq!(tx.get(&table, &entry.key)?.as_ref(), Some(&entry.value));
            let number = i64::from_be_bytes(entry.value[..].try_into().expect("a number"));
            println!("{} {} {number}", table.name(), entry.key[0]);
        }
    }
    Ok(())
}

/// Ends the process in place of a commit, when the stores have the transaction's versions.
struct Dying<C>(C);

impl<C: Coordinator> Coordinator for Dying<C> {
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        self.0.begin(options)
    }

    fn commit(&self, tx: WritePointer, _: ChangeSet) -> Result<CommitNumber, CommitFailure> {
        assert!(self.0.invalidate(tx).is_ok());
        std::process::exit(0)
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.0.abort(tx)
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, TransportError> {
        self.0.invalidate(tx)
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.0.settle(tx)
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        self.0.snapshot()
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        self.0.register_store(name)
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        self.0.clean_bound()
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        self.0.store_cleaned(name, bound)
    }
}
