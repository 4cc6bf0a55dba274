//! A leader answers only if no other member was the leader at some moment after the request was read.
//!
//! *Safety*: let a commit be acknowledged before a request is sent, and let no later leader exist at a moment after that. The
//! commit is then one of this leader or of an earlier one. This leader has published all of those, so any state that it reads
//! afterwards has the commit. The same holds for pointers, outcomes and the end of a feed. However long the process pauses
//! after that moment, its answer was true while the request was outstanding.
//!
//! Any of these proves such a moment:
//!
//! | proof | why |
//! |---|---|
//! | a round that started after the read is confirmed | `engine/quorum/src/raft/rounds.rs` |
//! | an event that was decided after the read is published | a majority stored its group in this term, which is as good as a round |
//! | this member is the only voter after the read | no other member can be elected without it |
//! | with [`leader_lease`](seriatim_engine::ClusterOptions::leader_lease), the lease holds after the read | the clocks; `engine/quorum/src/raft/lease.rs` |
//!
//! Each read of a connection voids its [`Proof`](crate::transport::connection::Proof). What happens then depends on the request:
//!
//! - **The end of a transaction** is decided at once, and its own event is the proof. A reply without such an event, such as one
//!   about a transaction that this leader does not know, is held until a round is confirmed.
//! - **A chained begin** waits for the end before it, and shares that proof. Without one, it is decided after a round.
//! - **Any other request** stays in the connection's input until a round is confirmed, so that its snapshot does not age
//!   meanwhile. The connection is not read in that time, and one round therefore covers all its input.
//! - Pings and requests about the server or its members claim nothing, and wait for nothing.
//!
//! The event loop and each worker have their own [`Confirmation`], and share the rounds.

use seriatim_core::Ticket;
use seriatim_wire::feed::FeedOp;
use seriatim_wire::{FLAG_CHAINED, Op};

use super::PendingReply;
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// The round of whatever needs none. It always counts as confirmed.
pub(crate) const NO_ROUND: u64 = 0;

/// What a thread knows of its server's lead, and what it waits for.
#[derive(Default)]
pub(crate) struct Confirmation {
    /// The first round that starts after this thread's last read; [`NO_ROUND`] if the lead is certain without a round.
    next_round: u64,
    /// The tickets from this one on are taken after that read.
    next_ticket: u64,
    confirmed: u64,
    /// The last round that anything here waits for.
    wanted: u64,
    /// The connections whose first frame waits, each with its round.
    paused: Vec<(ConnectionId, u64)>,
}

impl Confirmation {
    /// Call it between the reads of a turn and its decisions, with values that were loaded after those reads.
    pub fn note_reads(&mut self, next_round: u64, next_ticket: Ticket) {
        (self.next_round, self.next_ticket) = (next_round, next_ticket.0);
    }

    pub fn note_confirmed(&mut self, round: u64) {
        self.confirmed = round;
    }

    #[inline]
    pub fn is_confirmed(&self, round: u64) -> bool {
        round <= self.confirmed
    }

    /// The last round that the caller must have started.
    pub fn wanted(&self) -> u64 {
        self.wanted
    }

    pub fn want(&mut self, round: u64) {
        self.wanted = self.wanted.max(round);
    }

    /// Whether a request must stay in its connection's input. The caller then passes the connection to [`Self::pause`].
    #[inline]
    pub fn holds_up(&mut self, connection: &mut Connection, op: u8, flags: u8) -> bool {
        self.next_round != NO_ROUND && waits_in_input(op, flags) && self.round_of(connection) != NO_ROUND
    }

    /// Remembers a connection whose request is held up.
    pub fn pause(&mut self, connection: &Connection) {
        self.paused.push((connection.id, connection.proof.round.expect("a request that is held up has a round")));
    }

    pub fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// Removes the paused connections whose rounds are confirmed. Some may have closed.
    pub fn take_resumed(&mut self) -> impl Iterator<Item = ConnectionId> {
        let confirmed = self.confirmed;
        self.paused.extract_if(.., move |(_, round)| *round <= confirmed).map(|(id, _)| id)
    }

    /// Forgets the paused connections that move to another thread.
    pub fn forget(&mut self, moves: impl Fn(ConnectionId) -> bool) {
        self.paused.retain(|(id, _)| !moves(*id));
    }

    /// The round that a reply must wait for besides its `ticket`. `is_awaited`: the connection's chained begins wait for that
    /// ticket too.
    #[inline]
    pub fn round_of_reply(
        &mut self,
        connection: &mut Connection,
        reply: &PendingReply,
        ticket: Option<Ticket>,
        is_awaited: bool,
    ) -> u64 {
        if self.next_round == NO_ROUND {
            return NO_ROUND;
        }
        if ticket.is_some_and(|ticket| ticket.0 >= self.next_ticket) && reply.waits_for_events() {
            connection.proof.awaits_event |= is_awaited;
            return NO_ROUND;
        }
        // Not kept as the connection's proof: a late reply may find input that another thread has read since `note_reads`.
        self.await_round(connection.proof.round.unwrap_or(self.next_round))
    }

    /// The round that a chained begin must wait for besides the replies before it.
    #[inline]
    pub fn round_of_chained(&mut self, connection: &mut Connection) -> u64 {
        if self.next_round == NO_ROUND || connection.proof.awaits_event { NO_ROUND } else { self.round_of(connection) }
    }

    /// The round that covers a connection's last read, unless that round is confirmed.
    fn round_of(&mut self, connection: &mut Connection) -> u64 {
        assert_ne!(self.next_round, NO_ROUND, "a proof without a round would count as confirmed");
        self.await_round(*connection.proof.round.get_or_insert(self.next_round))
    }

    fn await_round(&mut self, round: u64) -> u64 {
        self.want(round);
        if self.is_confirmed(round) { NO_ROUND } else { round }
    }
}

/// Whether a request waits for its round before it is decided. Unknown operations do.
fn waits_in_input(op: u8, flags: u8) -> bool {
    const CLAIM_NOTHING: [Op; 4] = [Op::Ping, Op::State, Op::Members, Op::ChangeMembers];
    const ENDS: [Op; 4] = [Op::Commit, Op::Abort, Op::Invalidate, Op::Settle];
    let is_chained = op == Op::Begin as u8 && flags & FLAG_CHAINED != 0;
    !is_chained && op != FeedOp::Commit as u8 && !ENDS.iter().chain(&CLAIM_NOTHING).any(|known| *known as u8 == op)
}
