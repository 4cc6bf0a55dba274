//! Lets the worker do other work in the middle of a compaction.
//!
//! `lsm-tree` has no call that pauses or stops a compaction, but shows each kept entry to a *compaction filter*. This
//! filter changes no entry. After each portion of entries it calls the worker, which may flush, or fail the compaction.

use std::io;
use std::sync::Mutex;

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use super::output::Output;
use crate::lock;

type AfterPortion = Box<dyn FnMut(&mut Output) -> io::Result<()> + Send>;

/// The compaction filter. The library holds none of its locks while it calls the filter.
struct Filter {
    output: Output,
    after_portion: AfterPortion,
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        if self.output.add(item.key().len() + item.value()?.len())? {
            (self.after_portion)(&mut self.output)?;
        }
        Ok(Verdict::Keep)
    }
}

/// Holds the filter for the compaction that is about to begin.
#[derive(Default)]
pub(super) struct Filters(Mutex<Option<Filter>>);

impl Filters {
    /// Runs `compact`, which starts at most one compaction.
    pub fn watch<T>(&self, output: Output, after_portion: AfterPortion, compact: impl FnOnce() -> T) -> T {
        *lock(&self.0) = Some(Filter { output, after_portion });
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
