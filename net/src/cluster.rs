//! A server that is a member of a cluster: how its directory became one, and what it does while somebody else leads.
//!
//! While it follows it applies what is agreed to its published state, and keeps what commits will be checked against, so that
//! it can lead at any moment. It decides nothing: its decided state is a sequencer without room or pointers. When it is
//! chosen it leaves its mark in the log like any server that starts, and only then serves.

use std::sync::Arc;

use seriatim_core::event::Event;
use seriatim_core::{
    CommitNumber, Limits, Published, RecoveredConflicts, Resume, Sequencer, WritePointer, resume_with,
};
use seriatim_quorum::raft::{Malformed, Member, MemberId, Members, Memory, Raft, RaftBug, RaftOptions, Reach};
use seriatim_quorum::{Outcome, Quorum, QuorumCommit, ReplicatedLog};
use seriatim_wal::{Log, Recovered, SequencerId, Storage};

use crate::clock::{Clock, Now, Times};
use crate::failure::{Failure, StartError};
use crate::group_commit::GroupCommit;
use crate::group_commit::append_guard::AppendGuard;
use crate::recovery::replay::{apply_group, remember, replay_error};
use crate::recovery::{Mark, Options, Ready, Replayed, Run, stamp};
use crate::testing::BugHooks;

/// Bytes of groups after which a follower stops applying for this turn: 1 MiB.
const FOLLOW_BYTES: usize = 1 << 20;
/// Ids of a sliced commit that a follower adds to its conflict index in one turn.
const CATCH_UP_IDS: usize = 4096;

/// How a server takes part in a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterOptions {
    /// What becomes of a directory that is no member's yet. One that is stays what it is.
    pub birth: ClusterStart,
    /// Where the other members reach this one, `host:port`.
    pub peers: String,
    /// Where clients reach this one, `host:port`.
    pub clients: String,
    /// What this member shares its fate with: a name of a rack, a room, a zone. May be empty.
    pub rack: String,
    /// A decision counts only when members in two racks have it. While the other racks are away nothing is decided.
    pub two_racks: bool,
    /// A planted bug, for simulations that have to find it.
    #[doc(hidden)]
    pub plant: Option<RaftBug>,
    /// Ask a majority before each begin whether this member still leads, and rely on no clock. Takes a round trip.
    pub strict: bool,
}

/// What becomes of a directory that is no member's yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ClusterStart {
    /// It stays that of a single server.
    #[default]
    None,
    /// It is the first member of a new cluster, which has the state that the directory had.
    Founder,
    /// It waits to be taken into a cluster.
    Joiner,
}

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
pub(crate) fn take_part<S: Storage>(
    mut log: Log<S>,
    replayed: Replayed,
    store: SequencerId,
    options: &Options,
    clock: &impl Clock,
) -> Result<Ready<S>, StartError> {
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
    Ok(Ready { run, published, log: Quorum::Raft(Box::new(raft)), times: Some(times), store, report })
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
    let mut published = crate::recovery::from_image(&recovered, options.outcomes_max)?;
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

/// A run in which nobody decides anything here.
fn idle(published: &mut Published, history: RecoveredConflicts) -> Run {
    let limits = idle_limits();
    let snapshot = published.next_snapshot();
    // A window without a pointer in it.
    let next = published.first_free().max(WritePointer(1));
    let resume = Resume {
        next,
        window_end: next,
        csn: published.csn(),
        index_floor: CommitNumber(0),
        snapshot: snapshot.clone(),
        open: Vec::new(),
        batches: Vec::new(),
    };
    let nothing = RecoveredConflicts::new(&limits, published.csn());
    let (_, publisher) = resume_with(limits, resume, nothing);
    Run { publisher, snapshot, first: None, following: Some(history) }
}

fn idle_limits() -> Limits {
    Limits {
        open_max: 1,
        conflict_index_bytes: 64,
        large_pages: false,
        event_ring_slots: 2,
        winners: 1,
        ..Limits::default()
    }
}

impl<S: Storage, B: BugHooks> GroupCommit<S, B> {
    /// The member that this server is.
    pub(crate) fn member(&self) -> &Raft<S> {
        self.log.member().expect("a member of a cluster")
    }

    /// The member that this server is.
    pub(crate) fn member_mut(&mut self) -> &mut Raft<S> {
        self.log.member_mut().expect("a member of a cluster")
    }

    /// Applies what was agreed since the last call, or a turn's share of it: heartbeats have to be answered in between.
    pub(crate) fn follow(&mut self, options: &Options, now: Now) -> Result<(), Failure> {
        let mut bytes = 0;
        while bytes < FOLLOW_BYTES && self.next_agreed()? {
            if let Some(image) = self.member_mut().take_state() {
                self.take_state(&image, options)?;
                continue;
            }
            let group = self.log.group().expect("a group that was agreed on");
            bytes += group.header().payload_bytes as usize;
            apply_group(&mut self.published, &group, |_| ()).map_err(|(_, error)| Failure::Replay(error))?;
            if let Some(history) = &mut self.following
                && !B::history_forgotten()
            {
                remember(history, &group).map_err(|(_, error)| Failure::Replay(error))?;
            }
            self.durable_at = now.monotonic;
        }
        let has_caught_up = self.following.as_mut().is_none_or(|history| history.catch_up(CATCH_UP_IDS));
        self.has_backlog = bytes >= FOLLOW_BYTES || !has_caught_up;
        // An image in the middle of a replay would cover little of the log that made it due.
        if (1..FOLLOW_BYTES).contains(&bytes) {
            self.save_image();
        }
        Ok(())
    }

    fn next_agreed(&mut self) -> Result<bool, Failure> {
        if let Some(prepared) = &self.prepared {
            let outcome = self.log.commit_2phase(prepared)?;
            if outcome == Outcome::Pending {
                return Ok(false);
            }
            self.prepared = None;
            if outcome == Outcome::Committed {
                return Ok(true);
            }
            // Somebody else leads, and what that one has agreed on may be here already.
        }
        Ok(self.log.follow()?)
    }

    /// Takes over the state of another member, which holds all that was agreed up to some point.
    fn take_state(&mut self, image: &[u8], options: &Options) -> Result<(), Failure> {
        let state = seriatim_quorum::raft::state_of(image).map_err(|_| Failure::Image)?;
        self.published = Published::load_image(state, options.outcomes_max).map_err(|_| Failure::Image)?;
        if let Some(history) = &mut self.following {
            history.raise_floor(self.published.csn());
        }
        tracing::info!("took over the state of another member, up to commit {}", self.published.csn());
        Ok(())
    }

    /// Sends the state to members that lack too much of the log. Copies all of it, as an operator's image does.
    pub(crate) fn offer_state(&mut self) {
        if self.member().wants_state() {
            let state = self.published.save_image();
            self.member_mut().offer_state(&state);
        }
    }

    /// This server was chosen: it leaves its mark, which the members have to agree on. `None` if they do not take it now.
    pub(crate) fn leave_mark(&mut self, now: Now) -> Result<Option<Mark>, Failure> {
        let boot = self.random().max(1);
        let mark = Mark::new(&self.published, boot, now);
        let mut events = mark.events(now);
        if B::unaccounted_visible() && !self.published.stopped_cleanly() {
            events.insert(0, Event::Stop { next: mark.first });
        }
        Ok(self.prepare_events(&events, now)?.then_some(mark))
    }

    /// Hands events to the members that no sequencer has decided. False if they were not taken, and nothing is left of them.
    pub(crate) fn prepare_events(&mut self, events: &[Event], now: Now) -> Result<bool, Failure> {
        for (kind, payload) in AppendGuard::encode_group(&self.published, events, B::shadow_replay())? {
            if let Err(error) = self.log.append(kind, &payload) {
                tracing::error!("this member cannot lead: {error}");
                self.log.abort_2phase(self.member().epoch());
                return Ok(false);
            }
        }
        let stamp = stamp(self.published.csn(), 0, now);
        let prepared = self.log.prepare_2phase(&stamp).map_err(|error| match error {
            seriatim_wal::SubmitError::Poisoned(poisoned) => Failure::from(poisoned),
            error => panic!("a group of the newest token was not taken: {error}"),
        })?;
        if prepared.is_none() {
            // While the lead is handed over nothing is taken; these are not to wait for what comes after.
            self.log.abort_2phase(self.member().epoch());
        }
        self.prepared = prepared;
        Ok(prepared.is_some())
    }

    /// Whether the last group that was handed to the members is published, or lost.
    pub(crate) fn is_settled(&self) -> bool {
        self.prepared.is_none()
    }

    /// The mark is agreed on: from now on this server decides.
    pub(crate) fn lead(&mut self, mark: &Mark, options: &Options) {
        let history =
            self.following.take().unwrap_or_else(|| RecoveredConflicts::new(&options.limits, self.published.csn()));
        let next = if B::window_reused() { WritePointer(self.published.read_pointer().0 + 1) } else { mark.first };
        let run = mark.serve(&mut self.published, next, options.limits.clone(), history);
        self.begin_run(run);
    }

    /// Somebody else leads: what was decided here and not agreed on is forgotten. `let_go` is told of the new decided state, and
    /// lets go of the old one.
    pub(crate) fn stand_down(&mut self, options: &Options, let_go: impl FnOnce(&Arc<Sequencer>)) {
        let csn = self.published.csn();
        let small = Limits { large_pages: false, ..options.limits.clone() };
        let placeholder = RecoveredConflicts::new(&idle_limits(), csn);
        let run = idle(&mut self.published, placeholder);
        let slices = self.take_published_slices();
        let before = self.begin_run(run);
        let_go(self.core());
        // Open transactions are checked against this index if the lead comes back.
        let history = match Arc::into_inner(before) {
            Some(before) => RecoveredConflicts::rewind(before, csn, slices),
            None => RecoveredConflicts::new(&small, csn),
        };
        self.following = Some(history);
    }
}
