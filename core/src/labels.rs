//! Transaction labels: human-readable names, interned as 16-bit IDs.
//!
//! A label's ID is stored with an open transaction and, depending on [`LabelRetention`], with its commit, so that a
//! conflict can name the winner. Only the labels of open transactions that have a session outlast a run (`owner_note.rs`).
//!
//! Labels are looked up for a new session, for a begin with its own label, and for display; never for an ordinary begin
//! or commit. Finding a known label read-locks one shard. New labels are added under one mutex, which keeps IDs
//! consecutive and the limit exact. Lock order: the mutex, then a shard.

use std::sync::{Arc, PoisonError};

use dashmap::Entry;

use crate::label_id::{LABEL_BYTES_MAX, LABELS_MAX, LabelId, LabelRetention};
use crate::sync::{AtomicBool, Mutex, MutexGuard, Ordering, ShardedMap};

/// The limit in force. Loom models need one that they can reach.
const CAPACITY: usize = if cfg!(loom) { 1 } else { LABELS_MAX };

pub(crate) struct Labels {
    retention: LabelRetention,
    ids: ShardedMap<Arc<str>, LabelId>,
    /// The label with ID `n` is at index `n - 1`.
    texts: Mutex<Vec<Arc<str>>>,
    /// Set once the last possible label is in `ids`.
    is_full: AtomicBool,
}

impl Labels {
    pub(crate) fn new(retention: LabelRetention) -> Labels {
        Labels { retention, ids: ShardedMap::new(), texts: Mutex::default(), is_full: AtomicBool::new(false) }
    }

    /// The ID of a label, which is added if it is new.
    pub(crate) fn id(&self, text: &str) -> LabelId {
        let text = &text[..text.floor_char_boundary(LABEL_BYTES_MAX)];
        if text.is_empty() || self.retention == LabelRetention::Off {
            return LabelId::NONE;
        }
        // Read before the lookup: a miss is final only if the map was complete by then.
        let was_full = self.is_full();
        if let Some(id) = self.ids.get(text) {
            return *id;
        }
        if was_full { LabelId::NONE } else { self.add(text) }
    }

    #[cold]
    fn add(&self, text: &str) -> LabelId {
        let mut texts = self.texts();
        let id = match self.ids.entry(text.into()) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(_) if texts.len() == CAPACITY => LabelId::NONE,
            Entry::Vacant(new) => {
                texts.push(new.key().clone());
                *new.insert(LabelId(texts.len() as u16))
            }
        };
        if texts.len() == CAPACITY {
            // Release: a thread that sees the flag finds every label in the map.
            self.is_full.store(true, Ordering::Release);
        }
        id
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Acquire)
    }

    pub(crate) fn text(&self, id: LabelId) -> Option<Arc<str>> {
        let index = usize::from(id.0).checked_sub(1)?;
        self.texts().get(index).cloned()
    }

    /// The label to store with a commit.
    pub(crate) fn of_committed(&self, id: LabelId) -> LabelId {
        if self.retention == LabelRetention::Committed { id } else { LabelId::NONE }
    }

    fn texts(&self) -> MutexGuard<'_, Vec<Arc<str>>> {
        // Nothing panics under the lock, so the list is always consistent.
        self.texts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn label_has_one_id_and_truncates_at_a_character() {
        let labels = Labels::new(LabelRetention::Active);
        let (a, b) = (labels.id("a"), labels.id("b"));
        assert_ne!(a, b);
        assert_eq!(labels.id("a"), a);
        assert_eq!((labels.text(a).as_deref(), labels.text(LabelId::NONE)), (Some("a"), None));
        assert_eq!(labels.id(""), LabelId::NONE);
        let long = labels.id(&"ß".repeat(40));
        assert_eq!(labels.text(long).as_deref(), Some("ß".repeat(32).as_str()));
        assert_eq!(labels.of_committed(a), LabelId::NONE);
        assert_eq!(Labels::new(LabelRetention::Committed).of_committed(a), a);
    }

    #[test]
    fn labels_beyond_the_limit_and_with_retention_off_are_none() {
        let labels = Labels::new(LabelRetention::Committed);
        for n in 0..LABELS_MAX {
            assert_ne!(labels.id(&n.to_string()), LabelId::NONE);
        }
        assert_eq!(labels.id("one more"), LabelId::NONE);
        assert_ne!(labels.id("7"), LabelId::NONE);
        assert_eq!(Labels::new(LabelRetention::Off).id("a"), LabelId::NONE);
    }
}
