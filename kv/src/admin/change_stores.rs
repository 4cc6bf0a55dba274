//! The methods of a [`Db`] that add stores to a database or remove them, and that let a running program reach a
//! store which was added. The partitions are moved by `replication/moves/`.

use std::ops::ControlFlow;

use seriatim_core::StoreName;

use crate::db::Db;
use crate::driver::io::Blocking;
use crate::error::Error;
use crate::replication::moves::change::{Moved, PartitionMove, StoreChange};
use crate::replication::{CheckedChange, Settings};
use crate::rows::ready;
use crate::store::{AnyStore, StoreError};

impl Db {
    /// Lets a database reach stores that are [added](Db::add_store) while the program runs. `connect` is called
    /// with the name of a store that has partitions but was not passed when this `Db` was opened, and returns `None` if
    /// it has no address for that name. It is called again at each use of that store until it succeeds. All clones
    /// share the first connector that any of them is given.
    #[must_use]
    pub fn with_connector(
        self,
        connect: impl Fn(&StoreName) -> Result<Option<AnyStore>, StoreError> + Send + Sync + 'static,
    ) -> Db {
        self.stores().connector.get_or_init(|| Box::new(connect));
        self
    }

    /// Adds an empty store to a database, and moves a fair share of the partitions to that store. See
    /// [`Db::change_stores`].
    ///
    /// # Errors
    /// As for [`Db::change_stores`].
    #[inline]
    pub fn add_store(&self, name: &StoreName) -> Result<Moved, Error> {
        self.change_stores(&StoreChange::Add(name.clone()), &mut |_| ControlFlow::Continue(()))
    }

    /// Moves all partitions of a store to the other stores, and then removes the store from the database. See
    /// [`Db::change_stores`].
    ///
    /// # Errors
    /// As for [`Db::change_stores`].
    #[inline]
    pub fn remove_store(&self, name: &StoreName) -> Result<Moved, Error> {
        self.change_stores(&StoreChange::Remove(name.clone()), &mut |_| ControlFlow::Continue(()))
    }

    /// Adds or removes a store while transactions go on. The client needs the admin role at the sequencer. `progress`
    /// is called after each page of rows, and can stop the change.
    ///
    /// Each partition is copied, compared with the original and made durable on all replicas. Only then is the copy put
    /// into service and the original dropped. If the call fails, is stopped or dies, the database stays whole, and the
    /// next call goes on with the partition that this call had reached. Several calls may run at once.
    ///
    /// **Every program must be able to reach a store before it is added**, this one included: pass the store to
    /// [`Db::sharded`], or give the `Db` a [connector](Db::with_connector). A program that cannot reach the added store
    /// fails with [`Mismatch::Unlisted`](crate::Mismatch::Unlisted).
    ///
    /// # Errors
    /// [`Error::Move`], [`Error::NoDatabase`] and [`Error::Mismatch`]. Or if the sequencer, a store or a replica fails:
    /// call it again.
    // Inline, like its callers, so that only a program that moves partitions compiles the mover.
    #[inline]
    pub fn change_stores(
        &self,
        change: &StoreChange,
        progress: &mut dyn FnMut(&Moved) -> ControlFlow<()>,
    ) -> Result<Moved, Error> {
        let (checked, io) = self.check_change(change)?;
        let (changed_store, other_stores) = checked.stores(&io);
        let is_added = matches!(change, StoreChange::Add(_));
        // A wiped store is recognised by its address in the sequencer's registry. The database's entry in that registry
        // has only the address of its first store, which may be removed now. So every remaining store gets a registry
        // entry (a *bookmark*) with its address. Otherwise, if all stores were wiped later, they would pass for a new
        // database.
        let bookmark_of = |store| {
            let location = io.store(store).ok()?.driver().location();
            checked.manifest().identity.location_bookmark(&location)
        };
        let remaining_stores = other_stores.into_iter().chain(is_added.then_some(changed_store));
        for bookmark in remaining_stores.filter_map(bookmark_of) {
            io.sequencer.register_store(&bookmark)?;
        }
        let moved = ready(checked.run(&io, progress)).map_err(|error| io.explain(error))?;
        let changed_bookmark = bookmark_of(changed_store);
        if moved.is_done
            && !is_added
            && let Some(bookmark) = changed_bookmark
        {
            io.sequencer.try_remove(&bookmark);
        }
        Ok(moved)
    }

    /// Lists the moves of partitions that [`Db::change_stores`] would make, and changes nothing.
    ///
    /// # Errors
    /// As for [`Db::change_stores`].
    pub fn plan_stores(&self, change: &StoreChange) -> Result<Vec<PartitionMove>, Error> {
        let (checked, _) = self.check_change(change)?;
        Ok(checked.plan)
    }

    /// Plans the moves for a change of stores. Fails if the stores are empty, if a
    /// store to add has other data or would get no partition, or if a store to remove is the last one or no part of the
    /// database. The database is opened afresh, without this `Db`'s state, because a change must also work on a
    /// database that this `Db` refuses to use.
    fn check_change(&self, change: &StoreChange) -> Result<(CheckedChange, Blocking), Error> {
        let io = Blocking::of(self.stores(), &self.backend().coordinator);
        let Some(checked) =
            ready(CheckedChange::new(&io, &io.names(), io.sequencer_id(), Settings::default(), change))?
        else {
            return Err(Error::NoDatabase { action: "change the stores" });
        };
        if let StoreChange::Add(name) = change {
            // This fails if the store is down, or has data in an older format.
            io.named(name)?.manifest()?;
        }
        Ok((checked, io))
    }
}
