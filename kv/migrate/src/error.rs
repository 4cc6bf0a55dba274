//! The reasons for which old data is not migrated.

use std::io;
use std::path::{Path, PathBuf};

use seriatim_core::{StoreName, WritePointer};
use seriatim_kv::BoxError;

/// Why old data cannot be read or replaced. No error has changed that data.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The database has today's format.
    #[error("the database has today's format already, so there is nothing to migrate: use it as it is")]
    Current,
    /// No store has anything.
    #[error("the stores hold no database: check their addresses")]
    Empty,
    /// The data is in a state that only the last release with the old formats can end.
    #[error("{state}: run `seriatim {command}` with the binary of release f4a505e4, and then repeat this command")]
    Unfinished {
        /// What was found.
        state: String,
        /// The words of the command that ends this state.
        command: &'static str,
    },
    /// The stores do not belong to each other or to the sequencer.
    #[error(
        "store {store} {problem}: check the stores file and --addr. If they are right, `seriatim tables status` of \
         release f4a505e4 names the remedy"
    )]
    Mismatch {
        /// The store that does not fit.
        store: StoreName,
        /// The rest of a sentence about the store.
        problem: String,
    },
    /// A file of an embedded store fails a check.
    #[error(
        "{} is damaged or missing: {why}. Put back an intact copy of the directory, or run `seriatim tables status \
         --data DIR` of release f4a505e4, which repairs what a crash has left, and names the remedy for other damage",
        file.display()
    )]
    DamagedStore {
        /// The file.
        file: PathBuf,
        /// The check that it fails.
        why: String,
    },
    /// The log of an embedded database cannot be opened.
    #[error(
        "cannot read the log in {}: {why}. If it is damaged or missing, put back an intact copy of the directory, or follow \
         what `seriatim tables status --data DIR` of release f4a505e4 says, with that release's binary",
        log.display()
    )]
    UnreadableLog {
        /// The folder of the log.
        log: PathBuf,
        /// The failure with its causes.
        why: String,
    },
    /// A file of an older backup is not the one that was written.
    #[error("{} is damaged, or belongs to another backup: use an intact copy", .0.display())]
    DamagedBackup(PathBuf),
    /// Another process has the directory open.
    #[error("{} is in use: stop the program that has it open, and repeat the command", .0.display())]
    Locked(PathBuf),
    /// The rows have changed between two reads.
    #[error("the database is still being written to: stop all its programs and cleaners, and repeat the command")]
    Changed,
    /// A store has a version whose transaction may still commit.
    #[error(
        "store {store} has a write of transaction {tx}, which has not ended: stop all programs of the database, wait \
         until `seriatim tx ls` no longer shows that transaction, and repeat the command"
    )]
    StillOpen {
        /// The store.
        store: StoreName,
        /// The transaction.
        tx: WritePointer,
    },
    /// The request cannot be met. The text has the way out.
    #[error("{0}")]
    Refused(String),
    /// A store has failed, or holds bytes that no release writes.
    #[error("store {store}: {cause}")]
    Store {
        /// The store.
        store: StoreName,
        /// The failure.
        cause: BoxError,
    },
    /// The sequencer has failed.
    #[error("read the sequencer: {0}")]
    Sequencer(BoxError),
    /// A call to the file system has failed.
    #[error("{action} {}: {cause}", file.display())]
    Io {
        /// The call, as a verb.
        action: &'static str,
        /// Its file or folder.
        file: PathBuf,
        /// The failure.
        cause: io::Error,
    },
    /// The receiver of the rows has failed.
    #[error("{0}")]
    Receiver(BoxError),
}

pub(crate) fn failed_to(action: &'static str, file: &Path) -> impl FnOnce(io::Error) -> Error {
    move |cause| Error::Io { action, file: file.to_owned(), cause }
}

pub(crate) fn in_store<E: Into<BoxError>>(store: &StoreName) -> impl FnOnce(E) -> Error {
    move |cause| Error::Store { store: store.clone(), cause: cause.into() }
}

pub(crate) fn mismatch(store: &StoreName, problem: impl Into<String>) -> Error {
    Error::Mismatch { store: store.clone(), problem: problem.into() }
}

pub(crate) fn interrupted_conversion() -> Error {
    let state = "a conversion of the database was interrupted".into();
    Error::Unfinished { state, command: "tables convert --yes" }
}

pub(crate) fn interrupted_upgrade(store: &StoreName) -> Error {
    let state = format!("an upgrade of store {store} was interrupted");
    Error::Unfinished { state, command: "tables upgrade --yes" }
}
