//! How a pipeline of a cluster agrees with the others: who leads, and what that means for whoever is connected.
//!
//! ```text
//!  follows ──chosen──▶ takes over ──its mark is agreed on──▶ leads ──another one was chosen──▶ follows
//! ```
//! A member that begins or ceases to lead parts with all its connections, as a server does that ends: what was asked and not
//! answered is in doubt, and whoever leads can settle it.
//!
//! A leader answers begins and questions only when nobody else can lead at the moment at which it looks, and it looks after
//! the request was read. It has a lease for that, and asks a majority where it has none.

mod injected_bugs;

use std::time::Duration;

use seriatim_core::Published;
use seriatim_quorum::Term;
use seriatim_quorum::raft::{
    Change, ChangeRefusal, Member, MemberId, MemberStatus, Members as Everybody, Raft, Standing,
};
use seriatim_wal::Storage;
use seriatim_wire::{
    AlarmInfo, ErrorCode, ErrorReply, Frame, MemberInfo, MemberRole, Members, MembersChange, MembersRefusal, Op,
    Request, reply,
};

use super::Pipeline;
use crate::clock::{Clock, START_AHEAD_MS_MAX};
use crate::failure::Failure;
use crate::monitoring::alarms::StallAlarm;
use crate::options::{ClusterStart, Options};
use crate::peers::Peers;
use crate::run::Mark;
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::{ConnectionId, Network};

/// How long a change of the members may take before its asker is told that it is not known what comes of it: 5 s.
const CHANGE_TAKES: Duration = Duration::from_secs(5);
/// How long a member that stops waits for what it has decided, and for another one to lead: 2 s each.
const LEAVING_TAKES: Duration = Duration::from_secs(2);
/// How often a leader without room for its log tries to have another one lead: 5 s.
const STEPS_ASIDE_EVERY: Duration = Duration::from_secs(5);
/// A member that was not heard for so long does not count as there: 2 s.
const SILENT_AFTER: Duration = Duration::from_secs(2);

/// See the head of this file.
pub(super) struct Agreement {
    peers: Box<dyn Peers>,
    options: Options,
    strict: bool,
    /// This server would begin another cluster if its directory were lost, and has not said so yet.
    would_found: bool,
    role: Role,
    /// The server is stopping and takes nothing new on: how far that is, and since when.
    leaving: Option<(Leaving, Duration)>,
    inbox: Vec<(MemberId, Vec<u8>)>,
    /// Whom the sockets know.
    known: Everybody,
    unknown_leader: Option<(MemberId, String)>,
    /// Since when nobody is known to lead; the last look, where somebody is.
    leaderless_since: Option<Duration>,
    /// Those who wait until it is sure who leads.
    in_doubt: Vec<ConnectionId>,
    changes: Vec<Asked>,
    /// When a leader without room tries again to have another one lead.
    steps_aside_at: Duration,
    replication: StallAlarm,
}

enum Role {
    Follows,
    TakesOver(Mark, Term),
    Leads(Term),
}

/// What a leader that stops is doing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leaving {
    /// What is decided is agreed on and answered.
    Finishes,
    /// So is that it stops.
    SaysSo,
    /// Another one is to lead.
    HandsOver,
}

/// A change of the members that somebody waits for.
struct Asked {
    connection: ConnectionId,
    id: u64,
    change: Wanted,
    until: Duration,
}

enum Wanted {
    Change(Change),
    Leader(MemberId),
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// From now on the members are reached this way. Before that a member of a cluster waits.
    ///
    /// # Errors
    /// If the system does not allow to watch for their messages.
    ///
    /// # Panics
    /// If the pipeline is none of a cluster.
    pub fn meet(&mut self, peers: Box<dyn Peers>, options: &Options) -> std::io::Result<()> {
        let cluster = options.cluster.as_ref().expect("options of a member");
        let (strict, would_found) = (cluster.strict, cluster.birth == ClusterStart::Founder);
        if let Some(fd) = peers.wake_fd() {
            self.network.watch(fd)?;
        }
        self.agreement = Some(Box::new(Agreement {
            peers,
            options: options.clone(),
            strict,
            would_found,
            role: Role::Follows,
            leaving: None,
            inbox: Vec::new(),
            known: Everybody::default(),
            unknown_leader: None,
            leaderless_since: None,
            in_doubt: Vec::new(),
            changes: Vec::new(),
            steps_aside_at: Duration::ZERO,
            replication: StallAlarm::new(AlarmInfo::REPLICATION_STALLED),
        }));
        Ok(())
    }

    /// The name of this member, if it is one.
    pub fn member_id(&self) -> Option<MemberId> {
        self.handler.group_commit.log.member().map(|member| member.id())
    }

    /// This member as the quorum knows it, what it has published, and the token under which it serves, if it does: for simulations,
    /// which compare members.
    #[doc(hidden)]
    pub fn inspect_member(&self) -> Option<(&Raft<S>, &Published, Option<Term>)> {
        let group_commit = &self.handler.group_commit;
        let token = match self.agreement.as_deref()?.role {
            Role::Leads(token) => Some(token),
            _ => None,
        };
        Some((group_commit.log.member()?, group_commit.published(), token))
    }

    /// Takes what the others said, and takes on or gives up the lead.
    pub(super) fn agree(&mut self) -> Result<(), Failure> {
        let Some(mut agreement) = self.agreement.take() else { return Ok(()) };
        let outcome = self.agree_by(&mut agreement);
        self.agreement = Some(agreement);
        outcome
    }

    fn agree_by(&mut self, agreement: &mut Agreement) -> Result<(), Failure> {
        self.drive_raft(agreement)?;
        self.hand_over_if_stalled();
        self.update_role(agreement)
    }

    fn drive_raft(&mut self, agreement: &mut Agreement) -> Result<(), Failure> {
        let Agreement { peers, inbox, .. } = agreement;
        peers.receive(&mut |from, message| inbox.push((from, message)));
        // After they were read: what a member promises counts from here.
        let now = self.times.monotonic(&self.clock);
        let member = self.handler.group_commit.member_mut();
        if self.times.leapt() {
            member.doubt_clock();
        }
        for (from, message) in inbox.drain(..) {
            member.receive(from, &message, now);
        }
        member.drive(now)?;
        Ok(())
    }

    fn hand_over_if_stalled(&mut self) {
        let member = self.handler.group_commit.member_mut();
        let waited = member.write_pending_for();
        if let Some(to) = member.hand_over_if_stalled() {
            tracing::warn!(ms = waited.as_millis() as u64, "the leader's disk is stalled: handing over to member {to}");
        }
    }

    /// Brings the pipeline's role in line with Raft's, resumes requests that waited for Raft, and sends its messages.
    fn update_role(&mut self, agreement: &mut Agreement) -> Result<(), Failure> {
        match (&agreement.role, self.handler.group_commit.member().standing()) {
            (Role::Leads(token), Standing::Leads(same)) if *token == same => self.step_aside(agreement),
            (Role::Leads(_), _) => self.stand_down(agreement)?,
            (Role::Follows | Role::TakesOver(..), _) => {
                self.handler.group_commit.follow(&agreement.options, self.now)?;
                self.take_over(agreement)?;
            }
        }
        self.handler.group_commit.offer_state();
        self.answer_changes(agreement);
        let member = self.handler.group_commit.member();
        if !agreement.in_doubt.is_empty() && !matches!(member.standing(), Standing::Elected) {
            self.ready.append(&mut agreement.in_doubt);
        }
        self.tell(agreement);
        Ok(())
    }

    /// Who has no room for what it decides lets another one lead. If nobody has, each tries in its turn.
    fn step_aside(&mut self, agreement: &mut Agreement) {
        let now = self.now.monotonic;
        if self.handler.group_commit.has_no_room() && now >= agreement.steps_aside_at {
            agreement.steps_aside_at = now + STEPS_ASIDE_EVERY;
            if let Ok(to) = self.handler.group_commit.member_mut().hand_over(None) {
                tracing::warn!("the disk is full or fails: member {to} is to lead");
            }
        }
    }

    /// A member that follows looks whether it was chosen, and one that was, whether it may begin.
    fn take_over(&mut self, agreement: &mut Agreement) -> Result<(), Failure> {
        let group_commit = &mut self.handler.group_commit;
        let Standing::Leads(token) = group_commit.member().standing() else {
            if matches!(agreement.role, Role::TakesOver(..)) {
                agreement.role = Role::Follows;
                group_commit.prepared = None;
            }
            return Ok(());
        };
        match &mut agreement.role {
            Role::TakesOver(mark, marked) if *marked == token => {
                if !group_commit.is_settled() {
                    return Ok(());
                }
                self.now = self.times.look(&self.clock);
                if mark.is_short(self.now) {
                    let longer = mark.with_longer_window(self.now);
                    if group_commit.prepare_events(&[longer.window()], self.now)? {
                        *mark = longer;
                    }
                    return Ok(());
                }
                crate::recovery::memory_check::check_tables(&agreement.options.limits)
                    .map_err(|error| Failure::Memory(error.to_string()))?;
                group_commit.lead(mark, &agreement.options);
                tracing::info!("leads, token {token}");
                agreement.role = Role::Leads(token);
                let here = self.address_of(self.handler.group_commit.member().id());
                self.begin_run(&here);
            }
            _ => {
                // Deadlines go on from where they were agreed to be.
                self.times.go_on_from(group_commit.published.time());
                self.now = self.times.look(&self.clock);
                let agreed_ms = group_commit.member().last_commit_time_ms();
                let is_ahead = agreed_ms != 0 && self.now.wall_ms.saturating_sub(agreed_ms) > START_AHEAD_MS_MAX;
                if is_ahead && !agreement.options.accept_clock {
                    tracing::error!(
                        "this member's clock is more than 7 days ahead of what was agreed last: another one is to lead"
                    );
                    let _ = group_commit.member_mut().hand_over(None);
                    return Ok(());
                }
                match group_commit.leave_mark(self.now)? {
                    Some(mark) => agreement.role = Role::TakesOver(mark, token),
                    // Who has no room on its disk must not lead.
                    None => drop(group_commit.member_mut().hand_over(None).is_ok()),
                }
            }
        }
        Ok(())
    }

    fn stand_down(&mut self, agreement: &mut Agreement) -> Result<(), Failure> {
        agreement.role = Role::Follows;
        self.answer_changes(agreement);
        let leader = self.address_of_leader();
        let shown = seriatim_core::text::escape(&leader);
        tracing::warn!("leads no more; {}", if leader.is_empty() { "nobody does that it knows of" } else { &shown });
        self.end_sliced();
        self.handler.group_commit.stand_down(&agreement.options, |core| self.core_now.replace(core));
        self.begin_run(&leader);
        self.handler.group_commit.follow(&agreement.options, self.now)
    }

    /// Parts with everybody who has said hello: what was asked and not answered is in doubt.
    fn begin_run(&mut self, leader: &str) {
        self.handler.begin_run();
        self.large = Default::default();
        self.core_now.replace(self.handler.group_commit.core());
        let mut connections: Vec<_> = self.connections.keys().copied().collect();
        // In an order that does not depend on how they are kept.
        connections.sort_unstable();
        for id in connections {
            let Some(mut connection) = self.connections.remove(&id) else { continue };
            if connection.phase == Phase::Open {
                connection.waiting = 0;
                connection.is_paused = false;
                self.refuse_with(&mut connection, 0, not_leader(leader));
                self.touched.insert(id);
            }
            self.connections.insert(id, connection);
        }
        self.sessions = Default::default();
    }

    fn address_of_leader(&self) -> String {
        let member = self.handler.group_commit.member();
        let Standing::Follows(Some(leader)) = member.standing() else { return String::new() };
        self.address_of(leader)
    }

    fn address_of(&self, member: MemberId) -> String {
        let member = self.handler.group_commit.member().members().get(member);
        member.map_or_else(String::new, |member| member.clients.clone())
    }

    /// Hands what is to be said to the sockets.
    pub(super) fn tell_members(&mut self) {
        if let Some(mut agreement) = self.agreement.take() {
            self.tell(&mut agreement);
            self.agreement = Some(agreement);
        }
    }

    fn tell(&mut self, agreement: &mut Agreement) {
        let member = self.handler.group_commit.member_mut();
        if agreement.known != *member.members() || agreement.unknown_leader.as_ref() != member.unknown_leader() {
            agreement.known = member.members().clone();
            agreement.unknown_leader = member.unknown_leader().cloned();
            let others = agreement.known.iter().filter(|other| other.id != member.id());
            let others = others.map(|other| (other.id, other.peers.clone()));
            let others: Vec<_> = others.chain(agreement.unknown_leader.clone()).collect();
            // One that is new knows nobody yet, and keeps to those it was told of when it started.
            if !others.is_empty() {
                if std::mem::take(&mut agreement.would_found) {
                    tracing::warn!(
                        "others belong to this cluster now: start this server with --join ADDR,ADDR from now on, and not with \
                         --cluster-init; if its directory were lost, it would begin a second cluster"
                    );
                }
                agreement.peers.set_members(&others);
            }
        }
        member.send(|to, message| agreement.peers.send(to, message));
        self.handler.group_commit.may_slice = agreement.peers.all_read_slices();
    }

    /// True for a request that has to wait until it is sure that nobody else leads.
    pub(super) fn is_in_doubt(&mut self, connection: &mut Connection, frame: &Frame<'_>) -> bool {
        let Some(agreement) = &mut self.agreement else { return false };
        if connection.phase != Phase::Open || !matches!(agreement.role, Role::Leads(_)) || is_for_anybody(frame) {
            return false;
        }
        let now = self.times.monotonic(&self.clock);
        let member = self.handler.group_commit.member_mut();
        let is_sure = member.holds_lease(now) && (!agreement.strict || waits_for_members(frame));
        if is_sure {
            return false;
        }
        match connection.round {
            // Nothing was read since: all that is here was here when the round began.
            Some(round) if member.confirmed() >= round => false,
            Some(_) => true,
            None => {
                connection.round = Some(member.ask_who_leads());
                member.confirmed() < connection.round.unwrap_or_default()
            }
        }
    }

    /// A connection waits for that.
    pub(super) fn wait_in_doubt(&mut self, id: ConnectionId) {
        if let Some(agreement) = &mut self.agreement {
            agreement.in_doubt.push(id);
        }
    }

    /// Answers what only the leader can if this is another one. True if that was so.
    pub(super) fn is_for_leader(&mut self, connection: &mut Connection, id: u64, request: &Request<'_>) -> bool {
        let Some(agreement) = &self.agreement else { return false };
        let leads = matches!(agreement.role, Role::Leads(_)) && agreement.leaving.is_none();
        if leads || matches!(request, Request::Hello(_) | Request::Ping(_) | Request::State | Request::Members) {
            return false;
        }
        let leader = self.address_of_leader();
        self.refuse_with(connection, id, not_leader(&leader));
        true
    }

    /// What this member knows of the others.
    pub(super) fn members(&mut self) -> Members {
        let Some(member) = self.handler.group_commit.log.member() else { return Members::default() };
        let leader = match member.standing() {
            Standing::Follows(leader) => leader.unwrap_or_default(),
            Standing::Elected | Standing::Leads(_) => member.id(),
        };
        let (committed, applied) = member.positions();
        let now = self.now.monotonic;
        let lines = member.statuses().into_iter().map(|status| MemberInfo {
            id: status.member.id,
            peer: status.member.peers,
            client: status.member.clients,
            rack: status.member.rack,
            role: if status.member.votes { MemberRole::Voter } else { MemberRole::Learner },
            matched: status.matched,
            heard_ms: match status.member.id == member.id() {
                true => Some(0),
                false => status.heard.map(|at| now.saturating_sub(at).as_millis() as u64),
            },
        });
        Members { me: member.id(), leader, token: member.epoch().0, committed, applied, lines: lines.collect() }
    }

    /// Tells how the cluster is, as far as this member knows.
    pub(super) fn count_members(&mut self) {
        let Some(member) = self.handler.group_commit.log.member() else { return };
        let Some(agreement) = self.agreement.as_mut() else { return };
        let (counts, now) = (&self.handler.counts, self.now.monotonic);
        let voters: Vec<_> = member.statuses().into_iter().filter(|status| status.member.votes).collect();
        let is_heard = |status: &&MemberStatus| {
            let heard = status.heard.is_some_and(|at| now.saturating_sub(at) < SILENT_AFTER);
            heard || status.member.id == member.id()
        };
        let has_leader = !matches!(member.standing(), Standing::Follows(None));
        let since = agreement.leaderless_since.filter(|_| !has_leader).unwrap_or(now);
        agreement.leaderless_since = Some(since);
        counts.leaderless_ms.set(now.saturating_sub(since).as_millis() as u64);
        agreement.replication.report(member.replication(), now, counts);
        counts.token.set(member.epoch().0);
        counts.voters.set(voters.len() as u64);
        counts.voters_heard.set(voters.iter().filter(is_heard).count() as u64);
    }

    /// Starts a change of the members; its answer waits until it has happened.
    pub(super) fn change_members(&mut self, connection: &mut Connection, id: u64, change: &MembersChange<'_>) {
        let asked = match self.start_change(change) {
            Ok(change) => change,
            Err(refusal) => return reply::change_members(&mut connection.output, id, Err(refusal)),
        };
        let until = self.now.monotonic + CHANGE_TAKES;
        if let Some(agreement) = &mut self.agreement {
            connection.waiting += 1;
            agreement.changes.push(Asked { connection: connection.id, id, change: asked, until });
        }
    }

    fn start_change(&mut self, change: &MembersChange<'_>) -> Result<Wanted, MembersRefusal> {
        change.check()?;
        if self.agreement.is_none() {
            return Err(MembersRefusal::NoCluster);
        }
        let now = self.now.monotonic;
        let member = self.handler.group_commit.member_mut();
        let change = match *change {
            MembersChange::Transfer { id } => {
                let voter = member.members().get(id).ok_or(MembersRefusal::NotFound)?.votes;
                if !voter {
                    return Err(MembersRefusal::NotVoter);
                }
                return member.hand_over(Some(id)).map(Wanted::Leader).map_err(refusal);
            }
            MembersChange::Add { id, peer, client, rack } => Change::Add(Member {
                id,
                peers: peer.to_owned(),
                clients: client.to_owned(),
                rack: rack.to_owned(),
                votes: false,
            }),
            MembersChange::Promote { id } => Change::Promote(id),
            MembersChange::Remove { id } => {
                let is_there = |other: &MemberId| {
                    let heard = member.statuses().into_iter().find(|status| status.member.id == *other);
                    let heard = heard.and_then(|status| status.heard);
                    *other == member.id() || heard.is_some_and(|at| now.saturating_sub(at) < SILENT_AFTER)
                };
                let left: Vec<_> = member.members().voters().filter(|voter| *voter != id).collect();
                let heard = left.iter().filter(|voter| is_there(voter)).count();
                if !left.is_empty() && heard <= left.len() / 2 {
                    return Err(MembersRefusal::NoMajority { voters: left.len() as u64, heard: heard as u64 });
                }
                if id == member.id() {
                    // Whoever leads next is asked again, by the client that loses its connection now.
                    member.hand_over(None).map_err(refusal)?;
                    return Ok(Wanted::Change(Change::Remove(id)));
                }
                Change::Remove(id)
            }
        };
        if !is_done(&change, member.members()) {
            member.change(&change).map_err(refusal)?;
        }
        Ok(Wanted::Change(change))
    }

    fn answer_changes(&mut self, agreement: &mut Agreement) {
        if agreement.changes.is_empty() {
            return;
        }
        let (member, now) = (self.handler.group_commit.member(), self.now.monotonic);
        let connections = &mut self.connections;
        let touched = &mut self.touched;
        agreement.changes.retain(|asked| {
            let is_done = match &asked.change {
                Wanted::Change(change) => member.has_saved_members() && is_done(change, member.members()),
                Wanted::Leader(leader) => match member.standing() {
                    Standing::Follows(known) => known == Some(*leader),
                    _ => *leader == member.id(),
                },
            };
            if !is_done && now < asked.until {
                return true;
            }
            if let Some(connection) = connections.get_mut(&asked.connection) {
                connection.waiting = connection.waiting.saturating_sub(1);
                let answer = if is_done { Ok(()) } else { Err(MembersRefusal::TimedOut) };
                reply::change_members(&mut connection.output, asked.id, answer);
                touched.insert(asked.connection);
            }
            false
        });
    }

    /// The server stops: what it has decided is agreed on and answered, and another member leads. As far as that takes no longer
    /// than it may.
    pub(super) fn leave_cluster(&mut self) -> Result<(), Failure> {
        while !self.leave()? {}
        Ok(())
    }

    /// One turn of a member that stops; true when it may. For simulations, in which others have to have theirs meanwhile.
    #[doc(hidden)]
    pub fn leave(&mut self) -> Result<bool, Failure> {
        let now = self.times.monotonic(&self.clock);
        let (leads, has_sliced, group_commit) = (self.leads(), self.has_sliced(), &mut self.handler.group_commit);
        let Some(agreement) = &mut self.agreement else { return Ok(true) };
        let (step, since) = *agreement.leaving.get_or_insert((Leaving::Finishes, now));
        if !leads {
            return Ok(true);
        }
        if now - since < LEAVING_TAKES && (step == Leaving::HandsOver || group_commit.is_behind() || has_sliced) {
            self.turn()?;
            return Ok(false);
        }
        let next = match step {
            Leaving::Finishes if group_commit.account_for_all() => Leaving::SaysSo,
            Leaving::HandsOver => return Ok(true),
            _ if group_commit.member_mut().hand_over(None).is_ok() => Leaving::HandsOver,
            _ => return Ok(true),
        };
        agreement.leaving = Some((next, now));
        self.end_sliced();
        Ok(false)
    }

    fn leads(&self) -> bool {
        self.agreement.as_ref().is_some_and(|agreement| matches!(agreement.role, Role::Leads(_)))
    }
}

fn not_leader(leader: &str) -> ErrorReply<'_> {
    ErrorReply { closes: true, ..ErrorReply::new(ErrorCode::NotLeader, leader) }
}

/// Requests that every member answers.
fn is_for_anybody(frame: &Frame<'_>) -> bool {
    [Op::Ping, Op::State, Op::Members, Op::ChangeMembers].iter().any(|op| *op as u8 == frame.op)
}

/// Requests whose answers mostly leave when a majority has agreed. What is left are transactions that this server never heard of,
/// as others may have led meanwhile.
fn waits_for_members(frame: &Frame<'_>) -> bool {
    [Op::Commit, Op::Abort, Op::Invalidate, Op::Settle].iter().any(|op| *op as u8 == frame.op)
}

fn is_done(change: &Change, members: &Everybody) -> bool {
    match change {
        Change::Add(member) => members.get(member.id).is_some_and(|known| {
            (&known.peers, &known.clients, &known.rack) == (&member.peers, &member.clients, &member.rack)
        }),
        Change::Promote(id) => members.get(*id).is_some_and(|known| known.votes),
        Change::Remove(id) => members.get(*id).is_none(),
    }
}

fn refusal(refusal: ChangeRefusal) -> MembersRefusal {
    match refusal {
        ChangeRefusal::NotFound(_) => MembersRefusal::NotFound,
        ChangeRefusal::NotCaughtUp(_, behind) => MembersRefusal::NotCaughtUp { behind },
        ChangeRefusal::LastVoter(_) => MembersRefusal::LastVoter,
        ChangeRefusal::AddressTaken(_) => MembersRefusal::AlreadyThere,
        _ => MembersRefusal::ChangeUnderWay,
    }
}
