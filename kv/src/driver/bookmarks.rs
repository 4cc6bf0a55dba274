//! What the sequencer remembers of a database, so that the database can be rebuilt after all its stores were
//! wiped. The facts are the names of *bookmarks*, entries of the sequencer's registry:
//!
//! ```text
//! tables/ID/partitions/N   the database has N partitions
//! tables/ID/began-empty    the database had no rows before the first entry of its feed
//! tables/ID/continued      a restore has continued the original's feed, so the positions in the tables still hold
//! tables/ID/untold-loss    an operator has accepted a loss, and the feed does not say so yet
//! tables/ID/rebuilt-from   its value is a commit number; a rebuilt partition may lack the values of older snapshots
//! ```
//!
//! Only the process that has created a database in empty stores sets `began-empty`. A restored or migrated database
//! never has that bookmark. A table server sets `partitions` at each start.

use std::sync::Arc;

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedId, FeedInfo, FeedReply, FeedRequest, HolderKind};
use seriatim_wire::SequencerId;

use crate::driver::named_store::NamedStore;
use crate::error::Error;
use crate::identity::{Identity, location_suffix};
use crate::replication::moves::map::Map;
use crate::replication::setup::manifest::Manifest;
use crate::sequencer::Coordinator;
use crate::sequencer::registry::Entries;

const PARTITIONS: &str = "partitions/";

fn bookmark(feed: FeedId, fact: &str) -> StoreName {
    StoreName::bookmark(&format!("tables/{feed}/{fact}")).expect("a short name")
}

pub(crate) fn partitions(manifest: &Manifest) -> StoreName {
    bookmark(manifest.feed(), &format!("{PARTITIONS}{}", manifest.places.len()))
}

pub(crate) fn began_empty(feed: FeedId) -> StoreName {
    bookmark(feed, "began-empty")
}

pub(crate) fn continued(feed: FeedId) -> StoreName {
    bookmark(feed, "continued")
}

pub(crate) fn untold_loss(feed: FeedId) -> StoreName {
    bookmark(feed, "untold-loss")
}

pub(crate) fn rebuilt_from(feed: FeedId) -> StoreName {
    bookmark(feed, "rebuilt-from")
}

/// Whether the sequencer has this bookmark.
pub(crate) fn is_set(sequencer: &dyn Coordinator, bookmark: &StoreName) -> Result<bool, Error> {
    let entries = Entries::of(sequencer).map_err(Error::Transport)?;
    Ok(entries.get(bookmark).is_some())
}

/// A database, as its sequencer knows it.
pub(crate) struct Recorded {
    pub feed: FeedId,
    registration: StoreName,
    /// The stores that have partitions, in ascending order.
    pub stores: Vec<StoreName>,
    /// The number of partitions, if the sequencer knows it.
    pub partitions: Option<usize>,
    /// Whether the database is known to have a store at the address of one of the program's stores.
    pub is_at_address: bool,
}

impl Recorded {
    /// All databases of a sequencer. `listed` are the stores that the program passed to its `Db`.
    pub fn all(sequencer: &dyn Coordinator, listed: &[Arc<NamedStore>]) -> Result<Vec<Recorded>, Error> {
        let entries = Entries::of(sequencer)?;
        let feeds = match sequencer.feed(FeedRequest::List(None)).map_err(Error::from) {
            Ok(FeedReply::Feeds(feeds)) => feeds,
            Ok(_) | Err(Error::Feed(_)) => Vec::new(),
            Err(error) => return Err(error),
        };
        let addresses = listed.iter().filter_map(|store| location_suffix(&store.driver().location()));
        let addresses = Vec::from_iter(addresses);
        Ok(feeds.iter().filter_map(|info| Recorded::of(info, &entries, &addresses)).collect())
    }

    /// Returns `None` if the feed belongs to no registered database.
    fn of(info: &FeedInfo, entries: &Entries, addresses: &[String]) -> Option<Recorded> {
        let prefix = format!("tables/{}/", info.feed);
        let registration = entries.names().find(|name| name.as_str().starts_with(&prefix))?.clone();
        let texts = entries.names().map(|name| name.bookmark_text().unwrap_or(name.as_str()));
        let facts = Vec::from_iter(texts.filter_map(|text| text.strip_prefix(&prefix)));
        let is_at_address = facts.iter().any(|fact| addresses.iter().any(|address| fact.ends_with(address)));
        let (mut stores, partitions) = if info.map.id == 0 {
            let stores = info.holders.iter().filter(|holder| matches!(holder.kind, HolderKind::Store { .. }));
            let count = facts.iter().find_map(|fact| fact.strip_prefix(PARTITIONS)?.parse().ok());
            (Vec::from_iter(stores.map(|holder| holder.name.clone())), count)
        } else {
            let places = Map::decode(&info.map)?.places;
            let count = places.len();
            (places, Some(count))
        };
        stores.sort_unstable();
        stores.dedup();
        let recorded = Recorded { feed: info.feed, registration, stores, partitions, is_at_address };
        (!recorded.stores.is_empty()).then_some(recorded)
    }

    /// Whether stores with these names can be those of the database. A program may call a single store anything.
    pub fn fits(&self, names: &[StoreName]) -> bool {
        self.stores.iter().all(|store| names.contains(store)) || (names.len(), self.stores.len()) == (1, 1)
    }

    /// A manifest for the database. It equals the lost manifest unless stores were added or removed. In that case it
    /// names the present stores as the founders, which makes no difference while the sequencer has a map.
    pub fn manifest(&self, sequencer: Option<SequencerId>, partitions: usize) -> Result<Manifest, Error> {
        let identity = Identity {
            database: self.feed.0,
            sequencer,
            shards: self.stores.clone(),
            registration: self.registration.clone(),
            feed: self.feed,
        };
        Manifest::of(identity, partitions)
    }
}
