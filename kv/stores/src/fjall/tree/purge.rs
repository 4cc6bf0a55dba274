//! Frees space on a volume that has no room for a compaction.
//!
//! A compaction deletes its inputs only once it has written all its output, and may so need as much space as the whole
//! store. A *purge* instead copies one table at a time, without the entries that newer tables have replaced or removed.
//! It needs room for what remains of one table, and none for a table of which nothing remains.
//!
//! The oldest tables come first. A removal that no older table needs any more is then dropped in the same pass. Small
//! tables of level 0 are copied together, or the flushes of a store that cannot compact would fill that level.
//!
//! A group that cannot be read or copied is skipped. The replacement of a damaged table needs room too, which the other
//! groups may free.

use std::ops::Range;

use lsm_tree::merge::Merger;
use lsm_tree::{CompressionType, InternalValue, Table, TableId};

use super::super::manifest::Listed;
use super::super::new_table::TableSize;
use super::super::table_file::key_hash;
use super::failure::ReadFailure;
use super::view::{Tables, entry_in};

/// A table is copied if that frees this many bytes, or one in [`FREED_ONE_IN`] of its bytes.
const FREED_BYTES_ENOUGH: u64 = 256 << 10;
const FREED_ONE_IN: u64 = 16;
/// About what an entry takes in a table besides its key and its value.
const ENTRY_BYTES: u64 = 8;

/// The tables that are copied together, oldest first. No group exceeds `bytes_max`, unless it is a single table.
pub(super) fn groups(tables: &Tables, bytes_max: u64) -> Vec<Vec<TableId>> {
    let mut groups: Vec<Vec<TableId>> = Vec::new();
    // The size of the last group, if a further table may join that group.
    let mut open_bytes = None;
    for (index, run) in tables.runs.iter().enumerate().rev() {
        let may_share = index < tables.flushed_runs().len() && run.len() == 1;
        for table in run {
            let bytes = table.metadata.file_size;
            let joined = open_bytes.map(|open| open + bytes).filter(|sum| may_share && *sum <= bytes_max);
            match groups.last_mut().filter(|_| joined.is_some()) {
                Some(group) => group.push(table.id()),
                None => groups.push(vec![table.id()]),
            }
            open_bytes = joined.or(may_share.then_some(bytes));
        }
    }
    groups
}

/// What has become of one group.
pub(super) enum Copied {
    /// The copy is durable, and has yet to replace the group. `None` if nothing remains of the group.
    Table(Option<Listed>),
    NotWorthwhile,
    NoRoom {
        needed_bytes: u64,
    },
}

/// Where the last purge has ended. A further purge of the same tables gains nothing without more room.
#[derive(Clone, Copy)]
pub(super) struct Standstill {
    pub manifest_version: u64,
    /// The size of the smallest copy that has lacked room. `None` if no copy has.
    pub needed_bytes: Option<u64>,
}

impl Standstill {
    pub fn lasts(self, manifest_version: u64, room: u64) -> bool {
        self.manifest_version == manifest_version && self.needed_bytes.is_none_or(|needed| room < needed)
    }
}

/// A group among the current tables.
pub(super) struct Group<'a> {
    tables: &'a Tables,
    members: Vec<&'a Table>,
    /// The indexes of the members' runs.
    runs: Range<usize>,
}

impl<'a> Group<'a> {
    /// Returns `None` if a member is gone, or another table has come between the members.
    pub fn find(tables: &'a Tables, ids: &[TableId]) -> Option<Group<'a>> {
        let in_runs = tables.runs.iter().enumerate().flat_map(|(index, run)| run.iter().map(move |it| (index, it)));
        let (indexes, members): (Vec<_>, Vec<_>) = in_runs.filter(|(_, table)| ids.contains(&table.id())).unzip();
        let runs = *indexes.first()?..indexes.last()? + 1;
        let is_alone_in_runs = ids.len() == 1 || tables.runs[runs.clone()].iter().flatten().count() == ids.len();
        (members.len() == ids.len() && is_alone_in_runs).then_some(Group { tables, members, runs })
    }

    /// Each entry in the order of the keys, and whether the entry is still needed.
    pub fn entries(&self) -> lsm_tree::Result<impl Iterator<Item = lsm_tree::Result<(InternalValue, bool)>>> {
        let unreadable = |error| ReadFailure::among(error, || self.members.iter().map(|table| table.id()).collect());
        let scans = self.members.iter().map(|table| table.scan()).collect::<Result<_, _>>().map_err(unreadable)?;
        let (newer, older) = (&self.tables.runs[..self.runs.start], &self.tables.runs[self.runs.end..]);
        let mut last_key = None;
        Ok(Merger::new(scans).map(move |entry| {
            let entry = entry.map_err(unreadable)?;
            let key = &entry.key.user_key;
            let hash = key_hash(key);
            // An entry stays if its lookup fails, so that one damaged table does not stop the purge of the others.
            let is_replaced = || matches!(entry_in(newer, key, hash), Ok(Some(_)));
            let hides_nothing = || matches!(entry_in(older, key, hash), Ok(None));
            let is_newest = last_key.replace(key.clone()).as_ref() != Some(key) && !is_replaced();
            let is_needed = is_newest && !(entry.is_tombstone() && hides_nothing());
            Ok((entry, is_needed))
        }))
    }

    /// Whether no entry is needed any more. This reads only up to the first entry that is needed.
    pub fn is_obsolete(&self) -> lsm_tree::Result<bool> {
        for entry in self.entries()? {
            let (_, is_needed) = entry?;
            if is_needed {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A stored table may be compressed. An uncompressed copy of such a table would take more space than it frees.
    pub fn compression(&self) -> CompressionType {
        let mut compressions = self.members.iter().map(|table| table.metadata.data_block_compression);
        compressions.find(|compression| *compression != CompressionType::None).unwrap_or(CompressionType::None)
    }

    /// The size of the copy, or `None` if a copy gains too little.
    pub fn copy_bytes(&self) -> lsm_tree::Result<Option<u64>> {
        let (mut kept, mut freed) = (0, 0);
        let mut copy = TableSize::default();
        for entry in self.entries()? {
            let (entry, is_needed) = entry?;
            let bytes = (entry.key.user_key.len() + entry.value.len()) as u64 + ENTRY_BYTES;
            *(if is_needed { &mut kept } else { &mut freed }) += bytes;
            if is_needed {
                copy.add(&entry);
            }
        }
        let gains_enough = freed >= FREED_BYTES_ENOUGH.min((kept + freed).div_ceil(FREED_ONE_IN));
        let mut bytes = copy.bytes();
        if self.compression() != CompressionType::None {
            let mut file_bytes = 0;
            for table in &self.members {
                file_bytes += table.path.metadata()?.len();
            }
            // The rows come together in other blocks, which may compress a little worse.
            bytes = bytes.min(file_bytes + file_bytes / 4);
        }
        Ok((gains_enough || self.members.len() > 1).then_some(bytes))
    }
}
