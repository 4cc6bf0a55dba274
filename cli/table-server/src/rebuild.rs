//! What `tables rebuild` shares with a table server, which rebuilds a missing partition by itself (`rebuild/healer.rs`).

pub(crate) mod healer;

use std::error::Error;

use seriatim_kv::Db;
use seriatim_kv::backup::BackupSource;
use seriatim_kv::rebuild::{self, Namesakes, Outcome, RebuildError, Rebuilt};

use crate::progress::Progress;
use seriatim_backup::{Backup, Location, Moment, Source};

/// Warns if `db` may have been created by mistake, in empty stores that were meant for another database. That is no
/// reason to refuse: the databases of one sequencer may well give their stores the same names.
pub fn warn_of_namesakes(db: &Db) {
    let Ok(Namesakes { own, others }) = rebuild::namesakes(db) else { return };
    if others.is_empty() {
        return;
    }
    let others = Vec::from_iter(others.iter().map(ToString::to_string)).join(", ");
    tracing::warn!(
        "these stores hold database {own}, and the sequencer has another database at other addresses: {others}. If you \
         meant the other database, correct the addresses. Only if {own} was created by mistake, in the replacements \
         for lost stores: export its rows, stop its table servers, give the stores another key-prefix or schema, and \
         check the other database's backup with `seriatim tables backups DIR --verify`. Then run `seriatim feed remove \
         {own} --yes` and `seriatim tables rebuild`"
    );
}

/// A backup up to its newest moment.
pub fn open_backup(location: &Location) -> Result<Source, Box<dyn Error>> {
    Backup::open(location)?.at(&Moment::default(), &mut Progress::new())
}

/// Fails if damaged rows have stayed unrepaired only because `source` is no longer the end of its backup. Without a history,
/// the sequencer drops the commits that follow `source` as soon as the backup has them.
pub fn refuse_if_outrun(location: &Location, source: &Source, rebuilt: &Rebuilt) -> Result<(), Box<dyn Error>> {
    let next_commit = Moment::Commit(source.extent().end.csn.0 + 1);
    let lacks_rows = rebuilt.outcome == Outcome::Incomplete && rebuilt.plan.lost.is_empty();
    if lacks_rows && Backup::open(location).is_ok_and(|backup| !backup.ends_before(&next_commit)) {
        return Err(format!(
            "the backup in {location} has grown while it was read, and the sequencer has no history of the new commits: pause \
             the writes during the repair, or give the history space; accept no loss"
        )
        .into());
    }
    Ok(())
}

/// The error that a [`RebuildError`] merely wraps, by whose type the exit code is chosen.
pub fn inner_error(error: RebuildError) -> Box<dyn Error> {
    match error {
        RebuildError::Database(error) => error.into(),
        RebuildError::Backup(error) => error,
        error => error.into(),
    }
}

/// "partition 3", or "partitions 1, 3, 5".
pub fn list(partitions: impl Iterator<Item = u16>) -> String {
    let numbers = Vec::from_iter(partitions.map(|partition| partition.to_string()));
    format!("partition{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}
