//! Reads all tables slowly in the background, so that damage is found while the history or a backup still has the rows.

use std::fs::File;
use std::io::Read;
use std::time::Duration;

use lsm_tree::{Table, TableId};
use xxhash_rust::xxh3::Xxh3Default;

use super::view::Tables;

/// The time from an opening to the first pass. A program that runs only briefly verifies nothing.
pub(super) const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// A pass reads one portion after each pause, which makes 16 MiB a second.
const PORTION_BYTES: usize = 1 << 20;
const PORTION_PAUSE: Duration = Duration::from_micros(62_500);
const PASS_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Default)]
pub(super) struct Scrub {
    /// The tables that this pass has yet to begin. `None` between two passes.
    remaining: Option<Vec<TableId>>,
    reading: Option<Reading>,
}

struct Reading {
    id: TableId,
    file: File,
    expected: u128,
    hasher: Box<Xxh3Default>,
}

/// The result of one portion.
pub(super) struct Scrubbed {
    /// A table that cannot be read, or does not match its checksum in the manifest.
    pub suspect: Option<TableId>,
    /// The time until the next portion.
    pub pause: Duration,
}

impl Scrub {
    pub fn is_between_passes(&self) -> bool {
        self.remaining.is_none()
    }

    /// Gives up the file of a table that a compaction has deleted, because an open file keeps its space.
    pub fn forget_deleted(&mut self, tables: &Tables) {
        self.reading.take_if(|reading| tables.iter().all(|table| table.id() != reading.id));
    }

    pub fn read_portion(&mut self, tables: &Tables) -> Scrubbed {
        let remaining = self.remaining.get_or_insert_with(|| tables.ids());
        let pause = PORTION_PAUSE;
        while self.reading.is_none() {
            let Some(id) = remaining.pop() else {
                self.remaining = None;
                return Scrubbed { suspect: None, pause: PASS_PAUSE };
            };
            let Some(table) = tables.iter().find(|table| table.id() == id) else { continue };
            let Some(reading) = Reading::of(table) else { return Scrubbed { suspect: Some(id), pause } };
            self.reading = Some(reading);
        }
        let mut reading = self.reading.take().expect("a table was begun");
        let mut portion = Vec::with_capacity(PORTION_BYTES);
        let read = (&reading.file).take(PORTION_BYTES as u64).read_to_end(&mut portion);
        reading.hasher.update(&portion);
        if portion.len() == PORTION_BYTES {
            self.reading = Some(reading);
            return Scrubbed { suspect: None, pause };
        }
        let is_intact = read.is_ok() && reading.hasher.digest128() == reading.expected;
        Scrubbed { suspect: (!is_intact).then_some(reading.id), pause }
    }
}

impl Reading {
    fn of(table: &Table) -> Option<Reading> {
        let file = File::open(&*table.path).ok()?;
        Some(Reading { id: table.id(), file, expected: table.checksum().into_u128(), hasher: Box::default() })
    }
}
