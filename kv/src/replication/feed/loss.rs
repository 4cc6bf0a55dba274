//! The *notice of a loss*: the entry that a rebuild commits after it has changed rows without any entry in the feed,
//! because an operator has accepted that they are lost.
//!
//! Everybody who has a copy of such rows must learn of that. A process that meets the notice drops its earlier
//! entries, its cached rows, its running totals and its catalog (`mirror.rs`). A consumer gets the same error as after a
//! restore (`follower.rs`). Earlier releases take the notice for the database's own bookkeeping, and only drop their
//! cached rows.
//!
//! ```text
//! FF×8 'l'   an empty value
//! ```
//!
//! The notice is an entry and no new timeline, so that the protocol needs no change.

use std::sync::LazyLock;

use super::entry::encode_put;
use crate::rows::reserved;

const TAG: u8 = b'l';
static ROW: LazyLock<Vec<u8>> = LazyLock::new(|| reserved::row(TAG, &[]));
static ENTRY: LazyLock<Vec<u8>> = LazyLock::new(|| encode_put(&ROW, &[]));

/// The bytes of the entry.
pub(crate) fn notice() -> &'static [u8] {
    &ENTRY
}

/// Whether this is the reserved row that the notice writes.
pub(crate) fn is_row(row: &[u8]) -> bool {
    *row == **ROW
}
