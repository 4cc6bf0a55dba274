//! A backup: copies of the tables and the feed since then, from which any moment can be restored.
//!
//! | file | job |
//! |---|---|
//! | `location.rs` | the directory or the bucket, and its four operations |
//! | `names.rs`, `blocks.rs` | the names of the files; the bytes of copies and of entries |
//! | `catalog.rs`, `holders.rs` | what a backup consists of; the places of the feed's readers |
//! | `head.rs` | the steps in which a backup advances, and finding the newest; format 2 |
//! | `moment.rs`, `ranges.rs` | a moment, as an operator writes it; the moments that can be restored |
//! | `reader.rs`, `saved_feed.rs` | reading the rows as of one moment, and verifying; the feed of that moment |
//! | `writer.rs`, `copy_files.rs` | making a step, and merging small files; the files of a copy |
//! | `retention.rs`, `pauses.rs` | when a new copy is due, and what is pruned; how far the clock is trusted |
//! | `sweep.rs` | noticing missing files, and removing unneeded ones |
//! | `ownership.rs`, `claim.rs` | which database may write a backup; which of its processes does |
//! | `appender.rs`, `copying.rs` | appending the feed's entries; taking a copy meanwhile |
//! | `settings.rs`, `requests.rs` | how a backup is kept; what a command asks of another writer |
//! | `update.rs`, `report.rs` | bringing a backup up to date once, and the dry run; the command's output |
//! | `follow.rs` | keeping a backup up to date through failures |
//! | `standby.rs`, `maintenance.rs` | watching another writer; the search for damage between rounds |
//! | `background.rs`, `health.rs` | the thread of a table server, and its checks at the start; its alarms |
//! | `files.rs`, `lead.rs` | the bytes of a row; how far a database's time is from the real time |
//! | `paths.rs`, `observer.rs` | which directories may take a backup or a restore; telling an operator of progress |
//! | `tests.rs` | tests against a model, with damaged files, and with killed writers |
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]
// Only the binaries of Seriatim use this crate.
#![doc(hidden)]

mod appender;
pub mod background;
mod blocks;
pub mod catalog;
mod claim;
mod copy_files;
pub mod copying;
pub mod files;
pub mod follow;
mod head;
mod health;
mod holders;
pub mod lead;
mod location;
mod maintenance;
mod moment;
mod names;
mod observer;
mod ownership;
pub mod paths;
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
pub use self::files::Damaged;
pub use self::location::Location;
pub use self::moment::Moment;
pub use self::observer::Observer;
pub use self::reader::{Backup, Source};
pub use self::saved_feed::SavedFeed;
pub use self::update::bring_up_to_date;
pub use self::writer::{check_location, check_outside_data};
