//! The file in which an embedded database keeps the addresses of the external stores that it moves to.
//!
//! The file is `stores.toml` in the database's directory, and is an ordinary stores file. Whoever opens the directory
//! reads it, so the table server's command line stays the same after the move.
//!
//! **Durability.** The file is replaced atomically, and is on disk before the command learns that it may go on. Only
//! then does the sequencer's map name a new store, so after any crash the directory has an address for each store of
//! the map. A crash before that leaves a file with stores that the database does not use, which is harmless.
//!
//! **Concurrency.** Two commands may offer different stores at once, and either may already be filling its stores. So
//! an offer never removes a name from the file. It changes a name's address only if the new address leads to the store
//! that has joined under that name.
//!
//! **Copies.** A copy of the directory has the same addresses. Whoever opens the copy, even only to read, puts the
//! stores on the copy's new timeline, after which they refuse the original. So a copy opens only once an operator has
//! declared that it replaces the original.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Mutex;

use seriatim_core::StoreName;
use seriatim_core::text::quote;

use super::stores_file;
use crate::db::Db;
use crate::driver::named_store::NamedStore;
use crate::error::Error;
use crate::error::Mismatch;
use crate::lock;
use crate::replication::Manifest;
use crate::store::calls::{Accepted, NamedAddress, Offer};
use crate::store::{AnyStore, BoxError, Durability};

/// The file's name in the directory of an embedded database.
pub const FILE: &str = "stores.toml";
const HEADING: &str = "# The external stores of the database in this directory. Keep this file: it may have the only \
                       record of their addresses.";
/// A stores file has no place for settings. A comment keeps the setting in the same atomic write as the addresses.
const VOLATILE_LINE: &str = "# Keep this line if the stores may lose writes in a power failure: accept-volatile";

/// The content of the file.
#[derive(Clone, Default, PartialEq)]
struct Kept {
    addresses: BTreeMap<StoreName, String>,
    is_volatile: bool,
}

impl Kept {
    /// A missing file has no stores.
    fn read(file: &Path) -> Result<Kept, BoxError> {
        if !file.exists() {
            return Ok(Kept::default());
        }
        let text = stores_file::read_text(file)?;
        let addresses = stores_file::parse(file, &text)?.into_iter().collect();
        Ok(Kept { addresses, is_volatile: text.lines().any(|line| line == VOLATILE_LINE) })
    }

    /// Replaces the file durably. Only its owner may read it, because addresses contain passwords.
    fn write(&self, directory: &Path) -> io::Result<()> {
        let entries =
            self.addresses.iter().map(|(name, address)| (name.to_string(), toml::Value::from(address.clone())));
        let table: toml::Table = entries.collect();
        let setting = if self.is_volatile { format!("{VOLATILE_LINE}\n") } else { String::new() };
        let partial = directory.join(format!("{FILE}.partial"));
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        file.write_all(format!("{HEADING}\n{setting}{table}").as_bytes())?;
        file.sync_all()?;
        fs::rename(&partial, directory.join(FILE))?;
        File::open(directory)?.sync_all()
    }
}

fn durability(is_volatile: bool) -> Durability {
    if is_volatile { Durability::Process } else { Durability::Sync }
}

impl Db {
    /// Lets the embedded database in `directory` reach the external stores that it has moved to, if there are any. This
    /// is not a stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn with_moved_stores(self, directory: &Path) -> Db {
        // The path is made absolute, because the program may change its working directory before the file is read.
        let file = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned()).join(FILE);
        // Without the file, the program may want to set a connector of its own.
        if !file.exists() {
            return self;
        }
        self.with_connector(move |name| {
            // If the file cannot be read, the next call says so.
            let is_volatile = Kept::read(&file).is_ok_and(|kept| kept.is_volatile);
            stores_file::connect(&file, name, durability(is_volatile))
        })
    }
}

/// Fails if the embedded database in `directory` has external stores, and [`refuse_copied_log`] refuses its log.
#[cfg(all(feature = "fjall", feature = "embedded"))]
pub fn refuse_copy(directory: &Path) -> Result<(), BoxError> {
    if directory.join(FILE).exists() { refuse_copied_log(&directory.join("log")) } else { Ok(()) }
}

/// Fails if opening `log` would take the external stores away from the directory of which it is a copy. Call this
/// before the log is opened, which erases the sign of a copy.
#[cfg(all(feature = "fjall", feature = "embedded"))]
pub fn refuse_copied_log(log: &Path) -> Result<(), BoxError> {
    if !seriatim_engine::is_undeclared_copy(log)? {
        return Ok(());
    }
    Err(format!(
        "the directory is a copy, and opening it would take the external stores away from the original: use the \
         original. If the original will never run again, run `truncate -s 0 {}`, and repeat",
        log.join("origin").display()
    )
    .into())
}

/// Checks that the embedded database `db` can move to the offered stores, and then adds their addresses to its file,
/// unless the offer is a dry run.
pub(crate) fn keep(db: &Db, offer: &Offer) -> Result<Accepted, BoxError> {
    static CHANGING: Mutex<()> = Mutex::new(());
    let Some(directory) = &db.stores().directory else {
        return Err("the table server keeps no database in a directory: change external stores with `seriatim tables \
                    add-store` and `seriatim tables remove-store`, or copy tables in memory with `seriatim tables \
                    export`"
            .into());
    };
    let embedded = db.backend().existing("move to other stores")?.first_store_name();
    let _changing = lock(&CHANGING);
    let before = Kept::read(&directory.join(FILE))?;
    let mut after = Kept { is_volatile: before.is_volatile || offer.is_volatile, ..before.clone() };
    let mut empty_stores = BTreeMap::new();
    let mut row_bytes_max = usize::MAX;
    for NamedAddress { name, address } in &offer.stores {
        let quoted = quote(name.as_str());
        if *name == embedded {
            return Err(format!("the embedded store has the name {quoted}: give the new store another name").into());
        }
        let store = AnyStore::connect(address, durability(after.is_volatile));
        let store = store.map_err(|error| error.in_store(name))?;
        let store = NamedStore::new(name.clone(), store);
        if !has_joined(db, &store)? {
            if before.addresses.get(name).is_some_and(|known| known != address) {
                let why = "correct the address, or give the new store another name";
                return Err(format!("the table server knows store {quoted} at another address: {why}").into());
            }
            let store_id = store.call(|store| store.check_creation())?;
            if let Some(other) = empty_stores.insert(store_id, name.clone()) {
                return Err(Error::from(Mismatch::ListedTwice { store: name.clone(), other }).into());
            }
        }
        row_bytes_max = row_bytes_max.min(store.driver().row_bytes_max());
        after.addresses.insert(name.clone(), address.clone());
    }
    if !offer.is_dry_run && !after.addresses.is_empty() {
        // An unchanged file is written too: a crash may have come between its last rename and the directory's sync.
        after.write(directory).map_err(|error| {
            let file = directory.join(FILE);
            format!("the table server cannot write {}: {error}: check its disk, and repeat", file.display())
        })?;
        // All clones of a database share their connector.
        drop(db.clone().with_moved_stores(directory));
    }
    Ok(Accepted { embedded, row_bytes_max })
}

/// Whether a store has joined the database under its name. Fails unless it has, or is empty.
fn has_joined(db: &Db, store: &NamedStore) -> Result<bool, BoxError> {
    let Some(bytes) = store.manifest().map_err(Error::from)? else { return Ok(false) };
    let (manifest, own_name) = Manifest::decode(&store.name, &bytes)?;
    let quoted = quote(store.name.as_str());
    if manifest.feed() != db.feed("move to other stores")? {
        Err(format!("store {quoted} holds another database: correct its address, or give an empty store").into())
    } else if own_name != store.name {
        let own_name = quote(own_name.as_str());
        Err(format!("store {quoted} has joined the database as {own_name}: give it that name").into())
    } else {
        Ok(true)
    }
}
