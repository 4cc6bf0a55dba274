//! The calls of a [`Db`] that change its stores, and that let it follow such a change.

use std::ops::ControlFlow;

use seriatim_core::StoreName;

use crate::db::Db;
use crate::error::Error;
use crate::logged::blocking::io::Blocking;
use crate::logged::moves::change::{MoveError, Moved, PartitionMove, StoreChange};
use crate::logged::{CheckedChange, Settings};
use crate::read::ready;
use crate::store::{AnyStore, StoreError};

impl Db {
    /// Lets a logged database reach stores that are [added](Db::add_store) while the program runs. `connect` is called with the name
    /// of a store that has partitions and is not listed, and returns `None` if it does not know the name. It is called again at each
    /// use of that store until it succeeds. All clones share the first connector that any of them is given.
    #[must_use]
    pub fn with_connector(
        self,
        connect: impl Fn(&StoreName) -> Result<Option<AnyStore>, StoreError> + Send + Sync + 'static,
    ) -> Db {
        self.shards().connector.get_or_init(|| Box::new(connect));
        self
    }

    /// Makes an empty store a part of a logged database, and moves its share of the partitions there. See [`Db::change_stores`].
    ///
    /// # Errors
    /// As for [`Db::change_stores`].
    pub fn add_store(&self, name: &StoreName) -> Result<Moved, Error> {
        self.change_stores(&StoreChange::Add(name.clone()), &mut |_| ControlFlow::Continue(()))
    }

    /// Moves all partitions of a store to the others, and takes it out of a logged database. See [`Db::change_stores`].
    ///
    /// # Errors
    /// As for [`Db::change_stores`].
    pub fn remove_store(&self, name: &StoreName) -> Result<Moved, Error> {
        self.change_stores(&StoreChange::Remove(name.clone()), &mut |_| ControlFlow::Continue(()))
    }

    /// Adds or removes a store while transactions go on. It needs the admin role. `progress` is called after each page of rows, and
    /// can stop the change.
    ///
    /// Each partition is copied, compared with the original and confirmed on all replicas, before it is put into service and the
    /// original is dropped. A call that fails, is stopped or dies leaves the database whole, and the next one goes on with the
    /// partition that it had reached. Several may run at once.
    ///
    /// **Every program must be able to reach a store before it is added**, this one included: list it in [`Db::sharded`], or give the
    /// `Db` a [connector](Db::with_connector). Any other program then fails with [`Mismatch::Unlisted`](crate::Mismatch::Unlisted).
    ///
    /// # Errors
    /// [`Error::Move`], [`Error::NotLogged`] and [`Error::Mismatch`]. Or if the sequencer, a store or a replica fails: call it again.
    pub fn change_stores(
        &self,
        change: &StoreChange,
        progress: &mut dyn FnMut(&Moved) -> ControlFlow<()>,
    ) -> Result<Moved, Error> {
        let (checked, io) = self.check_change(change)?;
        let ((own, others), is_added) = (checked.stores(&io), matches!(change, StoreChange::Add(_)));
        // The registration names only the first founder's location, which may leave. If all stores were wiped then, they would pass
        // for a new database.
        let bookmark =
            |store| checked.manifest().identity.location_bookmark(&io.store(store).ok()?.unguarded().location());
        for bookmark in others.into_iter().chain(is_added.then_some(own)).filter_map(bookmark) {
            io.sequencer.register_store(&bookmark)?;
        }
        let moved = ready(checked.run(&io, progress)).map_err(|error| io.explain(error))?;
        if let Some((registry, bookmark)) = io.sequencer.registry_access().zip(bookmark(own))
            && moved.is_done
            && !is_added
        {
            registry.0.try_remove(&bookmark);
        }
        Ok(moved)
    }

    /// The moves that [`Db::change_stores`] would make. It changes nothing.
    ///
    /// # Errors
    /// As for [`Db::change_stores`].
    pub fn plan_stores(&self, change: &StoreChange) -> Result<Vec<PartitionMove>, Error> {
        Ok(self.check_change(change)?.0.plan)
    }

    /// It opens the database anew, because it also has to work on one that this `Db` refuses.
    fn check_change(&self, change: &StoreChange) -> Result<(CheckedChange, Blocking), Error> {
        let io = Blocking::of(self.shards(), &self.backend().coordinator);
        let Some(checked) =
            ready(CheckedChange::new(&io, &io.names(), io.sequencer_id(), Settings::default(), change))?
        else {
            return Err(Error::NotLogged { action: "change the stores" });
        };
        if let StoreChange::Add(name) = change {
            let store = io.named(name)?;
            if store.unguarded().partitions().is_none() {
                return Err(Error::CannotBeLogged { store: name.clone() });
            }
            match store.has_direct_rows() {
                Ok(true) => return Err(MoveError::NotEmpty(name.clone()).into()),
                Err(error) if !error.is_logged() => return Err(store.named(error).into()),
                _ => {}
            }
        }
        Ok((checked, io))
    }
}
