//! The database of a table server: one that exists is served as it is, and empty stores get a new one.

use std::error::Error;

use seriatim_client::Client;
use seriatim_kv::rebuild;
use seriatim_kv::{AnyStore, Db, MemoryStore};
use seriatim_net::Embedded;
use seriatim_server::serve::sequencer::Adjustable;
use seriatim_server::serve::warnings::check_directory;

use super::flags::{Mode, TableServerArgs};
use crate::rebuild::warn_of_namesakes;
use crate::stores::{Stores, open_or_create};

/// A database that is ready to be served.
pub struct Database {
    pub db: Db,
    pub is_new: bool,
}

impl Database {
    /// Opens the database in the data directory or in memory, and creates it if it is new.
    pub fn embedded(args: &TableServerArgs) -> Result<Database, Box<dyn Error>> {
        let db = match args.directory() {
            Some(directory) => {
                // Opening would leave files in the directory, which a restore then refuses.
                if !directory.join("store").exists() && !directory.join("log/identity").exists() {
                    args.backup.check_new_database()?;
                }
                let (cache_bytes, outlasts_losses) = (Some(args.store_cache_bytes()), true);
                let db = open_or_create(directory, &args.embedded_options(), cache_bytes, outlasts_losses)?;
                check_directory(directory);
                db
            }
            None => Db::new(MemoryStore::new(), Embedded::in_memory(&args.embedded_options())?),
        };
        let embedded = db.embedded_sequencer().expect("the database was opened with an embedded sequencer");
        // Before the database is created: a new feed must not begin a history that the flags turn off.
        args.built_in.adjust(args.sizes(), Adjustable::Embedded(&embedded))?;
        Database::prepare(db, args)
    }

    /// Creates the database unless it exists. Several servers may do that at once.
    fn prepare(db: Db, args: &TableServerArgs) -> Result<Database, Box<dyn Error>> {
        let is_new = !db.exists()?;
        if is_new {
            args.backup.check_new_database()?;
            db.init_logged()?;
        }
        db.warn_of_risks();
        if is_new {
            warn_of_namesakes(&db);
        }
        Ok(Database { db, is_new })
    }

    /// Connects to the stores. A database opens while some of its stores are down or wiped.
    pub fn connect(stores: &Stores, client: Client, args: &TableServerArgs) -> Result<Database, Box<dyn Error>> {
        let mut failures = Vec::new();
        let each = stores.connect_each(AnyStore::connect);
        let connected = Vec::from_iter(each.filter_map(|store| store.map_err(|why| failures.push(why)).ok()));
        if connected.is_empty() {
            return Err(failures.join("; ").into());
        }
        let db = stores.open_with(connected, client);
        rebuild::outlast_losses(&db);
        if args.mode() == Mode::BuiltInSequencer {
            rebuild::claim_sequencer(&db);
        }
        if failures.is_empty() {
            return Database::prepare(db, args);
        }
        // Nothing may be created in a part of the stores.
        if db.identities()?.iter().all(|(_, record)| record.is_none()) || !db.exists()? {
            return Err(format!("{}; a new database needs all of its stores", failures.join("; ")).into());
        }
        for why in failures {
            tracing::warn!("{why}; reads of its rows fail meanwhile: start it, or correct the stores file");
        }
        db.warn_of_risks();
        Ok(Database { db, is_new: false })
    }
}
