//! A backup: copies of the tables and the feed since then, from which any moment can be restored.
//!
//! | file | job |
//! |---|---|
//! | `backup/location.rs` | the directory or the bucket, and its four operations |
//! | `backup/names.rs`, `backup/blocks.rs` | the names of the files; the bytes of copies and of entries |
//! | `backup/catalog.rs`, `backup/holders.rs` | what a backup consists of; the places of the feed's readers |
//! | `backup/head.rs` | the steps in which a backup advances, and finding the newest; format 2 |
//! | `backup/moment.rs`, `backup/ranges.rs` | a moment, as an operator writes it; the moments that can be restored |
//! | `backup/reader.rs`, `backup/saved_feed.rs` | reading the rows as of one moment, and verifying; the feed of that moment |
//! | `backup/writer.rs`, `backup/copy_files.rs` | making a step, and merging small files; the files of a copy |
//! | `backup/retention.rs`, `backup/pauses.rs` | when a new copy is due, and what is pruned; how far the clock is trusted |
//! | `backup/sweep.rs` | noticing missing files, and removing unneeded ones |
//! | `backup/ownership.rs`, `backup/claim.rs` | which database may write a backup; which of its processes does |
//! | `backup/appender.rs`, `backup/copying.rs` | appending the feed's entries; taking a copy meanwhile |
//! | `backup/settings.rs`, `backup/requests.rs` | how a backup is kept; what a command asks of another writer |
//! | `backup/update.rs`, `backup/report.rs` | bringing a backup up to date once, and the dry run; the command's output |
//! | `backup/follow.rs` | keeping a backup up to date through failures |
//! | `backup/standby.rs`, `backup/maintenance.rs` | watching another writer; the search for damage between rounds |
//! | `backup/background.rs`, `backup/health.rs` | the flags and the thread of `tables serve`; its alarms |
//! | `backup/tests.rs` | tests against a model, with damaged files, and with killed writers |

mod appender;
pub(crate) mod background;
mod blocks;
pub mod catalog;
mod claim;
mod copy_files;
pub mod copying;
pub mod follow;
mod head;
mod health;
mod holders;
mod location;
mod maintenance;
mod moment;
mod names;
mod ownership;
mod pauses;
pub mod ranges;
mod reader;
pub mod report;
mod requests;
pub mod retention;
mod saved_feed;
pub mod settings;
mod standby;
mod sweep;
#[cfg(test)]
mod tests;
pub mod update;
mod writer;

pub use self::copy_files::CopyWriter;
pub use self::location::Location;
pub use self::moment::Moment;
pub use self::reader::{Backup, Source};
pub use self::saved_feed::SavedFeed;
pub use self::update::bring_up_to_date;
pub use self::writer::{check_location, check_outside_data};
pub use crate::files::Damaged;
