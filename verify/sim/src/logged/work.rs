//! The kinds of work of a logged database's callers.

/// What a caller does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Work {
    Transfer,
    /// Puts or deletes hot items, and emits a message.
    Put,
    /// Writes all items, in several pieces and steps.
    PutAll,
    /// Scans a range of items, and deletes those that it finds.
    DeleteRange,
    /// Puts a key with a time to live.
    Expire,
    /// Puts a session, mostly with a deadline of its own, or deletes it.
    Renew,
    /// Empties or drops a table.
    Clear,
    /// Mostly scans some comments in a serializable transaction, and then writes.
    Comment,
    Add,
    /// Decides a few transactions with conditions together.
    Round,
    /// Sets or deletes a counter.
    Set,
    /// Reads and scans one snapshot, sometimes for long.
    View,
    /// Reads a counter again and again in one transaction, while it is folded.
    Watch,
}
