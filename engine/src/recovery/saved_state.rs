//! Offline access to the published state, from an image file or a data directory.

use std::io;

use seriatim_core::{ImageError, Limits, OUTCOMES_MAX_DEFAULT, Published};
use seriatim_wal::{ImageFile, ImageFileError, Inspection, Recovered};
use seriatim_wire::SequencerId;

use super::cut_log::refuse_loss;
use super::{Replayed, replay};
use crate::clock::SystemClock;
use crate::failure::StartError;
use crate::history::History;
use crate::options::Options;

/// A published state.
pub struct SavedState {
    /// The sequencer ID.
    pub store: SequencerId,
    /// The last record of the log whose effect it holds.
    pub lsn: u64,
    /// When the group with that record was written, in ms since the Unix epoch; 0 if no record was.
    pub written_ms: u64,
    /// The Raft term of its writer.
    pub token: u64,
    /// The state.
    pub published: Published,
}

/// Why an image file cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SavedStateError {
    /// The file is not an image, or is damaged.
    #[error(transparent)]
    File(#[from] ImageFileError),
    /// The file is intact, but its content cannot be decoded.
    #[error(transparent)]
    Content(#[from] ImageError),
    /// See [`seriatim_quorum::raft::Malformed`].
    #[cfg(feature = "cluster")]
    #[error(transparent)]
    Member(#[from] seriatim_quorum::raft::Malformed),
}

impl SavedState {
    /// Reads an image file of any version up to this one. Every byte is checked.
    ///
    /// # Errors
    /// See [`SavedStateError`].
    pub fn read(file: &[u8]) -> Result<SavedState, SavedStateError> {
        let ImageFile { store, covers, token, created_ms, content } = ImageFile::read(file)?;
        #[cfg(feature = "cluster")]
        let content = seriatim_quorum::raft::state_of(content)?;
        let published = Published::load_image(content, OUTCOMES_MAX_DEFAULT)?;
        Ok(SavedState { store: SequencerId(store.0), lsn: covers.0, written_ms: created_ms, token, published })
    }

    /// Replays a directory up to its last durable record, with the code of recovery. `each` gets the number of commits
    /// after every group. For a cluster member the result includes the entries known to be committed. Later entries
    /// must replay too, since the member applies them once they are committed.
    ///
    /// # Errors
    /// If the image or a record cannot be decoded, or is inconsistent with the state before it, or if the log has lost its
    /// end. A start would fail too.
    pub fn replay(recovered: &Recovered, each: impl FnMut(u64)) -> Result<SavedState, StartError> {
        SavedState::replay_beside(recovered, &History::default(), each)
    }

    /// As [`SavedState::replay`], and also compares the log with the history in its directory, as a start does.
    ///
    /// # Errors
    /// Also if the history has a commit that the log lacks.
    pub fn verify(recovered: &Recovered, directory: &Inspection) -> Result<SavedState, StartError> {
        SavedState::replay_beside(recovered, &History::open(Some(directory.history())), |_| ())
    }

    fn replay_beside(
        recovered: &Recovered,
        history: &History,
        mut each: impl FnMut(u64),
    ) -> Result<SavedState, StartError> {
        let replayed = replay_offline(recovered, &mut each)?;
        refuse_loss(recovered, history, &replayed)?;
        let published = replayed.published;
        #[cfg(feature = "cluster")]
        let published = super::member::replay_entries(published, &replayed.raft_state, recovered.store, each)?;
        let stamp = recovered.last_stamp.unwrap_or_default();
        Ok(SavedState {
            store: SequencerId(recovered.store.0),
            lsn: recovered.durable.0,
            written_ms: stamp.commit_time_ms,
            token: stamp.token,
            published,
        })
    }

    /// Writes it as an image file.
    ///
    /// # Errors
    /// If writing to `out` fails.
    pub fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        let content = self.published.save_image();
        ImageFile {
            store: seriatim_wal::SequencerId(self.store.0),
            covers: seriatim_wal::Lsn(self.lsn),
            token: self.token,
            created_ms: self.written_ms,
            content: &content,
        }
        .write(out)
    }
}

/// Replays a log for a caller that decides no commit, for which the smallest conflict index will do.
pub(super) fn replay_offline(recovered: &Recovered, each: impl FnMut(u64)) -> Result<Replayed, StartError> {
    let limits = Limits { conflict_index_bytes: 64, winners: 1, ..Limits::default() };
    let options = Options { limits, ..Options::default() };
    replay(recovered, &History::default(), &options, &SystemClock::default(), each)
}
