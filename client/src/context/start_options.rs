//! Options of one transaction in a context.

use std::sync::Arc;

use seriatim_types::{BeginOptions, Isolation, Kind, Visibility};

use crate::context::keyed_changes::KEY_BYTES_MAX_DEFAULT;

/// How a transaction commits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum CommitForm {
    /// Check, flush, then commit by digest. It takes one more round trip, but most conflicts cost no store writes.
    #[default]
    TwoSteps,
    /// Flush, then commit. It saves a round trip, but a conflict has to roll back the writes.
    OneStep,
}

/// Options of a transaction in a context. There is no `deferred`, because participants flush before the commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartOptions {
    /// SHORT or LONG. A LONG transaction reports no changes, and becomes invalid if it is aborted. Default SHORT.
    pub kind: Kind,
    /// Timeout in ms, with the limits of [`BeginOptions`]. Nothing is flushed after the deadline. `None` uses the
    /// sequencer's default for the kind; the context does not know that setting, and assumes 30 s for SHORT and 24 h
    /// for LONG.
    pub timeout_ms: Option<u64>,
    /// Stays open when the client disconnects, until its deadline. Default false.
    pub detached: bool,
    /// Shown in transaction lists, and in the errors of transactions that lose a conflict to this one. Cut to 64 bytes.
    /// Default: the client's label.
    pub label: Option<Arc<str>>,
    /// Whether reads and marks are sent and checked as well. Default [`Isolation::Snapshot`]: they are not.
    pub isolation: Isolation,
    /// Which of their own writes the participants read. Default [`Visibility::Snapshot`].
    pub visibility: Visibility,
    /// Default [`CommitForm::TwoSteps`].
    pub form: CommitForm,
    /// Size limit for the keys that participants report, including duplicates. Keys are kept until the commit is
    /// decided, so that a conflict can name its key. Over the limit, the commit fails with
    /// [`Error::KeysTooLarge`](crate::Error::KeysTooLarge) before it flushes. Default [`KEY_BYTES_MAX_DEFAULT`], 64
    /// MiB.
    pub key_bytes_max: u64,
}

impl Default for StartOptions {
    fn default() -> StartOptions {
        StartOptions {
            kind: Kind::default(),
            timeout_ms: None,
            detached: false,
            label: None,
            isolation: Isolation::default(),
            visibility: Visibility::default(),
            form: CommitForm::default(),
            key_bytes_max: KEY_BYTES_MAX_DEFAULT,
        }
    }
}

impl StartOptions {
    /// The options to send to the sequencer.
    pub(crate) fn begin(&self) -> BeginOptions {
        BeginOptions { kind: self.kind, timeout_ms: self.timeout_ms, detached: self.detached, deferred: false }
    }
}
