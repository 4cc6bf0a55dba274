//! Client calls for garbage collection: registering stores, reading the clean bound and reporting progress.

use std::time::Instant;

use seriatim_types::{RegisteredStore, StoreName, TABLES_PREFIX, UNREGISTERED_PARTICIPANTS, WritePointer};
use seriatim_wire::{CleanBound, PruneReport, StoreReply, StoreRequest};

use crate::blocking::client::Client;
use crate::connection::call::{Call, Done};
use crate::error::Error;
use crate::util::registrations::Moment;

impl Client {
    /// Registers a store. The server then keeps each invalid transaction until this store reports it as cleaned.
    /// Returns false if the store was already registered. Durable when it returns.
    ///
    /// From then on, the client promises in each begin that all its stores are registered. So register every store that this
    /// client's transactions write to.
    ///
    /// The request is resent after a lost connection, so false can also mean that the first attempt succeeded.
    ///
    /// # Errors
    /// [`Error::Store`] if the limit of registered stores is reached.
    pub fn register_store(&self, name: &StoreName) -> Result<bool, Error> {
        let is_new = self.ask_to_register(name)?;
        self.connection().change_registrations(|stores| stores.add_by_program(name.clone()));
        Ok(is_new)
    }

    pub(crate) fn ask_to_register(&self, name: &StoreName) -> Result<bool, Error> {
        let asked = self.moment();
        let may_stand_for_others = name.bookmark_text().is_none()
            && !name.as_str().starts_with(TABLES_PREFIX)
            && name.as_str() != UNREGISTERED_PARTICIPANTS;
        if self.connection().is_registered && may_stand_for_others {
            self.ask_to_register(&name.alias_bookmark())?;
        }
        let is_new = match self.ask_store(StoreRequest::Register { name: name.as_str() })? {
            StoreReply::Registered(registered) => registered?,
            other => unreachable!("a session answers a request with its own kind of reply, not {other:?}"),
        };
        if name.bookmark_text().is_none() {
            self.connection().change_registrations(|stores| stores.add(name.clone(), asked));
        }
        Ok(is_new)
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { boot: self.hello().boot, time: Instant::now() }
    }

    /// Unregisters a store whose data is gone or no longer read by transactions. Returns false if it was not
    /// registered. Durable when it returns.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn remove_store(&self, name: &StoreName) -> Result<bool, Error> {
        self.connection().change_registrations(|stores| stores.remove(name));
        match self.ask_store(StoreRequest::Remove { name: name.as_str() })? {
            StoreReply::Removed(was_there) => Ok(was_there),
            other => unreachable!("a session answers a request with its own kind of reply, not {other:?}"),
        }
    }

    /// The current clean bound. Take a snapshot after this call: a store may remove the versions up to the bound that
    /// the snapshot lists as invalid.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn clean_bound(&self) -> Result<CleanBound, Error> {
        match self.ask_store(StoreRequest::CleanBound)? {
            StoreReply::CleanBound(bounds) => Ok(bounds),
            other => unreachable!("a session answers a request with its own kind of reply, not {other:?}"),
        }
    }

    /// Reports that a registered store has durably removed all invalid versions at or below `bound`. The server forgets
    /// invalid transactions that every registered store has cleaned. A lower bound than before has no effect. Durable
    /// when it returns.
    ///
    /// # Errors
    /// [`Error::Store`] if the store is not registered, or the server has issued no such bound since it started.
    pub fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), Error> {
        match self.ask_store(StoreRequest::Cleaned { name: name.as_str(), bound })? {
            StoreReply::Cleaned(cleaned) => Ok(cleaned?),
            other => unreachable!("a session answers a request with its own kind of reply, not {other:?}"),
        }
    }

    /// Reports what keeps the invalid set from shrinking.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn pruning(&self) -> Result<PruneReport, Error> {
        match self.ask_store(StoreRequest::Pruning)? {
            StoreReply::Pruning(report) => Ok(*report),
            other => unreachable!("a session answers a request with its own kind of reply, not {other:?}"),
        }
    }

    /// The [bookmarks](StoreName::bookmark) and the registered stores, in the order of their names. The role client may
    /// ask.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn registry(&self) -> Result<Vec<(StoreName, RegisteredStore)>, Error> {
        match self.ask(Call::Registry)? {
            Done::Store(StoreReply::Pruning(report)) => Ok(report.stores),
            other => Err(other.unexpected()),
        }
    }

    fn ask_store(&self, request: StoreRequest<'_>) -> Result<StoreReply, Error> {
        match self.ask(Call::Store(request))? {
            Done::Store(reply) => Ok(reply),
            other => Err(other.unexpected()),
        }
    }
}
