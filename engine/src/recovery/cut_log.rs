//! Refuses a log that has lost its end.

use seriatim_core::Published;
use seriatim_wal::{Loss, Recovered};

use super::Replayed;
use crate::failure::StartError;
use crate::history::History;

/// Refuses a log that has lost its end, unless other members can make up for that.
pub(super) fn refuse_loss(recovered: &Recovered, history: &History, replayed: &Replayed) -> Result<(), StartError> {
    #[cfg(feature = "cluster")]
    if let Some(member) = replayed.raft_state.member()? {
        let Some(loss) = recovered.loss.clone() else { return Ok(()) };
        let reach = seriatim_quorum::raft::Reach::Everything;
        let known = replayed.raft_state.replay::<StartError>(recovered.store, reach, |_| Ok(()))?;
        return if known.members().voters().eq([member]) { Err(StartError::OnlyVoterCut(loss)) } else { Ok(()) };
    }
    find_loss(recovered, history, &replayed.published).map_or(Ok(()), |loss| Err(recovered.refusal(loss).into()))
}

/// The evidence of a loss in the log of a standalone sequencer, or in its history.
pub(super) fn find_loss(recovered: &Recovered, history: &History, published: &Published) -> Option<Loss> {
    let log = published.csn().0;
    let behind_history = || history.last_beyond(published).map(|last| Loss::BehindHistory { log, history: last.0 });
    recovered.loss.clone().or_else(behind_history)
}
