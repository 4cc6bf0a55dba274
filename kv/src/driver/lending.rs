//! Finds this process's stores by the names that the database has for them, so that a table server can call them on
//! behalf of an operator's command.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use seriatim_core::StoreName;

use super::{Driver, Process};
use crate::driver::named_store::NamedStore;
use crate::error::Error;
use crate::rows::ready;
use crate::store::StoreError;

impl Driver {
    /// The names of the database's stores, and of the other stores that the program passed to its `Db`.
    pub fn store_names(&self) -> Result<Vec<StoreName>, Error> {
        let Process { core, io, .. } = self.process();
        let (_, map) = ready(core.learn_map(io))?;
        let listed = (0..io.stores().len()).map(|number| core.name_of(number));
        let names: BTreeSet<StoreName> = listed.chain(map.stores.iter().cloned()).collect();
        Ok(names.into_iter().collect())
    }

    /// The name that the database has for the first store that the program passed to its `Db`. That is the embedded
    /// store, if the database has one.
    #[cfg(feature = "_servers")]
    pub fn first_store_name(&self) -> StoreName {
        self.process().core.name_of(0)
    }

    /// Whether the database has a further store beside that first one, as far as this process knows. Never waits.
    pub fn has_further_stores(&self) -> bool {
        self.process().core.members() != [0]
    }

    /// The store that the database knows under this name, or would know if the store was added.
    pub fn store_named(&self, name: &StoreName) -> Result<Cow<'_, Arc<NamedStore>>, StoreError> {
        let Process { core, io, .. } = self.process();
        io.store(core.number_of(io, name))
    }
}
