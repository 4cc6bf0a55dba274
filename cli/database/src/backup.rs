//! A backup: copies of the tables and the feed since then, from which any moment can be restored.
//!
//! | file | job |
//! |---|---|
//! | `backup/catalog.rs` | the list of a backup's files |
//! | `backup/blocks.rs` | the bytes of copies and of entries |
//! | `backup/moment.rs` | a moment, as an operator writes it |
//! | `backup/ranges.rs` | the moments that can be restored |
//! | `backup/reader.rs` | reading a backup as of one moment, and verifying all of it |
//! | `backup/writer.rs` | the lock, and the order in which files become durable |
//! | `backup/retention.rs` | when a new copy is due, and what is pruned |
//! | `backup/appender.rs` | appending the feed's entries |
//! | `backup/copying.rs` | taking a copy while the feed is appended |
//! | `backup/update.rs` | bringing a backup up to date once, and the dry run |
//! | `backup/follow.rs` | keeping a backup up to date through failures |
//! | `backup/background.rs` | the flags and the thread with which `tables serve` does that |
//! | `backup/report.rs` | the command's output |
//! | `backup/tests.rs` | tests against a model, with damaged files, and with killed writers |

mod appender;
pub(crate) mod background;
mod blocks;
pub mod catalog;
pub mod copying;
pub mod follow;
mod moment;
pub mod ranges;
mod reader;
pub mod report;
pub mod retention;
#[cfg(test)]
mod tests;
pub mod update;
pub mod writer;

pub use self::moment::Moment;
pub use self::reader::{Backup, Source};
pub use self::update::bring_up_to_date;
pub use self::writer::CopyWriter;
pub use crate::files::Damaged;
