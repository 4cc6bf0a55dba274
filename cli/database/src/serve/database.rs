//! The database of a table server: one that exists is served as it is, and empty stores become a logged one.

use std::error::Error;
use std::path::Path;

use seriatim_client::Client;
use seriatim_kv::logged::rebuild;
use seriatim_kv::{AnyStore, Db, MemoryStore, Mismatch, upgrade};
use seriatim_net::Embedded;
use seriatim_server::serve::sequencer::Adjustable;
use seriatim_server::serve::warnings::check_directory;

use super::flags::{Mode, TableServerArgs};
use crate::rebuild::warn_of_namesakes;
use crate::stores::{Stores, open_or_create};

/// A database that is ready to be served.
pub struct Database {
    pub db: Db,
    pub is_logged: bool,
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
                refuse_half_upgraded(&db, directory)?;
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
        let found = db.is_logged().and_then(|is_logged| Ok(is_logged || db.examine()?.is_some()));
        if matches!(found, Ok(false)) {
            args.backup.check_new_database()?;
        }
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
        if is_new {
            warn_of_namesakes(&db);
        }
        Ok(Database { db, is_logged, is_new })
    }

    /// Connects to the stores. A logged database opens while some of its stores are down or wiped.
    pub fn connect(stores: &Stores, client: Client, args: &TableServerArgs) -> Result<Database, Box<dyn Error>> {
        let mut failures = Vec::new();
        let each = stores.connect_each(AnyStore::connect_lazily);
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

/// Fails if the upgrade of an embedded database was interrupted. A server could read no row, and its lock on the
/// directory would keep out the command that finishes the upgrade.
fn refuse_half_upgraded(db: &Db, directory: &Path) -> Result<(), Box<dyn Error>> {
    if upgrade::fenced(db).is_empty() {
        return Ok(());
    }
    let data = directory.display();
    Err(format!(
        "the upgrade of the database in {data} was interrupted, and no data is lost: finish the upgrade with \
         `seriatim tables upgrade --data {data} --yes`, and start the server again"
    )
    .into())
}
