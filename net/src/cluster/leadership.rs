//! The role of a cluster member, and how it leaves.
//!
//! ```text
//! follower ──elected──▶ taking over ──start mark committed──▶ leader ──another member elected──▶ follower
//! ```
//! A member that becomes leader or steps down closes all client connections, like a server that stops. Unanswered
//! commits are then in doubt, and the new leader can settle them.
//!
//! A leader may have been replaced without knowing it. `request_handler/confirmation.rs` keeps it from answering then.

mod injected_bugs;

use std::time::Duration;

use seriatim_engine::driver::{GroupCommit, StartMark};
use seriatim_engine::{Clock, ClusterStart, Failure, Now, Options};
use seriatim_quorum::Term;
use seriatim_quorum::raft::{MemberId, Raft, Standing};
use seriatim_wal::Storage;

use super::changes::Changes;
use super::first_time;
use super::messenger::Messenger;
use super::monitor::Monitor;
use super::peers::Peers;
use crate::loop_clock::LoopClock;

/// Time that a stopping leader waits in each step, for its decisions to commit and for a successor: 2 s.
const LEAVE_STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a leader without disk space tries to transfer leadership: 5 s.
const HANDOVER_RETRY_EVERY: Duration = Duration::from_secs(5);

/// The state that a server has only as a cluster member.
pub(crate) struct Leadership {
    pub messenger: Messenger,
    pub changes: Changes,
    pub monitor: Monitor,
    options: Options,
    leader_lease: bool,
    role: Role,
    /// While the server stops and accepts no new work: the current step, and when it began.
    leaving: Option<(Leaving, Duration)>,
    /// When a leader without disk space next tries to transfer leadership.
    next_handover_at: Duration,
    /// The last term in which this member was ready to log its start mark, and since when.
    ready: Option<(Term, Duration)>,
}

enum Role {
    Follower,
    TakingOver(StartMark, Term),
    Leader(Term),
}

/// The steps of a leader's shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leaving {
    /// Committing and answering its decisions.
    Draining,
    /// Committing the stop event.
    LoggingStop,
    /// Transferring leadership.
    HandingOver,
}

/// A change of role, after which the event loop must begin a new run.
pub(crate) enum RoleChange {
    TookOver,
    /// The group commit still leads: [`Leadership::options`] are those for its step-down.
    Deposed,
}

/// What a stopping member needs next.
pub(crate) enum Departure {
    Turn,
    /// A step is over, and the sliced requests end with it.
    NextStep,
    Done,
}

impl Leadership {
    /// # Panics
    /// If `options` has no cluster settings.
    pub fn new(peers: Box<dyn Peers>, options: &Options) -> Leadership {
        let cluster = options.cluster.as_ref().expect("options of a member");
        Leadership {
            messenger: Messenger::new(peers, cluster.birth == ClusterStart::Founder),
            changes: Changes::default(),
            monitor: Monitor::new(),
            options: options.clone(),
            leader_lease: cluster.leader_lease,
            role: Role::Follower,
            leaving: None,
            next_handover_at: Duration::ZERO,
            ready: None,
        }
    }

    pub fn options(&self) -> &Options {
        &self.options
    }

    /// The term, if this member is the leader.
    pub fn term(&self) -> Option<Term> {
        if let Role::Leader(term) = self.role { Some(term) } else { None }
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Whether this member decides requests: it is the leader and not stopping.
    pub fn is_serving(&self) -> bool {
        self.term().is_some() && !self.is_leaving()
    }

    /// Until when this leader answers without asking a majority.
    pub fn certain_until<S: Storage>(&self, member: &Raft<S>) -> Duration {
        if self.leader_lease || member.is_sole_voter() { member.lease_until() } else { Duration::ZERO }
    }

    /// Brings the role in line with Raft's.
    pub fn update_role<S: Storage>(
        &mut self,
        group_commit: &mut GroupCommit<S>,
        clock: &mut LoopClock<impl Clock>,
    ) -> Result<Option<RoleChange>, Failure> {
        match (&self.role, group_commit.member().standing()) {
            (Role::Leader(term), Standing::Leads(same)) if *term == same => {
                share_time(group_commit.member_mut(), clock);
                self.hand_over_if_full(group_commit, clock.now().monotonic);
                Ok(None)
            }
            (Role::Leader(_), _) => {
                self.role = Role::Follower;
                clock.times().steer(None);
                Ok(Some(RoleChange::Deposed))
            }
            (Role::Follower | Role::TakingOver(..), _) => {
                group_commit.follow(&self.options)?;
                self.take_over(group_commit, clock)
            }
        }
    }

    /// Transfers leadership if the disk is full. If every member's disk is full, leadership rotates.
    fn hand_over_if_full<S: Storage>(&mut self, group_commit: &mut GroupCommit<S>, now: Duration) {
        if group_commit.is_out_of_space() && now >= self.next_handover_at {
            self.next_handover_at = now + HANDOVER_RETRY_EVERY;
            if let Ok(to) = group_commit.member_mut().hand_over(None) {
                tracing::warn!("the disk is full or failing: handing over to member {to}");
            }
        }
    }

    /// Logs the start mark once this member is elected, and starts serving once that mark is committed.
    fn take_over<S: Storage>(
        &mut self,
        group_commit: &mut GroupCommit<S>,
        clock: &mut LoopClock<impl Clock>,
    ) -> Result<Option<RoleChange>, Failure> {
        let Standing::Leads(term) = group_commit.member().standing() else {
            if matches!(self.role, Role::TakingOver(..)) {
                self.role = Role::Follower;
                group_commit.forget_proposal();
            }
            return Ok(None);
        };
        match &mut self.role {
            Role::TakingOver(mark, marked) if *marked == term => {
                if group_commit.is_in_flight() {
                    return Ok(None);
                }
                clock.advance();
                if mark.is_short(clock.now()) {
                    let longer = mark.with_longer_window(clock.now());
                    if group_commit.prepare_events(&[longer.window()], clock.now())? {
                        *mark = longer;
                    }
                    return Ok(None);
                }
                seriatim_engine::driver::check_tables(&self.options.limits)
                    .map_err(|error| Failure::Memory(error.to_string()))?;
                group_commit.start_leading(mark, &self.options);
                tracing::info!("serving as leader, term {term}");
                warn_of_wrong_clock(clock);
                self.role = Role::Leader(term);
                return Ok(Some(RoleChange::TookOver));
            }
            _ => {
                if !self.continue_times(group_commit, clock, term) {
                    return Ok(None);
                }
                match group_commit.propose_mark(&self.options, clock.now())? {
                    Some(mark) => self.role = Role::TakingOver(mark, term),
                    // A member without disk space must not lead.
                    None => drop(group_commit.member_mut().hand_over(None).is_ok()),
                }
            }
        }
        Ok(None)
    }

    /// Continues both times of the log in this member's clock. Returns false while that has to wait for other members.
    fn continue_times<S: Storage>(
        &mut self,
        group_commit: &mut GroupCommit<S>,
        clock: &mut LoopClock<impl Clock>,
        term: Term,
    ) -> bool {
        // Deadlines continue from the last committed sequencer time.
        let now = clock.go_on_from(group_commit.published().time()).monotonic;
        let earlier = self.ready.filter(|(ready_in, _)| *ready_in == term);
        let (_, since) = *self.ready.insert(earlier.unwrap_or((term, now)));
        let member = group_commit.member_mut();
        member.note_clock(clock.times().clock_ms(), clock.times().suspended());
        let Some(first_ms) = first_time::choose(member, self.options.accept_clock, now - since, now) else {
            return false;
        };
        clock.times().continue_wall_at(first_ms);
        clock.advance();
        share_time(member, clock);
        true
    }

    /// Advances a stop: a leader commits and answers all decisions, then transfers leadership. Each step has a timeout,
    /// which is measured at `at`.
    pub fn leave<S: Storage>(
        &mut self,
        group_commit: &mut GroupCommit<S>,
        has_sliced: bool,
        now: Now,
        at: Duration,
    ) -> Departure {
        let (step, since) = *self.leaving.get_or_insert((Leaving::Draining, at));
        if !group_commit.end_overlaps() && at - since < LEAVE_STEP_TIMEOUT {
            return Departure::Turn;
        }
        if self.term().is_none() {
            return Departure::Done;
        }
        let is_busy = step == Leaving::HandingOver || group_commit.has_unsynced() || has_sliced;
        if is_busy && at - since < LEAVE_STEP_TIMEOUT {
            return Departure::Turn;
        }
        let next = match step {
            Leaving::Draining if group_commit.queue_stop(now) => Leaving::LoggingStop,
            Leaving::HandingOver => return Departure::Done,
            _ if group_commit.member_mut().hand_over(None).is_ok() => Leaving::HandingOver,
            _ => return Departure::Done,
        };
        self.leaving = Some((next, at));
        Departure::NextStep
    }
}

/// Passes this leader's time on to its followers. If its own clock is far from that time, it approaches the majority's instead.
fn share_time<S: Storage>(member: &mut Raft<S>, clock: &mut LoopClock<impl Clock>) {
    let Now { wall_ms, monotonic, .. } = clock.now();
    member.announce_time(wall_ms, monotonic);
    if clock.times().is_slewing() {
        clock.times().steer(Some(member.majority_clock_ms(monotonic)));
    }
}

fn warn_of_wrong_clock(clock: &mut LoopClock<impl Clock>) {
    if clock.times().is_slewing() {
        let difference_s = (clock.times().clock_ms() as f64 - clock.now().wall_ms as f64) / 1e3;
        tracing::warn!(
            "this member's clock differs from logged time by {difference_s:+.0} s: check the clocks of all members"
        );
    }
}

pub(crate) fn hand_over_if_stalled<S: Storage>(member: &mut Raft<S>) {
    let waited = member.write_pending_for();
    if let Some(to) = member.hand_over_if_stalled() {
        tracing::warn!(ms = waited.as_millis() as u64, "the leader's disk is stalled: handing over to member {to}");
    }
}

/// The client address of the leader that this member follows; empty if there is none.
pub(crate) fn address_of_leader<S: Storage>(member: &Raft<S>) -> String {
    let Standing::Follows(Some(leader)) = member.standing() else { return String::new() };
    address_of(member, leader)
}

pub(crate) fn address_of<S: Storage>(member: &Raft<S>, id: MemberId) -> String {
    member.members().get(id).map_or_else(String::new, |member| member.clients.clone())
}
