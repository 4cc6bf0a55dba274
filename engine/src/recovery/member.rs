//! Recovery of a cluster member: founding or joining a cluster, restarting as a follower, and forcing a new cluster.

use seriatim_core::Published;
use seriatim_quorum::Quorum;
use seriatim_quorum::raft::{Malformed, Member, MemberId, Members, Memory, Raft, RaftOptions, Reach};
use seriatim_wal::{Group, Log, Options as LogOptions, Recovered, SequencerId, Storage};

use super::exclusion::{abandon_future, start_timelines};
use super::loss::end_loss;
use super::saved_state::SavedState;
use super::{Opened, Ready, Replayed, memory_check};
use crate::clock::{Clock, SystemClock, Times};
use crate::failure::{Failure, StartError};
use crate::history::History;
use crate::options::{ClusterStart, Options};
use crate::replay::{apply_group, replay_error};
use crate::run::idle;

pub(crate) fn raft_state_of_image(recovered: &Recovered) -> Result<Memory, Malformed> {
    match &recovered.image {
        Some(image) => Memory::of_image(image.bytes()).map(|(raft_state, _)| raft_state),
        None => Ok(Memory::default()),
    }
}

/// Replays all entries of a member, and returns the state up to the last one that is known to be committed.
pub(crate) fn replay_entries(
    mut published: Published,
    raft_state: &Memory,
    store: SequencerId,
    mut each: impl FnMut(u64),
) -> Result<Published, StartError> {
    if raft_state.member()?.is_none() {
        return Ok(published);
    }
    let (is_doubtful, mut committed) = (doubtful_groups(raft_state, store)?, None);
    raft_state.replay::<StartError>(store, Reach::Everything, |group| {
        if is_doubtful(group) {
            committed.get_or_insert_with(|| published.clone());
        }
        apply_group(&mut published, group, |_| ()).map_err(replay_error)?;
        each(published.csn().0);
        Ok(())
    })?;
    Ok(committed.unwrap_or(published))
}

/// A test for the groups of a member that it does not know to be on a majority.
pub(super) fn doubtful_groups(
    raft_state: &Memory,
    store: SequencerId,
) -> Result<impl Fn(&Group<'_>) -> bool + use<>, StartError> {
    let (id, reach) = (raft_state.member()?, |reach| raft_state.replay::<StartError>(store, reach, |_| Ok(())));
    let known = reach(Reach::Committed)?;
    // The only voter's disk is the majority.
    let votes_alone = known.members().voters().eq(id) && reach(Reach::Everything)?.members().voters().eq(id);
    let last = known.last();
    Ok(move |group: &Group<'_>| !votes_alone && group.header().first > last)
}

/// Whether the server starts as a cluster member, given its directory and its options.
pub(crate) fn is_member(replayed: &Replayed, options: &Options) -> Result<bool, StartError> {
    match (replayed.raft_state.member()?, &options.cluster) {
        (None, None) => Ok(false),
        (Some(_), None) => Err(StartError::IsMember),
        (None, Some(cluster)) => Ok(cluster.birth != ClusterStart::None),
        (Some(_), Some(_)) => Ok(true),
    }
}

/// Starts as a follower, after initialising the Raft state if the directory has none.
pub(super) fn start_as_follower<S: Storage>(
    mut opened: Opened<S>,
    options: &Options,
    clock: &impl Clock,
) -> Result<Ready<S>, StartError> {
    memory_check::check_tables(&options.limits)?;
    if opened.must_fork && options.cluster.as_ref().is_some_and(|cluster| cluster.birth == ClusterStart::Founder) {
        // The cluster inherits the state after this mark.
        opened.write_mark(options, clock)?;
    }
    let Opened { mut history, mut log, replayed, store, shadow_replay, .. } = opened;
    let Replayed { mut published, conflicts, mut report, raft_state, .. } = replayed;
    let cluster = options.cluster.as_ref().ok_or(StartError::IsMember)?;
    let raft_state = match raft_state.member()? {
        // A joiner has the leader correct its entry.
        Some(_) if cluster.birth == ClusterStart::Joiner => raft_state,
        Some(id) => {
            let known = raft_state.replay::<StartError>(store, Reach::Everything, |_| Ok(()))?;
            let own = known.members().get(id);
            report.listed_as = own.map(|own| [own.peers.clone(), own.clients.clone(), own.rack.clone()]);
            raft_state
        }
        None => {
            // Short enough to type, and long enough not to collide among the few members that a cluster ever has.
            let id = (log.random() >> 32).max(1);
            let (peers, clients, rack) = (cluster.peers.clone(), cluster.clients.clone(), cluster.rack.clone());
            let members = match cluster.birth {
                ClusterStart::Joiner if published.boot() != 0 => return Err(StartError::HasState),
                ClusterStart::Joiner | ClusterStart::None => Members::default(),
                ClusterStart::Founder => Members::founder(Member { id, peers, clients, rack, votes: true }),
            };
            history.sync(&mut published);
            Raft::found(&mut log, id, members, &published.save_image())?
        }
    };
    let mut times = Times::start(clock, published.time());
    let now = times.look(clock);
    let raft = Raft::start(
        log,
        raft_state,
        RaftOptions { two_racks: cluster.two_racks, plant: cluster.plant },
        now.monotonic,
    )?;
    let run = idle(&mut published, conflicts);
    let log = Quorum::Raft(Box::new(raft));
    Ok(Ready { history, run, published, log, times: Some(times), store, shadow_replay, had_large_tails: false, report })
}

/// The state with which [`force_new`] lets a member continue alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveredMember {
    /// The member's ID.
    pub member: MemberId,
    /// Number of members in the old cluster.
    pub members: usize,
    /// Number of commits that the member has.
    pub commits: u64,
    /// How many of them it did not know to be on a majority. They count as committed from now on.
    pub doubtful: u64,
}

/// Makes a member the only one of its cluster, after the others are permanently lost; see [`Raft::force_new`]. It
/// serves alone from its next start, and new members may join. Changes nothing if `confirm` rejects the resulting
/// state.
///
/// The others may have gone on without this member, so it continues as after a restore: every pointer that they can have
/// issued is excluded, the open transactions become invalid, and feeds start new timelines.
///
/// # Errors
/// If the directory does not belong to a member, or cannot be read or written.
pub fn force_new<S: Storage>(
    storage: S,
    options: &Options,
    confirm: impl FnOnce(&RecoveredMember) -> bool,
) -> Result<Option<RecoveredMember>, StartError> {
    let (mut log, recovered) = Log::open(storage, LogOptions { allows_loss: true, ..options.log.clone() })?;
    let mut published = super::from_image(&recovered, options.outcomes_max)?;
    let mut raft_state = raft_state_of_image(&recovered)?;
    for group in recovered.groups() {
        raft_state.take(&group)?;
    }
    let member = raft_state.member()?.ok_or(StartError::NoMember)?;
    let store = recovered.store;
    drop(recovered);
    let mut history = History::open(log.storage().history());
    history.attach(&mut published);
    // The history is cut back to the image only once the operator has confirmed.
    let of_image = published.clone();
    published.record_all_from_now();
    let mut committed = published.csn().0;
    raft_state.replay::<StartError>(store, Reach::Committed, |group| {
        committed = group.stamp().commits;
        Ok(())
    })?;
    let is_doubtful = doubtful_groups(&raft_state, store)?;
    let replayed = raft_state.replay::<StartError>(store, Reach::Everything, |group| {
        if is_doubtful(group) {
            published.doubt_later_records();
        }
        apply_group(&mut published, group, |_| ()).map_err(replay_error)
    })?;
    let commits = published.csn().0;
    let members = replayed.members().iter().count();
    let survivor = RecoveredMember { member, members, commits, doubtful: commits.saturating_sub(committed) };
    if !confirm(&survivor) {
        return Ok(None);
    }
    let reserved = published.first_free().max(published.window_end());
    // Only a sequencer with a feed rests. This member may have missed the window with which the leader ended a rest.
    let known = if published.feeds().is_empty() { reserved } else { SavedState::end_of_rest(reserved) };
    let now_ms = SystemClock::default().wall_ms();
    let events = abandon_future(&published, known, log.random().max(1), now_ms);
    start_timelines(&mut published, &mut log, now_ms);
    for event in events {
        published.apply(&event).map_err(|error| Failure::Replay(error.into()))?;
    }
    history.cut_to(&of_image);
    history.sync(&mut published);
    Raft::force_new(&mut log, &replayed, &published.save_image())?;
    end_loss(&mut log)?;
    Ok(Some(survivor))
}
