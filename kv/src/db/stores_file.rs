//! Reads the stores file, a TOML file with the name and the address of each store. Error messages never quote the
//! file's text, because an address may contain a password.

use std::path::{Path, PathBuf};

use seriatim_core::StoreName;
use seriatim_core::text::escape;

use crate::db::Db;
use crate::error::Error;
use crate::sequencer::Coordinator;
use crate::store::partitions::Store;
use crate::store::{AnyStore, Durability, StoreError};

/// Parses the text of a stores file into the name and the address of each store. `file` is used only in error messages.
///
/// The settings file of a table server is a stores file too, if it lists the stores under the header `[stores]`.
pub fn parse(file: &Path, text: &str) -> Result<Vec<(StoreName, String)>, String> {
    let mut table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let line = error.span().and_then(|span| text.get(..span.start)).map_or(1, |before| before.split('\n').count());
        format!("the stores in {}, line {line}: {}", file.display(), error.message())
    })?;
    if let Some(toml::Value::Table(listed)) = table.get("stores") {
        table = listed.clone();
    }
    if table.is_empty() {
        return Err(format!("{} names no store", file.display()));
    }
    let store = |(name, address): (String, toml::Value)| match (StoreName::new(&name), address) {
        (Ok(name), toml::Value::String(address)) => Ok((name, address)),
        (Err(error), _) => Err(format!("{}: {error}", file.display())),
        (Ok(_), _) => {
            let like = format!("{} = \"redis://127.0.0.1:6379\"", escape(&name));
            Err(format!("{}: a store is a name and its address, as in {like}, under no [header]", file.display()))
        }
    };
    table.into_iter().map(store).collect()
}

pub(super) fn read_text(file: &Path) -> Result<String, String> {
    let text = seriatim_files::read(file).and_then(|bytes| seriatim_files::text::decode(&bytes));
    text.map_err(|error| format!("read the stores in {}: {error}", file.display()))
}

fn read(file: &Path) -> Result<Vec<(StoreName, String)>, StoreError> {
    read_text(file).and_then(|text| parse(file, &text)).map_err(|why| StoreError::refused("connect", why))
}

fn address_of(file: &Path, name: &StoreName) -> Result<Option<String>, StoreError> {
    Ok(read(file)?.into_iter().find(|(listed, _)| listed == name).map(|(_, address)| address))
}

/// Makes a store look up its address in the stores file for each new connection, so that it uses the current user and
/// password.
fn follow_login(store: &dyn Store, file: &Path, name: &StoreName) {
    let file = file.to_owned();
    let name = name.clone();
    store.follow_login(Box::new(move || address_of(&file, &name).ok()?));
}

/// Connects to the store that the file now lists under this name. Returns `None` if the file has no such store.
pub(super) fn connect(file: &Path, name: &StoreName, durability: Durability) -> Result<Option<AnyStore>, StoreError> {
    let Some(address) = address_of(file, name)? else { return Ok(None) };
    // The operator may not know the file, because `tables move-to-stores` writes one.
    let store = AnyStore::connect(&address, durability).map_err(|error| match error {
        StoreError::Refused { action, source, .. } => {
            let why = seriatim_core::text::with_causes(source.as_ref());
            StoreError::refused(action, format!("{why}. To change the address, edit {}", file.display()))
        }
        error => error,
    })?;
    follow_login(&*store.0, file, name);
    Ok(Some(store))
}

impl Db {
    /// Opens a database over the stores that a stores file lists. That is the file which `seriatim tables --stores`
    /// takes. The database reads the file again for stores and passwords that change later, as with
    /// [`Db::with_stores_file`].
    ///
    /// # Errors
    /// If the file cannot be read, or a store in it cannot be connected.
    pub fn from_stores_file(
        file: impl AsRef<Path>,
        durability: Durability,
        coordinator: impl Coordinator,
    ) -> Result<Db, Error> {
        let connect = |(name, address): (StoreName, String)| match AnyStore::connect(&address, durability) {
            Ok(store) => Ok((name, store)),
            Err(error) => Err(error.in_store(&name)),
        };
        let stores = read(file.as_ref())?.into_iter().map(connect).collect::<Result<Vec<_>, _>>()?;
        Ok(Db::sharded(stores, coordinator).with_stores_file(file, durability))
    }

    /// Gives the database a [connector](Db::with_connector) that reads this stores file again whenever it needs the
    /// address of a store. Each new connection to a store also takes its user and password from the file, so rotating
    /// them needs no restart.
    #[must_use]
    pub fn with_stores_file(self, file: impl AsRef<Path>, durability: Durability) -> Db {
        // The path is made absolute, because the program may change its working directory before the file is read
        // again.
        let file = std::path::absolute(&file).unwrap_or_else(|_| PathBuf::from(file.as_ref()));
        for store in self.stores().all() {
            follow_login(store.driver(), &file, &store.name);
        }
        self.with_connector(move |name| connect(&file, name, durability))
    }
}
