//! Compares the files of a backup with its catalog: notices those that are missing or too short, and removes those that
//! are no longer needed.
//!
//! A pruned file, and the file of a copy that has failed, go at once. A step or a catalog that a newer catalog has made
//! unnecessary stays until that catalog is [`GRACE`] old. A mount of a bucket removes at once, but uploads some seconds
//! later. Without the wait, the bucket would for a while have neither the old file nor the new one.
//!
//! A bucket may have very many files, and each request takes time. So all work comes in small pieces, between which the
//! feed is appended.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::{Duration, SystemTime};

use crate::catalog::Blocks;
use crate::claim::Locked;
use crate::location::Names;
use crate::names::FileName;
use crate::writer::Writer;

/// For how long a step or a catalog stays after it was replaced. The location's own clock measures that time.
const GRACE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Sweeper {
    listing: Option<Listing>,
    /// The files that are to be removed.
    trash: BTreeSet<FileName>,
}

/// A list of the location that is under way.
struct Listing {
    /// The chains that the catalog had, and the files of the head, before the first page.
    expected: Vec<Blocks>,
    expected_head: Vec<FileName>,
    next_page: Option<String>,
    sizes: BTreeMap<FileName, u64>,
    written_at: BTreeMap<FileName, SystemTime>,
}

impl Sweeper {
    /// Notes files that a saved catalog no longer lists.
    pub fn discard(&mut self, files: impl Iterator<Item = FileName>) {
        self.trash.extend(files);
    }

    pub fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Lists the next page. After the last page, the call returns the files that are missing or too short.
    pub fn list_page(&mut self, writer: &Writer) -> Result<Option<Vec<FileName>>, Box<dyn Error>> {
        writer.check_lock()?;
        let mut listing = self.listing.take().unwrap_or_else(|| Listing {
            expected: writer.catalog.chains().cloned().collect(),
            expected_head: writer.head_files(),
            next_page: None,
            sizes: BTreeMap::new(),
            written_at: BTreeMap::new(),
        });
        let page = writer.location.list_page(Names::default(), listing.next_page.as_deref())?;
        for listed in page.files {
            let Some(file) = FileName::parse(&listed.name) else { continue };
            if file.term() > writer.term() {
                return Err(Locked::of(&writer.location).into());
            }
            listing.sizes.insert(file, listed.bytes);
            listing.written_at.insert(file, listed.written_at);
        }
        listing.next_page = page.next;
        if listing.next_page.is_some() {
            self.listing = Some(listing);
            return Ok(None);
        }
        self.trash.extend(listing.unneeded(writer));
        let lacking = listing.expected.iter().filter_map(|blocks| blocks.lacking_in(&listing.sizes));
        let of_head = listing.expected_head.iter().filter(|file| !listing.sizes.contains_key(file));
        Ok(Some(lacking.chain(of_head.copied()).collect()))
    }

    /// Lists all pages, and returns the files that are missing or too short.
    pub fn list_all(&mut self, writer: &Writer) -> Result<Vec<FileName>, Box<dyn Error>> {
        loop {
            if let Some(lacking) = self.list_page(writer)? {
                return Ok(lacking);
            }
        }
    }

    /// Removes files for as long as `goes_on` returns true, if the writer may remove any.
    pub fn remove(&mut self, writer: &Writer, mut goes_on: impl FnMut() -> bool) -> Result<(), Box<dyn Error>> {
        if self.trash.is_empty() || !writer.may_remove() {
            return Ok(());
        }
        writer.check_lock()?;
        while goes_on()
            && let Some(file) = self.trash.pop_first()
        {
            debug_assert!(file.term() <= writer.term(), "{file} is of a later term");
            debug_assert!(!writer.catalog.chains().any(|blocks| blocks.has(file)), "{file} is listed");
            writer.location.remove(&file.to_string())?;
        }
        Ok(())
    }

    /// Removes all files that may go now.
    pub fn sweep_all(&mut self, writer: &Writer) -> Result<(), Box<dyn Error>> {
        self.list_all(writer)?;
        self.remove(writer, || true)
    }
}

impl Listing {
    /// The listed files that the present state does not need, and that may go now.
    fn unneeded(&self, writer: &Writer) -> Vec<FileName> {
        let newest = self.written_at.values().copied().max().unwrap_or(SystemTime::UNIX_EPOCH);
        let is_old = |at: &SystemTime| newest.duration_since(*at).is_ok_and(|age| age >= GRACE);
        let is_catalog = |file: &FileName| matches!(file, FileName::Catalog { .. });
        // The step of the newest catalog that even a mount has uploaded by now.
        let old_catalogs = self.written_at.iter().filter(|(file, at)| is_catalog(file) && is_old(at));
        let uploaded = old_catalogs.map(|(file, _)| file.number()).max().unwrap_or(0);
        let head = writer.head_files();
        let is_present_catalog_uploaded = head.iter().any(|file| is_catalog(file) && file.number() <= uploaded);
        let needed = BTreeSet::from_iter(writer.catalog.chains().flat_map(Blocks::files).chain(head));
        // The last step without a term is the fence, at which a paused writer of format 3 stops whenever it wakes.
        let fence = self.written_at.keys().filter(|file| matches!(file, FileName::Step(step) if step.term.is_none()));
        let fence = fence.copied().max_by_key(|file| file.number());
        let newest_end = self.written_at.keys().rfind(|file| matches!(file, FileName::End(_)));
        let may_go = |file: FileName, written_at: &SystemTime| match file {
            _ if needed.contains(&file) || Some(file) == fence => false,
            FileName::Claim(term) => term < writer.term(),
            FileName::End(_) => Some(&file) != newest_end,
            // A step that has failed or come too late. Its catalog could fill a disk if each attempt left one.
            _ if file.number() > writer.step().number => is_catalog(&file) && !file.term().is_none(),
            // The newest state could not be read, or is not saved yet, and may need any file.
            _ if !writer.has_saved_catalog() => false,
            FileName::Copy { number, .. } => writer.catalog.copying != Some(number),
            FileName::Step(step) if writer.may_need_step(step.number) => false,
            // Each catalog ends the open chain. So the first catalog after a file has merged or replaced that file.
            _ if file.number() < uploaded => true,
            // A step without entries since the present catalog, which the next step has replaced.
            _ => is_present_catalog_uploaded && is_old(written_at),
        };
        self.written_at.iter().filter(|(file, at)| may_go(**file, at)).map(|(file, _)| *file).collect()
    }
}
