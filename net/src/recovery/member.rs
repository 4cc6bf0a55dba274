//! Recovery of a cluster member: founding or joining a cluster, restarting as a follower, and forcing a new cluster.

use seriatim_core::Published;
use seriatim_quorum::Quorum;
use seriatim_quorum::raft::{Malformed, Member, MemberId, Members, Memory, Raft, RaftOptions, Reach};
use seriatim_wal::{Log, Recovered, SequencerId, Storage};

use super::{Opened, Ready, Replayed, memory_check};
use crate::clock::{Clock, Times};
use crate::failure::StartError;
use crate::options::{ClusterStart, Options};
use crate::replay::{apply_group, replay_error};
use crate::run::idle;

pub(crate) fn memory_of_image(recovered: &Recovered) -> Result<Memory, Malformed> {
    match &recovered.image {
        Some(image) => Memory::of_image(image.bytes()).map(|(memory, _)| memory),
        None => Ok(Memory::default()),
    }
}

/// Replays all entries of a member, and returns the state up to the last one that is known to be committed.
pub(crate) fn replay_entries(
    mut published: Published,
    memory: &Memory,
    store: SequencerId,
    mut each: impl FnMut(u64),
) -> Result<Published, StartError> {
    let Some(id) = memory.member()? else { return Ok(published) };
    let known = memory.replay::<StartError>(store, Reach::Committed, |_| Ok(()))?;
    let mut committed = None;
    let all = memory.replay::<StartError>(store, Reach::Everything, |group| {
        if group.header().first > known.last() {
            committed.get_or_insert_with(|| published.clone());
        }
        apply_group(&mut published, group, |_| ()).map_err(replay_error)?;
        each(published.csn().0);
        Ok(())
    })?;
    // The only voter's disk is the majority.
    let votes_alone = [known, all].iter().all(|stands| stands.members().voters().eq([id]));
    Ok(committed.filter(|_| !votes_alone).unwrap_or(published))
}

/// Whether this start is one of a member, by the directory and by what was asked for.
pub(crate) fn is_member(replayed: &Replayed, options: &Options) -> Result<bool, StartError> {
    match (replayed.memory.member()?, &options.cluster) {
        (None, None) => Ok(false),
        (Some(_), None) => Err(StartError::IsMember),
        (None, Some(cluster)) => Ok(cluster.birth != ClusterStart::None),
        (Some(_), Some(_)) => Ok(true),
    }
}

/// Starts as a member, which at first follows.
pub(super) fn take_part<S: Storage>(
    opened: Opened<S>,
    options: &Options,
    clock: &impl Clock,
) -> Result<Ready<S>, StartError> {
    memory_check::check_tables(&options.limits)?;
    let Opened { mut log, replayed, store, shadow_replay, .. } = opened;
    let Replayed { mut published, history, report, memory } = replayed;
    let cluster = options.cluster.as_ref().ok_or(StartError::IsMember)?;
    let memory = match memory.member()? {
        Some(_) => memory,
        None => {
            // Short enough to be typed, and never met twice by the few members that a cluster ever has.
            let id = (log.random() >> 32).max(1);
            let (peers, clients, rack) = (cluster.peers.clone(), cluster.clients.clone(), cluster.rack.clone());
            let members = match cluster.birth {
                ClusterStart::Joiner if published.boot() != 0 => return Err(StartError::HasState),
                ClusterStart::Joiner | ClusterStart::None => Members::default(),
                ClusterStart::Founder => Members::founder(Member { id, peers, clients, rack, votes: true }),
            };
            Raft::found(&mut log, id, members, &published.save_image())?
        }
    };
    let mut times = Times::start(clock, published.time());
    let now = times.look(clock);
    let raft =
        Raft::start(log, memory, RaftOptions { two_racks: cluster.two_racks, plant: cluster.plant }, now.monotonic)?;
    let run = idle(&mut published, history);
    let log = Quorum::Raft(Box::new(raft));
    Ok(Ready { run, published, log, times: Some(times), store, shadow_replay, report })
}

/// What a member goes on with alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveredMember {
    /// Its name.
    pub member: MemberId,
    /// How many members the cluster had that it leaves.
    pub members: usize,
    /// Commits that it has.
    pub commits: u64,
    /// How many of them it did not know to be agreed. They count from now on.
    pub doubtful: u64,
}

/// Takes a member whose others are lost for good out of their cluster; see [`Raft::force_new`]. The next start serves alone, and
/// others may join it. Nothing is changed if `confirm` says no to what would become of it.
///
/// # Errors
/// If the directory is none of a member, or cannot be read or written.
pub fn force_new<S: Storage>(
    storage: S,
    options: &Options,
    confirm: impl FnOnce(&RecoveredMember) -> bool,
) -> Result<Option<RecoveredMember>, StartError> {
    let (mut log, recovered) = Log::open(storage, options.log.clone())?;
    let mut published = super::from_image(&recovered, options.outcomes_max)?;
    let mut memory = memory_of_image(&recovered)?;
    for group in recovered.groups() {
        memory.take(&group)?;
    }
    let member = memory.member()?.ok_or(StartError::NoMember)?;
    let store = recovered.store;
    drop(recovered);
    let mut agreed = published.csn().0;
    memory.replay::<StartError>(store, Reach::Committed, |group| {
        agreed = group.stamp().commits;
        Ok(())
    })?;
    let stands = memory.replay::<StartError>(store, Reach::Everything, |group| {
        apply_group(&mut published, group, |_| ()).map_err(replay_error)
    })?;
    let commits = published.csn().0;
    let members = stands.members().iter().count();
    let survivor = RecoveredMember { member, members, commits, doubtful: commits.saturating_sub(agreed) };
    if !confirm(&survivor) {
        return Ok(None);
    }
    Raft::force_new(&mut log, &stands, &published.save_image())?;
    Ok(Some(survivor))
}
