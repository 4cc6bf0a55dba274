//! Reads tables in the formats that nothing else opens, for `seriatim tables migrate`. Not a stable API.
//!
//! There are three such formats, whose bytes `FORMAT.md` describes. Release `f4a505e4` is the last that writes them.
//!
//! | format | what holds the committed rows |
//! |---|---|
//! | a direct database | the versions that the sequencer's snapshot sees, and the pending atomic batches |
//! | layout 1 | each row's newest version, and the feed's entries that a partition lacks |
//! | an older backup | its rows, and the pending atomic batches in its image of the sequencer |
//!
//! Each becomes an [`OldDatabase`], which hands out its rows as a backup does. So the code that fills the new database
//! is that of `tables restore` and `tables rebuild`. Nothing here writes to old data: a migration needs no fence and no
//! cancellation, and a killed one starts over.
//!
//! | file | job |
//! |---|---|
//! | `recognition.rs` | finds out which format some stores have |
//! | `database.rs` | [`OldDatabase`]: turns the rows of any old format into those of a backup |
//! | `direct.rs`, `direct/` | direct databases: the rows, the checks that stores and sequencer belong together, and batches |
//! | `first_layout.rs` | logged databases with a store in layout 1 |
//! | `older_backup.rs` | the files of an older backup |
//! | `store.rs`, `store/` | the bytes in the embedded store, Redis and PostgreSQL, and which format a store has |
//! | `sequencer.rs` | the state and the feed of the old database's sequencer |
//! | `directory.rs` | puts a new embedded database into the place of the old one |
//! | `error.rs` | the refusals, each with its way out |
#![forbid(unsafe_code)]

mod database;
mod direct;
mod directory;
mod error;
mod first_layout;
mod older_backup;
mod recognition;
mod sequencer;
mod store;

pub use self::database::{Format, Leftovers, OldDatabase, TableSize};
pub use self::directory::{Directory, KEPT_FOLDER};
pub use self::error::Error;
pub use self::older_backup::OlderBackup;
