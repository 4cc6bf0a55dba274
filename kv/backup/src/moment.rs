//! The moment as of which a command reads a backup, as an operator writes it.

use std::str::FromStr;

use seriatim_core::CommitNumber;
use seriatim_core::feed::FeedPosition;
use seriatim_net::{Clock, SystemClock};
use seriatim_values::time_arg::{TimeArg, TimeArgError};

/// A moment in the life of a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Moment {
    /// The last moment that the backup has.
    #[default]
    End,
    /// The state with all commits up to this time, in ms since the Unix epoch. A relative time is fixed when it is
    /// parsed.
    Time(u64),
    /// The state right after the commit with this number.
    Commit(u64),
    /// The same, on one timeline.
    Position(FeedPosition),
}

/// A text that is no [`Moment`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MomentError {
    #[error("{0:?} is not a commit number: write it as in commit:1207")]
    Commit(String),
    #[error("{0:?} names no commit: after before:, write commit:N or a position that `seriatim feed follow` shows")]
    Before(String),
    #[error("{0}. For a commit, write commit:N or a position of the feed")]
    Time(TimeArgError),
}

impl Moment {
    /// The state right before the commit that this moment names. `None` if it names no commit.
    fn before_commit(self) -> Option<Moment> {
        match self {
            Moment::Commit(commit) => Some(Moment::Commit(commit.checked_sub(1)?)),
            Moment::Position(position) => {
                let csn = CommitNumber(position.csn.0.checked_sub(1)?);
                Some(Moment::Position(FeedPosition { csn, ..position }))
            }
            Moment::End | Moment::Time(_) => None,
        }
    }
}

impl FromStr for Moment {
    type Err = MomentError;

    fn from_str(text: &str) -> Result<Moment, MomentError> {
        if text == "end" {
            return Ok(Moment::End);
        }
        if let Some(undone) = text.strip_prefix("before:") {
            let earlier = undone.parse().ok().and_then(Moment::before_commit);
            return earlier.ok_or_else(|| MomentError::Before(undone.to_owned()));
        }
        if let Some(number) = text.strip_prefix("commit:") {
            // `jq` prints a number of 64 bits as a string, with its quotes.
            return number
                .trim()
                .trim_matches('"')
                .parse()
                .map(Moment::Commit)
                .map_err(|_| MomentError::Commit(number.to_owned()));
        }
        if let Ok(position) = text.parse() {
            return Ok(Moment::Position(position));
        }
        let time: TimeArg = text.parse().map_err(MomentError::Time)?;
        Ok(Moment::Time(time.pointer(SystemClock::default().wall_ms()).ms_since_epoch()))
    }
}
