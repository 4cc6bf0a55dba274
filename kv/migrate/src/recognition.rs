//! Finds out which old format some stores have.

use seriatim_client::Client;
use seriatim_core::StoreName;

use crate::database::{Found, OldDatabase};
use crate::error::{Error, mismatch};
use crate::sequencer::Sequencer;
use crate::store::{self, Content, OldStore};
use crate::{direct, first_layout};

impl OldDatabase {
    /// Reads the database in these stores, which are given by their names and addresses. `sequencer` is connected to
    /// its sequencer. `progress` gets the number of rows so far.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn in_stores<'a>(
        stores: impl Iterator<Item = (&'a StoreName, &'a str)>,
        sequencer: Client,
        progress: &mut dyn FnMut(u64),
    ) -> Result<OldDatabase, Error> {
        let stores = stores.map(|(name, address)| store::connect(name, address)).collect::<Result<Vec<_>, _>>()?;
        OldDatabase::survey(recognise(stores, &Sequencer::of_server(sequencer)?)?, progress)
    }
}

/// Finds out which format the stores have, and hands them to the reader of that format.
pub(crate) fn recognise(stores: Vec<Box<dyn OldStore>>, sequencer: &Sequencer) -> Result<Found, Error> {
    let contents = stores.iter().map(|store| store.content()).collect::<Result<Vec<_>, _>>()?;
    if contents.iter().any(|content| matches!(content, Content::FirstLayout(_))) {
        return first_layout::find(stores, contents, sequencer);
    } else if contents.iter().all(|content| matches!(content, Content::Direct)) {
        return direct::find(stores, sequencer);
    }
    for (store, content) in stores.iter().zip(&contents) {
        if matches!(content, Content::Direct) && direct::has_rows(&**store)? {
            return Err(mismatch(store.name(), "holds a direct database, and another store a logged one"));
        }
    }
    first_layout::require_all_stores(&stores, contents, sequencer)?;
    Err(Error::Current)
}
