//! Goes on with a log that has lost its end, at an operator's word.
//!
//! The lost records may have held acknowledged commits, begins and pointer windows. So a standalone sequencer goes on as after a
//! [restore](super::restoration): every pointer that it can have issued is excluded. Its feeds fork as those of a copied directory do,
//! so a store that has a lost commit is refused and keeps that commit. A member gets the lost entries from its leader instead.
//!
//! The log notes the loss before it is written to, and that note goes only when the exclusion is durable. After a crash, a failed sync or a
//! full disk in between, the directory is still refused, and the operator repeats the command.

use std::time::Duration;

use seriatim_core::Published;
use seriatim_wal::{Log, Loss, OpenError, Options as LogOptions, Recovered, Storage};

use super::cut_log::find_loss;
use super::exclusion::abandon_future;
use super::restoration::{close_log, write_events};
use super::saved_state::replay_offline;
use crate::clock::{Clock, Now, SystemClock};
use crate::failure::StartError;
use crate::history::History;
use crate::options::Options;
use crate::run::stamp;

/// What [`accept_loss`] has found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEnd {
    /// The evidence that the log went on; `None` if the log is whole.
    pub loss: Option<Loss>,
    /// The number of the last commit that the log has.
    pub commits: u64,
}

/// Why [`accept_loss`] leaves the log as it is.
enum Unchanged {
    Found(LogEnd),
    Failed(StartError),
}

impl<E: Into<StartError>> From<E> for Unchanged {
    fn from(error: E) -> Unchanged {
        Unchanged::Failed(error.into())
    }
}

/// Lets a standalone sequencer whose log has lost its end start again, without the lost commits. Changes nothing if the
/// log is whole, or if `confirm` returns false. A later loss is refused again.
///
/// # Errors
/// If the directory belongs to a member, or cannot be read or written.
pub fn accept_loss<S: Storage>(
    storage: S,
    options: &Options,
    confirm: impl FnOnce(&LogEnd) -> bool,
) -> Result<LogEnd, StartError> {
    let history_files = storage.history();
    let examine = |recovered: &Recovered| -> Result<(Published, LogEnd), Unchanged> {
        let replayed = replay_offline(recovered, |_| ())?;
        #[cfg(feature = "cluster")]
        if replayed.raft_state.member()?.is_some() {
            return Err(StartError::IsMember.into());
        }
        let published = replayed.published;
        let loss = find_loss(recovered, &History::open(history_files), &published);
        let end = LogEnd { loss, commits: published.csn().0 };
        if end.loss.is_some() && confirm(&end) { Ok((published, end)) } else { Err(Unchanged::Found(end)) }
    };
    match Log::try_open_with(storage, LogOptions { allows_loss: true, ..options.log.clone() }, examine) {
        Ok((log, _, (published, end))) => exclude_lost(log, &published).map(|()| end),
        Err(Unchanged::Found(end)) => Ok(end),
        Err(Unchanged::Failed(error)) => Err(error),
    }
}

fn exclude_lost<S: Storage>(mut log: Log<S>, published: &Published) -> Result<(), StartError> {
    // The log itself does not know of a loss that only the history shows.
    log.mark_incomplete().map_err(|source| unnoted(&log, source))?;
    let now_ms = SystemClock::default().wall_ms();
    let reserved = published.first_free().max(published.window_end());
    let mut events = abandon_future(published, reserved, log.random().max(1), now_ms);
    events.extend((!published.feeds().is_empty()).then(Published::copy_event));
    let stamp =
        stamp(published.csn(), 0, Now { wall_ms: now_ms, sequencer: published.time(), monotonic: Duration::ZERO });
    write_events(&mut log, &events, &stamp)?;
    close_log(&mut log, &stamp)?;
    end_loss(&mut log)
}

/// Removes the note of a loss, if the log has one.
pub(super) fn end_loss<S: Storage>(log: &mut Log<S>) -> Result<(), StartError> {
    log.mark_complete().map_err(|source| unnoted(log, source))
}

fn unnoted<S: Storage>(log: &Log<S>, source: std::io::Error) -> StartError {
    OpenError::Io { action: "change the note of a loss in", file: log.storage().directory(), source }.into()
}
