//! Opens the database of a running table server in an operator's command. Not a stable API.
//!
//! The result is an ordinary [`Db`], and so one more process of a logged database: it follows the feed, applies its own
//! commits, and relies on no other process. Its stores are those of `store/remote.rs`. The table server takes over
//! whatever a killed command leaves undone, as it does for any other process.

use seriatim_client::Client;
use seriatim_client::tables::Tables;
use seriatim_core::StoreName;

use crate::db::Db;
use crate::error::Error;
use crate::error::boxed::BoxError;
use crate::logged::blocking::io::Blocking;
use crate::logged::moves::change::{PartitionMove, StoreChange};
use crate::logged::moves::handover::Handover;
use crate::logged::{Logged, Settings};
use crate::read::ready;
use crate::store::calls::{NamedAddress, Offer, Operation};
use crate::store::remote::{RemoteStore, call_server};
use crate::store::{Durability, StoreError};

/// A running table server, to which an admin is connected.
pub struct RunningServer {
    /// The connection for the stores.
    pub tables: Tables,
    /// The connection for the sequencer.
    pub sequencer: Client,
}

impl RunningServer {
    /// Opens the server's database. Returns `None` if it is a direct database.
    ///
    /// # Errors
    /// If the server does not answer, or reaches none of its stores.
    pub fn open(&self) -> Result<Option<Db>, Error> {
        let refused = |source: BoxError| StoreError::Refused { action: "connect", source };
        let listed: Result<Option<Vec<StoreName>>, String> =
            call_server(&self.tables, Operation::ListStores, &[]).map_err(refused)?;
        let Some(names) = listed.map_err(|why| refused(why.into()))? else { return Ok(None) };
        // A store that the server cannot reach now is left to the connector, which asks again at each use.
        let mut stores = Vec::new();
        let mut failure = None;
        for name in names {
            match RemoteStore::find(&self.tables, &name) {
                Ok(store) => stores.extend(store.map(|store| (name, store))),
                Err(error) => failure = Some(error.in_store(&name)),
            }
        }
        if stores.is_empty() {
            return Err(failure.unwrap_or_else(|| refused("the table server has no store".into())).into());
        }
        let tables = self.tables.clone();
        let db = Db::sharded(stores, self.sequencer.clone());
        Ok(Some(db.with_connector(move |name| RemoteStore::find(&tables, name))))
    }

    /// Whether the server has an address for the store with this name.
    ///
    /// # Errors
    /// If the server does not answer, or cannot connect to that address.
    pub fn has_store(&self, name: &StoreName) -> Result<bool, Error> {
        Ok(RemoteStore::find(&self.tables, name).map_err(|error| error.in_store(name))?.is_some())
    }

    /// Has the server check that its embedded database can move to these stores, which are names with addresses. Unless
    /// this is a dry run, the server also keeps the addresses durably.
    ///
    /// # Errors
    /// If the server has no embedded database, or if a store is unreachable, unsuitable or in use.
    pub fn offer_stores<'a>(
        &self,
        stores: impl Iterator<Item = (&'a StoreName, &'a str)>,
        durability: Durability,
        is_dry_run: bool,
    ) -> Result<MoveToStores, BoxError> {
        let named =
            |(name, address): (&StoreName, &str)| NamedAddress { name: name.clone(), address: address.to_owned() };
        let is_volatile = durability == Durability::Process;
        let offer = Offer { stores: stores.map(named).collect(), is_volatile, is_dry_run };
        let embedded: Result<StoreName, String> = call_server(&self.tables, Operation::KeepAddresses, &[&offer])?;
        Ok(MoveToStores { embedded: embedded?, external: offer.stores.into_iter().map(|store| store.name).collect() })
    }
}

/// The move of an embedded database to external stores that its table server has accepted.
pub struct MoveToStores {
    embedded: StoreName,
    external: Vec<StoreName>,
}

impl MoveToStores {
    /// The name of the embedded store.
    pub fn embedded(&self) -> &StoreName {
        &self.embedded
    }

    /// The moves of partitions that are left. Changes nothing.
    ///
    /// # Errors
    /// As for [`Db::plan_stores`].
    pub fn plan(&self, db: &Db) -> Result<Vec<PartitionMove>, Error> {
        let io = Blocking::of(db.shards(), &db.backend().coordinator);
        ready(self.handover().plan(&open(&io)?, &io))
    }

    /// Makes the external stores members of the database, without partitions. It can be repeated. Returns the change
    /// with which [`Db::change_stores`] moves all partitions to them.
    ///
    /// # Errors
    /// As for [`Db::change_stores`].
    pub fn begin(&self, db: &Db) -> Result<StoreChange, Error> {
        let io = Blocking::of(db.shards(), &db.backend().coordinator);
        ready(self.handover().begin(&open(&io)?, &io)).map_err(|error| io.explain(error))?;
        Ok(StoreChange::Remove(self.embedded.clone()))
    }

    fn handover(&self) -> Handover<'_> {
        Handover { leaving: &self.embedded, joining: &self.external }
    }
}

fn open(io: &Blocking) -> Result<Logged, Error> {
    let opened = ready(Logged::open(io, &io.names(), io.sequencer_id(), Settings::default()))?;
    opened.ok_or(Error::NotLogged { action: "move to other stores" })
}
