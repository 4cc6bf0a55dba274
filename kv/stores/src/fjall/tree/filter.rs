//! Lets the worker do other work in the middle of a compaction.
//!
//! `lsm-tree` has no call that pauses or stops a compaction, but shows each kept entry to a *compaction filter*. This
//! filter changes no entry. After each portion of entries it calls the worker, which may flush, or fail the compaction.

use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use super::output::Output;
use crate::lock;

/// A portion also ends after this time, because a compaction may read many removed rows for each row that it keeps.
/// The time is checked only at a kept row, so a range without any kept row is still read without a pause.
const PORTION_TIME_MAX: Duration = Duration::from_millis(200);

/// Gets the time that the portion has taken.
type AfterPortion = Box<dyn FnMut(&mut Output, Duration) -> io::Result<()> + Send>;

/// The compaction filter. The library holds none of its locks while it calls the filter.
struct Filter {
    output: Output,
    after_portion: AfterPortion,
    portion_began: Instant,
}

impl Filter {
    fn note_entry(&mut self, bytes: usize) -> io::Result<()> {
        if !self.output.add(bytes)? {
            if self.portion_began.elapsed() < PORTION_TIME_MAX {
                return Ok(());
            }
            self.output.end_portion()?;
        }
        (self.after_portion)(&mut self.output, self.portion_began.elapsed())?;
        self.portion_began = Instant::now();
        Ok(())
    }
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        self.note_entry(item.key().len() + item.value()?.len())?;
        Ok(Verdict::Keep)
    }
}

/// Holds the filter for the compaction that is about to begin.
#[derive(Default)]
pub(super) struct Filters(Mutex<Option<Filter>>);

impl Filters {
    /// Runs `compact`, which starts at most one compaction.
    pub fn watch<T>(&self, output: Output, after_portion: AfterPortion, compact: impl FnOnce() -> T) -> T {
        *lock(&self.0) = Some(Filter { output, after_portion, portion_began: Instant::now() });
        let result = compact();
        // The library's tree refers to the filters, so an unused filter would keep the tree open for ever.
        *lock(&self.0) = None;
        result
    }
}

impl Factory for Filters {
    fn name(&self) -> &str {
        "seriatim"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(lock(&self.0).take().expect("only the worker compacts, and prepares a filter first"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::files::Files;
    use super::*;

    #[test]
    fn worker_is_called_after_a_long_time_with_few_entries() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::open(directory.path(), 1 << 20, Arc::new(Filters::default())).unwrap();
        let mut filter = Filter {
            output: Output::new(files.tree(), directory.path().into()),
            after_portion: Box::new(|_, _| Err(io::ErrorKind::Interrupted.into())),
            portion_began: Instant::now() + Duration::from_secs(3_600),
        };
        filter.note_entry(1).unwrap();
        filter.portion_began = Instant::now() - PORTION_TIME_MAX;
        assert_eq!(filter.note_entry(1).unwrap_err().kind(), io::ErrorKind::Interrupted);
    }
}
