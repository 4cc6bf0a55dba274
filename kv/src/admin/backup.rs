//! The database's part of `seriatim tables backup` and `restore`: reading its rows and its feed, and loading a backup into
//! new stores.

pub(crate) mod copier;
pub(crate) mod loader;
pub(crate) mod oversized;
pub(crate) mod restore;
mod tap;

use std::time::Duration;

use seriatim_core::feed::FeedId;
use seriatim_core::{FeedChange, FeedRecord, Published, StoreName, WritePointer};
use seriatim_wire::SequencerId;

pub use self::copier::{CopiedRow, Copier, CopyEnd};
pub use self::tap::{Tap, database_id};
pub use crate::admin::backup::loader::Loaded;
use crate::admin::backup::restore::Restore;
use crate::admin::selection::Selection;
use crate::db::Db;
pub use crate::db::restore_journal::{RESTORE_JOURNAL, remove_restore_journal};
use crate::driver::bookmarks;
use crate::driver::io::Blocking;
use crate::error::Error;
use crate::follower::find_feed;
use crate::identity::{Identity, served_id};
use crate::replication::Manifest;
pub use crate::replication::setup::source::{
    BackupSource, EachEntry, EachRow, Extent, HOLDER_PREFIX, timeline_in_copy,
};
use crate::rows::internal::queue_of_mark;
use crate::rows::ready;
use crate::sequencer::registry::Entries;
use crate::store::BoxError;

/// How the backup fares that a server's process keeps up to date.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupState {
    /// The backup lacks no commit that is older than this.
    pub lag: Duration,
    /// Whether the backup fails, or is far behind.
    pub is_failing: bool,
    /// Whether a damaged file was found recently.
    pub is_damaged: bool,
}

/// Makes the identity for a database that is to be restored into the stores of `db`. The identity is new, because the
/// original database went on differently after the backup. No copy of the original stores or sequencer may pass for a
/// part of the restored database.
pub fn new_identity(db: &Db, sequencer: SequencerId) -> Identity {
    let shards = db.stores();
    Identity::new(Some(sequencer), shards.names(), &shards.all()[0].driver().location())
}

/// The sequencer ID with which the clients of a table server know the new database `restored` by the ID `served`, and so
/// take it for the database that it replaces. Stores still tell the two apart, and their sequencers. Not a stable API.
#[doc(hidden)]
pub fn sequencer_id_to_serve_as(served: SequencerId, restored: &Identity) -> SequencerId {
    // The function is its own inverse.
    served_id(served, restored.database)
}

/// Gives the state of a sequencer that is being restored an empty feed for the database `restored`. The feed gets a new
/// timeline when the state is written to a data directory, so that every consumer is told of the restore.
pub fn create_feed(state: &mut Published, restored: &Identity) {
    let change = FeedChange::Create(restored.shards.clone());
    let record = FeedRecord::Change { feed: FeedId(restored.database), change };
    state.apply_feed_record::<BoxError>(&record).expect("a change can follow any event");
}

/// The name under which the sequencer knows the store of an embedded database.
pub fn embedded_store_name() -> StoreName {
    StoreName::new(crate::driver::named_store::UNNAMED).expect("a name")
}

/// Lists the sequencer's registry: each store that has promised to remove the writes of failed transactions, with the
/// write pointer up to which it has been cleaned, and each bookmark (a named write pointer that clients can only raise)
/// with its value.
///
/// # Errors
/// If the sequencer does not answer.
pub fn registry(db: &Db) -> Result<Vec<(StoreName, WritePointer)>, Error> {
    let entries = Entries::of(db.stores().sequencer())?;
    Ok(entries.names().filter_map(|name| Some((name.clone(), entries.get(name)?))).collect())
}

/// A restore that is in progress.
pub struct Restoration {
    restore: Restore,
    io: Blocking,
}

impl Restoration {
    /// Sets up the stores as a database with `identity`, which is not entered in the sequencer's list of
    /// databases until [`Restoration::finish`]. If an earlier attempt has already set them up, the call **removes all
    /// their rows**.
    ///
    /// # Errors
    /// If a store fails, or belongs to another database.
    pub fn start(db: &Db, identity: Identity, partitions: usize) -> Result<Restoration, Error> {
        db.stores().check_creation()?;
        let io = Blocking::new(db.stores().all(), &db.backend().coordinator);
        let restore = ready(Restore::start(&io, Manifest::of(identity, partitions)?))?;
        Ok(Restoration { restore, io })
    }

    /// Writes the selected rows of a backup to the stores, as of the source's moment. The kinds of all tables and the
    /// marks of queues are written too. `progress` is called after each batch, and can end the loading with an error.
    ///
    /// # Errors
    /// If a store fails, or has lost an earlier batch. The errors of `source` and of `progress` are returned unchanged.
    pub fn load_source(
        &mut self,
        source: &mut dyn BackupSource,
        selection: &Selection,
        progress: &mut dyn FnMut(&Loaded) -> Result<(), BoxError>,
    ) -> Result<Loaded, BoxError> {
        self.restore.loader.load_source(
            &self.io,
            source,
            &|row| selection.has_row(row) || queue_of_mark(row).is_some(),
            progress,
        )
    }

    /// Makes the loaded rows durable, and enters the database in the sequencer's list of databases, so that programs
    /// can open it. The database uses the feed that [`create_feed`] has created, or else gets a new feed.
    ///
    /// # Errors
    /// If a store or the sequencer fails, or a store has lost a batch.
    pub fn finish(self) -> Result<(), Error> {
        let (sequencer, feed) = (&*self.io.sequencer, self.restore.loader.manifest.feed());
        if find_feed(sequencer, feed)?.is_some_and(|continued| continued.last.0 > 0) {
            sequencer.register_store(&bookmarks::continued(feed))?;
        }
        ready(self.restore.finish(&self.io)).map_err(|error| self.io.explain(error))
    }
}
