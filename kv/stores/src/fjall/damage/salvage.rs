//! Replaces a damaged table with a copy of its intact blocks, in the same place of the manifest.

use std::io;
use std::path::Path;

use lsm_tree::{InternalValue, TableId};

use super::super::keys::{lost_range_of, may_have_vital_keys};
use super::super::manifest::{Listed, Manifest, table_path};
use super::super::new_table::{NewTable, TableSize};
use super::super::table_file::{Found, Properties, TableFile};
use super::loss::{Keys, Loss, all_keys};
use super::spare::SpareKeys;

/// The replacement of one table.
pub struct Salvage<'a> {
    pub keyspace: &'a Path,
    pub manifest: &'a Manifest,
    pub damaged: TableId,
    /// An ID that no file has.
    pub new_id: TableId,
    /// The position up to which the store is known to have been flushed.
    pub flushed_to: u64,
}

impl Salvage<'_> {
    /// About the size of the copy. The copy of a compressed table is larger than that table's file.
    pub fn copy_bytes(&self) -> io::Result<u64> {
        let mut size = TableSize::default();
        TableFile::open(&table_path(self.keyspace, self.damaged))?.salvage(|found| {
            if let Found::Entries(entries) = found {
                entries.iter().for_each(|entry| size.add(entry));
            }
            Ok(())
        })?;
        Ok(size.bytes())
    }

    /// Writes the copy, and records a loss if rows are missing from the copy. Returns the manifest that lists the copy,
    /// which the caller has to install.
    pub fn run(&self) -> io::Result<(Manifest, Option<Loss>)> {
        let path = table_path(self.keyspace, self.damaged);
        let file = TableFile::open(&path)?;
        let properties = file.properties()?;
        let position = properties.as_ref().map_or(self.flushed_to, |properties| properties.highest_number + 1);
        let mut copy = Copy {
            table: NewTable::create(self.keyspace, self.new_id)?,
            spare: SpareKeys::read(self.keyspace).filter(|spare| spare.position >= position.min(self.flushed_to)),
            bounds: self.bounds(properties)?,
            last_key: None,
            is_in_gap: false,
            lost: Vec::new(),
        };
        file.salvage(|found| copy.add(found))?;
        copy.close_gap(None)?;
        let manifest = self.manifest.replacing(&[self.damaged], copy.table.finish()?)?;
        copy.lost.retain(|keys| lost_range_of(0, keys).is_some());
        let loss =
            (!copy.lost.is_empty()).then(|| Loss::record(self.keyspace, &path, self.new_id, position, &copy.lost));
        let consequence = match loss {
            Some(_) => "reads of the rows in its damaged blocks fail until these rows are repaired",
            None => "no row is lost",
        };
        let loss = loss.transpose()?;
        tracing::error!("{} was damaged, and is replaced; {consequence}; check its disk", path.display());
        Ok((manifest, loss))
    }

    /// The keys between which the table has all its entries.
    fn bounds(&self, properties: Option<Properties>) -> io::Result<Bounds> {
        if let Some(Properties { first_key, last_key, .. }) = properties {
            return Ok(Bounds { keys: first_key..=last_key, are_own: true });
        }
        let run = self.manifest.runs().find(|run| run.iter().any(|listed| listed.id() == self.damaged));
        let run = run.expect("the manifest lists the damaged table");
        let index = run.iter().position(|listed| listed.id() == self.damaged).expect("the run has the table");
        let keys_of = |listed: &Listed| intact_keys(&table_path(self.keyspace, listed.id())).transpose();
        let before = run[..index].iter().rev().find_map(keys_of).transpose()?;
        let after = run[index + 1..].iter().find_map(keys_of).transpose()?;
        let (lowest, highest) = all_keys().into_inner();
        let first = before.map_or(lowest, |keys| keys.into_inner().1);
        let last = after.map_or(highest, |keys| keys.into_inner().0);
        Ok(Bounds { keys: first..=last, are_own: false })
    }
}

/// The first and the last key of a table that can still be read. `None` if there is none.
fn intact_keys(path: &Path) -> io::Result<Option<Keys>> {
    let file = TableFile::open(path)?;
    if let Some(Properties { first_key, last_key, .. }) = file.properties()? {
        return Ok(Some(first_key..=last_key));
    }
    let (mut first, mut last) = (None, None);
    file.salvage(|found| {
        if let Found::Entries(entries) = found {
            first = first.take().or(entries.first().map(|entry| entry.key.user_key.to_vec()));
            last = entries.last().map(|entry| entry.key.user_key.to_vec());
        }
        Ok(())
    })?;
    Ok(first.zip(last).map(|(first, last)| first..=last))
}

struct Bounds {
    keys: Keys,
    /// False if the two keys belong to the neighbours of the table, because its properties are damaged.
    are_own: bool,
}

struct Copy {
    table: NewTable,
    spare: Option<SpareKeys>,
    bounds: Bounds,
    last_key: Option<Vec<u8>>,
    /// Whether damage follows `last_key`.
    is_in_gap: bool,
    lost: Vec<Keys>,
}

impl Copy {
    fn add(&mut self, found: Found) -> io::Result<()> {
        let Found::Entries(entries) = found else {
            self.is_in_gap = true;
            return Ok(());
        };
        self.close_gap(entries.first().map(|first| &first.key.user_key[..]))?;
        self.last_key = entries.last().map(|last| last.key.user_key.to_vec());
        entries.into_iter().try_for_each(|entry| self.table.add(entry))
    }

    /// If damage precedes `next_key` or the end of the table, notes the range, and fills in the vital keys.
    fn close_gap(&mut self, next_key: Option<&[u8]>) -> io::Result<()> {
        if !std::mem::take(&mut self.is_in_gap) {
            return Ok(());
        }
        let first = self.last_key.clone().unwrap_or_else(|| self.bounds.keys.start().clone());
        let last = next_key.map_or_else(|| self.bounds.keys.end().clone(), <[u8]>::to_vec);
        let lacks_first = self.last_key.is_none() && self.bounds.are_own;
        // A table can have several entries for a key, so the newest of `next_key` may be lost.
        let lacks_last = next_key.is_some() || self.bounds.are_own;
        let is_missing = |entry: &&InternalValue| {
            let key = &entry.key.user_key[..];
            (key > &first[..] || (lacks_first && key == first)) && (key < &last[..] || (lacks_last && key == last))
        };
        match &self.spare {
            Some(spare) => {
                spare.entries.iter().filter(is_missing).try_for_each(|entry| self.table.add(entry.clone()))?
            }
            None if may_have_vital_keys(&first, &last) => {
                return Err(io::Error::other(
                    "the damage concerns records of the whole store, which have no spare copy",
                ));
            }
            None => {}
        }
        self.lost.push(first..=last);
        Ok(())
    }
}
