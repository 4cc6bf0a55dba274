//! Confines damage to the files of a store to the rows that were in the damaged blocks.
//!
//! A read, a compaction or the background verification (`tree/scrub.rs`) finds a damaged table. The tree's worker then
//! replaces that table with a copy of its intact blocks. Afterwards all files are sound, so compactions go on.
//!
//! | content of the damaged blocks | consequence |
//! |---|---|
//! | an index, a filter or the properties | It is made anew. |
//! | headers, the manifest, or reserved rows such as the kinds of tables | They come from a *spare* copy. |
//! | garbage records | They are dropped. Garbage collection also searches for rows without a record. |
//! | rows of tables | Their range is recorded as a *loss*. Reads that the loss may concern fail until it ends. |
//!
//! `seriatim-kv` ends a loss, after it has written the rows again from the history or a backup, or on an operator's
//! word.
//!
//! **Crashes.** The loss is durable before the manifest that lacks the damaged table. A crash in between leaves a loss
//! beside that table, which is then found damaged again. The rows of a repair are durable before their loss is deleted.
//!
//! | file in `damage/` | job |
//! |---|---|
//! | `salvage.rs` | replacing a damaged table |
//! | `spare.rs` | the spare copies of the manifest and of the vital keys |
//! | `loss.rs` | the record of a loss, and which reads it fails |
//! | `opening.rs` | mending the files without which the tree would not open |
//! | `calls.rs` | repeating a call that has met damage; the calls that end a loss |
//! | `recount.rs` | counting the older versions anew after a loss |

mod calls;
pub(super) mod loss;
pub(super) mod opening;
mod recount;
pub(super) mod salvage;
pub(super) mod spare;

/// The name of the calls that end a loss, in the message of a `StoreError`.
const REPAIR: &str = "repair lost rows";

#[cfg(test)]
mod tests;
