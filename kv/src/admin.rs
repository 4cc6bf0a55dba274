//! The work on a whole database behind the operator's `seriatim tables` commands.
//!
//! A backup, a conversion or an export needs what a transaction hides: raw rows with their versions, tables whose names
//! the program does not know, and stores that are not yet or no longer in service. The binary parses the command, opens
//! a `Db`, and calls a function of this folder. That function checks the request, takes the command's steps in order
//! with the rest of the crate, and reports progress through a callback. Transactions never pass through here.
//!
//! | file | job |
//! |---|---|
//! | `admin/backup.rs` | copies one snapshot out of the stores, and loads such a copy into stores |
//! | `admin/backup/clearing.rs` | clearing a direct database's stores for a restore |
//! | `admin/backup/copier.rs` | reads the rows of a logged database as they are stored, for a backup |
//! | `admin/backup/tap.rs` | a backup's calls to the sequencer: entries, its holder, and how recent it is |
//! | `admin/convert.rs` | the plan and the steps that turn a direct database into a logged one |
//! | `admin/convert/direct.rs` | reads the direct rows during a conversion |
//! | `admin/upgrade.rs` | the plan and the steps that take stores from the first layout to the second |
//! | `admin/upgrade/partition.rs` | copies and compares one partition during an upgrade |
//! | `admin/upgrade/waiting.rs` | the copies that share one wait for durability before their originals are dropped |
//! | `admin/upgrade/walk.rs` | reads every version in a partition |
//! | `admin/upgrade/error.rs` | the errors of an upgrade |
//! | `admin/change_stores.rs` | the methods of `Db` that add and remove stores |
//! | `admin/salvage.rs` | reads the rows of a logged database whose sequencer is lost |
//! | `admin/running.rs` | opens the database of a running table server, and moves an embedded one to other stores |
//! | `admin/moved_stores.rs` | the file in which an embedded database keeps the addresses of those stores |
//! | `admin/transfer.rs` | what import and export need beyond transactions |
//! | `admin/history.rs` | what the sequencer's history alone proves about earlier rows, for a put-back |
//! | `admin/selection.rs` | the tables and keys to which an export or a restore is limited |
//! | `admin/stores_file.rs` | reads the TOML file with the stores' names and addresses |
//!
//! Change this folder to alter what such a command checks, copies or does in which order. Flags, printed output and the
//! formats of backup and export files belong to `cli/`. Filling the partitions of a logged database belongs to
//! `logged/setup/`, moving partitions between stores to `logged/moves/`, and `attach` and `detach` to `identity/`.

pub mod backup;
pub(crate) mod change_stores;
pub mod convert;
pub mod history;
#[cfg(feature = "_servers")]
pub(crate) mod moved_stores;
#[cfg(feature = "client")]
pub mod running;
pub mod salvage;
mod selection;
#[cfg(feature = "_servers")]
pub mod stores_file;
pub mod transfer;
pub mod upgrade;
