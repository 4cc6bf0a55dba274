//! The rules by which a [`Step`] (an atomic set of puts and removals) changes a partition, for the stores that run in
//! this process: fjall and memory. Redis has the same rules in a Lua script, and PostgreSQL in SQL statements.

use std::ops::RangeInclusive;

use seriatim_core::WritePointer;

use super::{Header, Put, Reach, Removal, Step};
use crate::{StoreError, is_reserved};

/// Access to the rows of a partition while a [`Step`] (an atomic set of puts and removals) changes them. Each call must
/// see the effects of the earlier calls of the same step.
pub(crate) trait StepRows {
    type Error;

    fn put(&mut self, put: &Put<'_>) -> Result<(), Self::Error>;

    /// Makes all of the step's [overwrites](Step::overwrites). A step calls this at most once.
    fn overwrite(&mut self, overwrites: &[Put<'_>]) -> Result<(), Self::Error>;

    /// Returns whether this version of the row is a tombstone, or `None` if the row lacks the version.
    fn is_tombstone(&self, row: &[u8], version: WritePointer) -> Result<Option<bool>, Self::Error>;

    fn remove(&mut self, row: &[u8], versions: RangeInclusive<WritePointer>) -> Result<(), Self::Error>;

    /// Removes the versions up to `newest`, of a row that has a newer version or none at all.
    fn remove_older(&mut self, row: &[u8], newest: WritePointer) -> Result<(), Self::Error> {
        self.remove(row, WritePointer(0)..=newest)
    }
}

impl Step<'_> {
    /// Applies this step's changes to the `rows` of a partition whose current header is `header`. Returns the header
    /// that the caller must store together with the changed rows.
    pub(crate) fn run<R: StepRows>(&self, header: Header, rows: &mut R) -> Result<Header, R::Error> {
        if header.timeline != self.timeline || header.position < self.from {
            return Ok(header);
        }
        if header.position < self.to || self.from == self.to {
            for put in &self.puts {
                rows.put(put)?;
            }
            assert!(self.overwrites.is_empty() || self.from < self.to, "`check_steps` lets no late step overwrite");
            rows.overwrite(&self.overwrites)?;
        }
        for &Removal { row, version, reach } in &self.removals {
            let newest = match reach {
                Reach::Only | Reach::UpTo => Some(version.0),
                Reach::Below => version.0.checked_sub(1),
                Reach::Hidden => match rows.is_tombstone(row, version)? {
                    Some(true) => Some(version.0),
                    Some(false) => version.0.checked_sub(1),
                    None => None,
                },
            };
            match (reach, newest.map(WritePointer)) {
                (_, None) => {}
                (Reach::Only, Some(newest)) => rows.remove(row, newest..=newest)?,
                (Reach::Below, Some(newest)) => rows.remove_older(row, newest)?,
                (Reach::UpTo | Reach::Hidden, Some(newest)) => rows.remove(row, WritePointer(0)..=newest)?,
            }
        }
        Ok(Header { position: header.position.max(self.to), bound: header.bound.max(self.bound), ..header })
    }
}

/// Refuses rows and versions that a store cannot hold, before any of the changes in `steps` is applied.
pub(crate) fn check_steps(steps: &[Step<'_>], row_bytes_max: usize) -> Result<(), StoreError> {
    let puts = steps.iter().flat_map(|step| step.puts.iter().chain(&step.overwrites)).map(|put| (put.row, put.version));
    let removals = steps.iter().flat_map(|step| &step.removals).map(|removal| (removal.row, removal.version));
    let is_wrong = |(row, version): &(&[u8], WritePointer)| {
        !(1..=row_bytes_max).contains(&row.len()) || *version > WritePointer::MAX
    };
    if let Some((row, version)) = puts.chain(removals).find(is_wrong) {
        return refuse(format!("it cannot hold version {version} of a row of {} bytes", row.len()));
    }
    for step in steps.iter().filter(|step| !step.overwrites.is_empty()) {
        // The puts of a step that applies no entry are written whenever the step arrives. A late overwrite would then
        // replace a newer version.
        if step.to <= step.from {
            return refuse("a step that applies no entry of the feed cannot overwrite".into());
        }
        if step.overwrites.iter().any(|put| is_reserved(put.row)) {
            return refuse("a reserved row cannot be overwritten".into());
        }
    }
    Ok(())
}

fn refuse(why: String) -> Result<(), StoreError> {
    Err(StoreError::refused(super::APPLY, why))
}
