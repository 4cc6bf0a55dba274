//! The database of a table server: one that exists is served as it is, and empty stores become a logged one.

use std::error::Error;

use seriatim_console::target::TargetArgs;
use seriatim_kv::{AnyStore, Db, Mismatch};

use crate::tables::stores::Stores;

/// A database that is ready to be served.
pub struct Database {
    pub db: Db,
    pub is_logged: bool,
    pub is_new: bool,
}

impl Database {
    /// Creates the database unless it exists. Several servers may do that at once.
    pub fn prepare(db: Db) -> Result<Database, Box<dyn Error>> {
        let found = db.is_logged().and_then(|is_logged| Ok(is_logged || db.examine()?.is_some()));
        let is_new = match found {
            Ok(true) => false,
            Err(error @ seriatim_kv::Error::Transport(_)) => return Err(error.into()),
            // A creation that is unfinished, or under way in another server, fails these checks in several ways. Only `init_logged` can
            // tell it from real trouble, which it refuses.
            _ => match db.init_logged() {
                Err(error) if matches!(error.mismatch(), Some(Mismatch::Direct { .. })) => found.map(|_| false)?,
                created => created.map(|_| true)?,
            },
        };
        let is_logged = db.is_logged()?;
        if is_logged {
            db.warn_of_risks();
        }
        Ok(Database { db, is_logged, is_new })
    }

    /// Connects to sequencer and stores. A logged database opens while some of its stores are down.
    pub fn connect(stores: &Stores, sequencer: &TargetArgs) -> Result<Database, Box<dyn Error>> {
        let (client, mut failures) = (sequencer.connect_patiently()?, Vec::new());
        let each = stores.connect_each(AnyStore::connect_lazily);
        let connected = Vec::from_iter(each.filter_map(|store| store.map_err(|why| failures.push(why)).ok()));
        if connected.is_empty() {
            return Err(failures.join("; ").into());
        }
        let db = stores.open_with(connected, client);
        if failures.is_empty() {
            return Database::prepare(db);
        }
        // Nothing may be created or adopted in a part of the stores.
        let mut records = db.identities()?.into_iter().filter_map(|(_, record)| record);
        if !(records.any(|record| record.identity.feed.is_some()) && db.is_logged()?) {
            return Err(format!("{}; a new or direct database needs all of its stores", failures.join("; ")).into());
        }
        for why in failures {
            tracing::warn!("{why}; reads of its rows fail meanwhile: start it, or correct the stores file");
        }
        db.warn_of_risks();
        Ok(Database { db, is_logged: true, is_new: false })
    }
}
