//! Reads a logged database of which a store has layout 1, as of the end of its feed.
//!
//! A partition has only committed versions, up to its position in the feed. So a row's value is the newest among the
//! stored versions and the writes of the entries after the lowest position. A partition may have removed what such an
//! entry writes, but only for the sake of a later entry, which is read too.
//!
//! The stores that have today's format already are read as well, so that the result is a whole backup.

use seriatim_core::feed::rows::{ENTRY_FORMAT, TAG_COUNTER, TAG_EXPIRING, TAG_FOLD, TAG_MESSAGE};
use seriatim_core::feed::{
    FeedError, FeedId, FeedInfo, FeedPage, FeedPiece, FeedPosition, FeedReply, FeedRequest, Follow,
};
use seriatim_core::{StoreName, WritePointer};
use seriatim_kv::Version;
use seriatim_kv::replication::{Manifest, Map, Pieces};
use seriatim_kv::store::partitions::{Header, Partition};
use seriatim_wire::Writes;

use crate::database::{EachStored, Format, Found, GENERATION, HORIZON, KIND, Leftovers, Stored, Versions, keep_newest};
use crate::direct::{self, batches::Batches};
use crate::error::{Error, in_store, interrupted_conversion, mismatch};
use crate::sequencer::Sequencer;
use crate::store::{Content, Next, OldStore, RESERVED, reserved_rows, table_rows};

/// The bound in the header of a partition that a conversion is filling.
const CONVERTING: WritePointer = WritePointer(WritePointer::MAX.0 - 1);
/// The reserved rows that a backup has. The last two have the owners of tables, and the drops of tables with a time to live. A
/// database may have those and generations although a store has layout 1, if that store has no partitions, or was down.
const COPIED_TAGS: [u8; 5] = [KIND, HORIZON, GENERATION, b'b', b'x'];
const PAGE_BYTES: u32 = 1 << 20;

struct Partitions {
    stores: Vec<Box<dyn OldStore>>,
    /// For each partition, the index of its store, and the header that it had at first.
    places: Vec<(usize, Header)>,
}

pub(crate) fn find(
    stores: Vec<Box<dyn OldStore>>,
    contents: Vec<Content>,
    sequencer: &Sequencer,
) -> Result<Found, Error> {
    let (manifest, own_names) = common_manifest(&stores, contents, sequencer)?;
    let feed = manifest.feed();
    let info = feed_info(sequencer, feed)?;
    // A conversion creates the feed in its last step.
    let info = info.ok_or_else(|| Error::Unfinished {
        state: "the database has no feed, so its conversion or its creation was interrupted, or the feed was removed"
            .into(),
        command: "tables convert --yes",
    })?;
    let map = Map::of(&manifest, &info.map).map_err(|error| Error::Sequencer(error.into()))?;
    if map.change.is_some() {
        let state = "the addition or removal of a store was interrupted".into();
        return Err(Error::Unfinished { state, command: "tables add-store` or `seriatim tables remove-store" });
    }
    if Batches::wait_for_logged(&sequencer.state, feed.0, &manifest.identity.shards) {
        let state = "an atomic batch waits to be applied to the database".into();
        return Err(Error::Unfinished { state, command: "replay --once" });
    }
    let mut places = Vec::new();
    for (partition, name) in (0..).zip(&map.places) {
        let index = index_of(name, &own_names)?;
        let header = check_partition(&*stores[index], partition, sequencer, feed, info.timeline.0)?;
        places.push((index, header));
    }

    let mut reserved = Versions::new();
    for tag in COPIED_TAGS {
        stores[places[0].0].read(Some(0), reserved_rows(tag), &mut |row, version| {
            reserved.insert(row.to_vec(), version);
            Ok(Next::Row)
        })?;
    }
    let lowest = places.iter().map(|(_, header)| header.position.csn).min().expect("a database has a partition");
    let mut after = FeedPosition { timeline: info.timeline, csn: lowest };
    let mut later = Versions::new();
    let mut pieces = Pieces::default();
    while after.csn < info.last {
        let page = follow(sequencer, feed, after, pieces.skip())?.map_err(|refusal| behind(&refusal))?;
        if page.pieces.is_empty() && page.complete_to <= after.csn {
            return Err(Error::Sequencer("its feed has sent no entry: repeat the command".into()));
        }
        for piece in page.pieces {
            if let Some(entry) = pieces.push(piece).map_err(|error| Error::Sequencer(error.into()))? {
                let unreadable = || Error::Sequencer(format!("the entry of commit {} is corrupt", entry.csn).into());
                add_writes(&entry, &mut reserved, &mut later).ok_or_else(unreadable)?;
            }
        }
        after.csn = page.complete_to;
    }
    Ok(Found {
        format: Format::FirstLayout,
        database: feed.0,
        sequencer: sequencer.id,
        partitions: places.len(),
        position: after,
        reached: sequencer.snapshot.read_pointer,
        stored: Box::new(Partitions { stores, places }),
        reserved,
        later,
        leftovers: Leftovers::default(),
    })
}

/// Fails unless these stores, of which none has layout 1, are all that their database has. Another might have layout 1.
pub(crate) fn require_all_stores(
    stores: &[Box<dyn OldStore>],
    contents: Vec<Content>,
    sequencer: &Sequencer,
) -> Result<(), Error> {
    let (manifest, own_names) = common_manifest(stores, contents, sequencer)?;
    let stored = feed_info(sequencer, manifest.feed())?.map_or_default(|info| info.map);
    let map = Map::of(&manifest, &stored).map_err(|error| Error::Sequencer(error.into()))?;
    map.places.iter().try_for_each(|name| index_of(name, &own_names).map(drop))
}

fn feed_info(sequencer: &Sequencer, feed: FeedId) -> Result<Option<FeedInfo>, Error> {
    Ok(match sequencer.feed(FeedRequest::List(Some(feed)))? {
        Ok(FeedReply::Feeds(mut feeds)) => feeds.pop(),
        _ => None,
    })
}

/// The place among the listed stores of the store that has this name in the database.
fn index_of(name: &StoreName, own_names: &[Option<StoreName>]) -> Result<usize, Error> {
    let index = own_names.iter().position(|own| own.as_ref() == Some(name));
    index.ok_or_else(|| mismatch(name, "is not listed, was wiped, or is at another address"))
}

/// The manifest of the stores, and the name that each has in the database. An empty store has none.
fn common_manifest(
    stores: &[Box<dyn OldStore>],
    contents: Vec<Content>,
    sequencer: &Sequencer,
) -> Result<(Manifest, Vec<Option<StoreName>>), Error> {
    let mut common: Option<Manifest> = None;
    let mut own_names = Vec::new();
    for (store, content) in stores.iter().zip(contents) {
        let name = store.name();
        let (Content::FirstLayout(bytes) | Content::Current(bytes)) = content else {
            if direct::has_rows(&**store)? {
                return Err(interrupted_conversion());
            }
            own_names.push(None);
            continue;
        };
        let (manifest, own_name) = Manifest::decode(name, &bytes).map_err(in_store(name))?;
        if manifest.identity.sequencer.is_some_and(|own| own != sequencer.id) {
            return Err(mismatch(name, "has another sequencer"));
        } else if common.get_or_insert_with(|| manifest.clone()).feed() != manifest.feed() {
            return Err(mismatch(name, "belongs to another database than the others"));
        }
        own_names.push(Some(own_name));
    }
    Ok((common.expect("a store has a manifest"), own_names))
}

/// Returns a partition's header, provided that the feed goes on from there.
fn check_partition(
    store: &dyn OldStore,
    partition: Partition,
    sequencer: &Sequencer,
    feed: FeedId,
    timeline: u64,
) -> Result<Header, Error> {
    let name = store.name();
    let Some(header) = store.header(partition)?.filter(|header| !header.is_draft()) else {
        let state = format!("store {name} has lost partition {partition}");
        return Err(Error::Unfinished { state, command: "tables rebuild" });
    };
    if header.bound == CONVERTING {
        return Err(interrupted_conversion());
    }
    let undone = || Error::Unfinished {
        state: format!("store {name} has commits that a restore of the sequencer has undone"),
        command: "tables clean --once",
    };
    if header.undoing.is_some() || (header.timeline.0 != timeline && header.position.writes > 0) {
        return Err(undone());
    }
    match follow(sequencer, feed, FeedPosition { timeline: header.timeline, csn: header.position.csn }, 0)? {
        Ok(_) => Ok(header),
        Err(FeedError::Forked { .. }) => Err(undone()),
        Err(refusal @ FeedError::BeforeTail { .. }) => Err(behind(&refusal)),
        Err(refusal) => Err(mismatch(name, format!("does not fit the sequencer's feed ({refusal})"))),
    }
}

fn behind(refusal: &FeedError) -> Error {
    let state = format!("a store lacks commits that the feed no longer has ({refusal})");
    Error::Unfinished { state, command: "tables rebuild" }
}

/// The next pieces of the feed, without the first `skip` pieces of the first entry.
fn follow(
    sequencer: &Sequencer,
    feed: FeedId,
    after: FeedPosition,
    skip: u32,
) -> Result<Result<FeedPage, FeedError>, Error> {
    let request = Follow { feed, after: Some(after), skip, needs: None, wait_ms: 0, bytes_max: PAGE_BYTES };
    match sequencer.feed(FeedRequest::Follow(request))? {
        Ok(FeedReply::Page(page)) => Ok(Ok(page)),
        Ok(_) => Err(Error::Sequencer("it has answered a request for entries with something else".into())),
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// Adds the writes of a whole entry to the reserved rows and to those of the tables. `None` if the entry is corrupt.
fn add_writes(entry: &FeedPiece, reserved: &mut Versions, of_tables: &mut Versions) -> Option<()> {
    for (key, value) in Writes::new(entry.bytes.strip_prefix(&[ENTRY_FORMAT])?).ok()? {
        let (row, pointer) = match key.split_first()? {
            (&TAG_MESSAGE, _) => continue,
            (&TAG_COUNTER | &TAG_EXPIRING, row) => (row, entry.tx),
            (&TAG_FOLD, rest) => {
                rest.split_first_chunk().map(|(at, row)| (row, WritePointer(u64::from_be_bytes(*at))))?
            }
            _ => (key, entry.tx),
        };
        let version = Version { pointer, value: value.map(<[u8]>::to_vec) };
        match row.strip_prefix(&RESERVED) {
            None => keep_newest(of_tables, row, version),
            Some([tag, ..]) if COPIED_TAGS.contains(tag) => keep_newest(reserved, row, version),
            Some(_) => {}
        }
    }
    Some(())
}

impl Stored for Partitions {
    fn read(&self, each: EachStored<'_>) -> Result<(), Error> {
        for (partition, (index, header)) in (0..).zip(&self.places) {
            let store = &self.stores[*index];
            store.read(Some(partition), table_rows(), &mut |row, version| each(row, version).map(|()| Next::Row))?;
            if store.header(partition)? != Some(*header) {
                return Err(Error::Changed);
            }
        }
        Ok(())
    }
}
