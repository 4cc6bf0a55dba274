//! The work on a whole database behind the operator's `seriatim tables` commands.
//!
//! A backup or an export needs what a transaction hides: raw rows with their versions, tables whose names
//! the program does not know, and stores that are not yet or no longer in service. The binary parses the command, opens
//! a `Db`, and calls a function of this folder. That function checks the request, takes the command's steps in order
//! with the rest of the crate, and reports progress through a callback. Transactions never pass through here.
//!
//! | file | job |
//! |---|---|
//! | `admin/backup.rs` | loads a backup into stores, and gives the restored database its identity |
//! | `admin/backup/copier.rs` | reads the rows of a database as they are stored, for a backup |
//! | `admin/backup/tap.rs` | a backup's calls to the sequencer: entries, its holder, and how recent it is |
//! | `admin/change_stores.rs` | the methods of `Db` that add and remove stores |
//! | `admin/salvage.rs` | reads the rows of a database whose sequencer is lost |
//! | `admin/running.rs` | opens the database of a running table server, and moves an embedded one to other stores |
//! | `admin/transfer.rs` | what import and export need beyond transactions |
//! | `admin/history.rs` | what the sequencer's history alone proves about earlier rows, for a put-back |
//! | `admin/selection.rs` | the tables and keys to which an export or a restore is limited |
//! | `admin/backup/loader.rs` | writes the rows and entries of a backup into partitions that are not in service |
//! | `admin/backup/oversized.rs` | the keys of a backup that are too long for the new stores |
//! | `admin/backup/restore.rs` | the steps before and after that loading, for a database that is not open yet |
//! | `admin/rebuild.rs` | brings a lost store or partition back, from a backup and the feed's history |
//!
//! Change this folder to alter what such a command checks, copies or does in which order. Flags, printed output and the
//! formats of backup and export files belong to `cli/`. Moving partitions between stores belongs to
//! `replication/moves/`.

pub mod backup;
pub(crate) mod change_stores;
pub mod history;
pub mod rebuild;
#[cfg(feature = "client")]
pub mod running;
pub mod salvage;
mod selection;
pub mod transfer;
