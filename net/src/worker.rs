//! A worker: a deciding thread besides the event loop.
//!
//! The event loop lends it busy connections (`worker/pool.rs`). The worker reads them, decides their begins, commits
//! and aborts on the shared sequencer, and holds the replies until the event loop has published their tickets. At any
//! request or trouble beyond that, it returns the connection with its held replies, and the event loop continues at that
//! frame. So limits, errors, sessions and redirects have one implementation.
//!
//! ```text
//!  worker:      read ──▶ decide ──▶ hold                       reply
//!                          │ event ring                          ▲ view
//!  event loop:             └──▶ append ──▶ submit ┄┄▶ publish ───┘
//! ```
//!
//! In a cluster, a connection that waits for the leader's confirmation stays with its worker, which asks the event loop for
//! the round. `worker/link.rs` has the shared state and its orderings.

pub(crate) mod balance;
mod link;
pub(crate) mod pool;
mod thread;

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashSet;
use seriatim_core::{Sequencer, Ticket};
use seriatim_engine::{Clock, Counts, Now};
use seriatim_wire::FrameBuffer;

use crate::request_handler::{Handler, NO_ROUND, Replies, Senders, Taken, Turn};
use crate::transport::backlog::Backlog;
use crate::transport::connection::{Connection, Connections, SMALL_BYTES};
use crate::transport::network::{ConnectionId, Detached, Network};
use link::{RemoteLog, Shared, View};

/// A connection that has sent nothing for this long, or up to twice as long, returns to the event loop: 100 ms.
const IDLE_AFTER: Duration = Duration::from_millis(100);

/// Connections that move between the event loop and a worker, with all that belongs to them.
pub(crate) struct Handover {
    pub connections: Vec<(Box<Connection>, Option<Detached>)>,
    pub replies: Replies,
}

/// The state of a worker. Its thread holds the lock on it for a turn.
pub(crate) struct Worker {
    shared: Arc<Shared>,
    /// `None` from a recall to the next loan, so that it holds nothing of a run that ends.
    serving: Option<Box<Serving>>,
    /// The event loop needs the sequencer to itself for a moment.
    pub is_paused: bool,
}

/// The connections of a worker, and their requests.
struct Serving {
    handler: Handler<RemoteLog>,
    connections: Connections,
    turn: Turn,
    backlog: Backlog,
    /// How long the thread has slept since its last turn.
    idle: Duration,
    /// Connections that have become readable or, during a turn, were read; and those with something to send.
    ready: Vec<ConnectionId>,
    touched: FxHashSet<ConnectionId>,
    /// When idle connections were last returned.
    swept_at: Duration,
    /// The sequencer's next ticket after this worker's last decision.
    announced: u64,
    /// The last round that this worker has asked for.
    asked_round: u64,
}

impl Worker {
    pub fn new(shared: Arc<Shared>) -> Worker {
        Worker { shared, serving: None, is_paused: false }
    }

    pub fn connections(&self) -> impl ExactSizeIterator<Item = ConnectionId> + use<> {
        let all = self.serving.iter().flat_map(|serving| serving.connections.keys().copied());
        all.collect::<Vec<_>>().into_iter()
    }

    pub fn len(&self) -> usize {
        self.serving.as_ref().map_or(0, |serving| serving.connections.len())
    }

    /// Takes connections from the event loop, which has shared its view before.
    pub fn adopt(&mut self, handover: Handover, core: &Arc<Sequencer>, network: &mut dyn Network) {
        let serving = self.serving.get_or_insert_with(|| {
            let log = RemoteLog::new(core.clone(), self.shared.clone());
            let mut handler = Handler::new(log, Arc::<Counts>::default(), self.shared.waiting_bytes_max);
            handler.saturation = self.shared.saturation.clone();
            Box::new(Serving {
                handler,
                connections: Connections::default(),
                turn: Turn::default(),
                backlog: Backlog::default(),
                idle: Duration::ZERO,
                ready: Vec::new(),
                touched: FxHashSet::default(),
                swept_at: Duration::ZERO,
                announced: 0,
                asked_round: NO_ROUND,
            })
        });
        for (mut connection, socket) in handover.connections {
            if socket.is_some_and(|socket| network.attach(socket).is_err()) {
                connection.mark_broken();
            }
            connection.forget_usage();
            connection.reading.mark_ready();
            connection.reading.note_activity();
            serving.ready.push(connection.id);
            serving.connections.insert(connection.id, connection);
        }
        serving.handler.put_replies(handover.replies);
    }

    /// Gives up everything, for the event loop.
    pub fn recall(&mut self, network: &mut dyn Network) -> Option<Handover> {
        let all = self.connections().collect();
        Some(self.serving.take()?.hand_over(all, network))
    }

    /// Gives up nothing but its list of unpublished begins.
    pub fn report(&mut self) -> Option<Replies> {
        Some(self.serving.as_mut()?.handler.take_replies(|_| false))
    }

    /// Notes a network event.
    pub fn mark_ready(&mut self, id: ConnectionId) {
        if let Some(serving) = &mut self.serving
            && let Some(connection) = serving.connections.get_mut(&id)
            && connection.reading.mark_ready()
        {
            serving.ready.push(id);
        }
    }

    /// Has up to `count` connections returned in the next turn.
    pub fn shed(&mut self, count: usize) {
        let Some(serving) = &mut self.serving else { return };
        for connection in serving.connections.values_mut().take(count) {
            connection.must_return = true;
            serving.touched.insert(connection.id);
        }
    }

    /// Whether the next turn has work without a network event.
    pub fn has_input(&self) -> bool {
        !self.is_paused
            && self.serving.as_ref().is_some_and(|serving| !serving.ready.is_empty() || !serving.backlog.is_empty())
    }

    /// The time until a waiting begin has credit.
    pub fn due_in(&self) -> Option<Duration> {
        self.serving.as_ref().filter(|_| !self.is_paused)?.handler.begin_queue().due_in()
    }

    /// Notes that the thread has slept.
    pub fn note_idle(&mut self, idle: Duration) {
        self.serving.iter_mut().for_each(|serving| serving.idle += idle);
    }

    /// Whether anything waits for the event loop to publish, or to have a round confirmed.
    pub fn is_waiting(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.handler.is_waiting())
    }

    /// Sends the replies that are released, then reads and decides. Returns true if the event loop must be woken.
    pub fn turn(&mut self, network: &mut dyn Network, clock: &dyn Clock) -> bool {
        let Some(serving) = self.serving.as_mut().filter(|_| !self.is_paused) else { return false };
        let shared = &*self.shared;
        // The clients of released replies work while this turn decides.
        let (_, now, _) = serving.look(shared, clock);
        serving.release(now);
        let mut wakes = serving.send(shared, network);
        serving.read(network, now);
        // The lead must be proved for a moment after the read.
        let (view, now, may_decide) = serving.look(shared, clock);
        serving.decide(now, may_decide);
        serving.sweep(now);
        wakes |= serving.announce(shared, &view) | serving.ask_for_round(shared);
        if let begins @ 1.. = std::mem::take(&mut serving.handler.begins) {
            let took = view.anchor.look(clock).0.monotonic.saturating_sub(now.monotonic);
            serving.handler.counts.begin_time.note_all(took.as_micros() as u64, begins);
        }
        // The event loop is woken first, so that the disk works during the sends.
        if wakes {
            shared.wake_event_loop();
        }
        let has_returned = serving.send(shared, network);
        if has_returned {
            shared.wake_event_loop();
        }
        wakes || has_returned
    }
}

impl Serving {
    /// Catches up with the event loop. Also returns the time, and whether it may decide: no clock has stepped, and the
    /// window reaches the present.
    fn look(&mut self, shared: &Shared, clock: &dyn Clock) -> (View, Now, bool) {
        let view = shared.view();
        let lease_until = shared.lease_until();
        let (now, is_steady) = view.anchor.look(clock);
        self.handler.group_commit.released_to = view.released_to;
        let is_certain = lease_until.is_none_or(|until| now.monotonic < until);
        let round = if is_certain { NO_ROUND } else { shared.rounds.next_round() };
        // The counter of tickets is contended, so it is loaded only where it is needed.
        let next_ticket = if is_certain { Ticket(0) } else { self.handler.group_commit.core.next_ticket() };
        self.handler.confirmation.note_reads(round, next_ticket);
        self.handler.confirmation.note_confirmed(shared.rounds.confirmed());
        self.turn.set_sizes(view.excluded, view.large_ids);
        // A tick stops at the window's end. If the next window arrived before the begin, its pointer would be as old as that end.
        let has_window = now.wall_ms < self.handler.group_commit.core.window_end().ms_since_epoch();
        (view, now, is_steady && has_window)
    }

    fn release(&mut self, now: Now) {
        let Serving { handler, connections, turn, touched, .. } = self;
        handler.release_held(now, &mut |id, write| {
            let connection = connections.get_mut(&id).expect("a connection leaves together with its replies");
            connection.waiting -= 1;
            write(&mut connection.output);
            touched.insert(id);
        });
        handler.begin_released(turn, connections, now, |id| _ = touched.insert(id));
    }

    fn read(&mut self, network: &mut dyn Network, now: Now) {
        self.backlog.start_turn();
        for id in self.ready.drain(..) {
            if let Some(connection) = self.connections.get_mut(&id) {
                self.backlog.push_new(connection, now.monotonic);
            }
        }
        while let Some(connection) = self.backlog.next(&mut self.connections, now.monotonic) {
            let bytes = connection.read(network, SMALL_BYTES);
            if bytes > 0 {
                connection.reading.note_activity();
            }
            self.backlog.charge(connection, bytes);
            self.ready.push(connection.id);
        }
        self.handler.note_load(std::mem::take(&mut self.idle), self.backlog.longest_wait(), now);
    }

    fn decide(&mut self, now: Now, may_decide: bool) {
        let Serving { handler, connections, turn, ready, touched, .. } = self;
        ready.extend(handler.confirmation.take_resumed());
        for id in ready.iter() {
            touched.insert(*id);
            loop {
                let connection = connections.get_mut(id).expect("it was just read");
                connection.must_return |= connection.has_ended || (!may_decide && !connection.input.is_empty());
                if offer_frames(handler, turn, connection, now) != Taken::Later {
                    break;
                }
                handler.decide_turn(turn, &mut Senders::of(connections), now);
            }
        }
        handler.decide_turn(turn, &mut Senders::of(connections), now);
        ready.retain(|id| connections[id].reading.has_more() && !connections[id].reading.is_paused());
    }

    /// Marks the idle connections for their return.
    fn sweep(&mut self, now: Now) {
        if now.monotonic.saturating_sub(self.swept_at) < IDLE_AFTER {
            return;
        }
        self.swept_at = now.monotonic;
        for connection in self.connections.values_mut() {
            if connection.reading.check_idle() {
                connection.must_return = true;
                self.touched.insert(connection.id);
            }
        }
    }

    /// Tells the event loop of this turn's events. Returns true if it must be woken.
    fn announce(&mut self, shared: &Shared, view: &View) -> bool {
        let log = &mut self.handler.group_commit;
        let (awaited, next) = (log.awaited.take(), log.core.next_ticket().0);
        if std::mem::replace(&mut self.announced, next) == next && awaited.is_none() {
            return false;
        }
        // While a group is in flight the event loop does not listen, but the ring must not fill meanwhile.
        let is_filling = next.saturating_sub(view.drained_to) > u64::from(log.core.limits().event_ring_slots) / 8;
        shared.announce(awaited) || is_filling
    }

    /// Asks for the round that this worker's requests wait for. Returns true if the event loop must be woken.
    fn ask_for_round(&mut self, shared: &Shared) -> bool {
        let wanted = self.handler.confirmation.wanted();
        std::mem::replace(&mut self.asked_round, wanted) != wanted && shared.rounds.want(wanted)
    }

    /// Sends the output, and returns the connections that need the event loop. True if there were any.
    fn send(&mut self, shared: &Shared, network: &mut dyn Network) -> bool {
        // A client that has its reply finds it in the metrics.
        self.handler.counts.move_to(&shared.counts);
        self.handler.group_commit.requests.move_to(&shared.requests);
        let mut leaving = FxHashSet::default();
        for id in self.touched.drain() {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            if !connection.is_broken() && !connection.send(network) {
                connection.mark_broken();
            }
            if connection.must_return || connection.is_broken() || connection.unsent() > 0 {
                leaving.insert(id);
            }
        }
        let has_leaving = !leaving.is_empty();
        if has_leaving {
            shared.give_back(self.hand_over(leaving, network));
        }
        has_leaving
    }

    fn hand_over(&mut self, leaving: FxHashSet<ConnectionId>, network: &mut dyn Network) -> Handover {
        let replies = self.handler.take_replies(|id| leaving.contains(&id));
        // The connections may be lent to this worker again before its next read.
        self.ready.retain(|id| !leaving.contains(id));
        self.backlog.retain(|id| !leaving.contains(&id));
        let each = |id| (self.connections.remove(&id).expect("a connection of this worker"), network.detach(id));
        Handover { connections: leaving.into_iter().map(each).collect(), replies }
    }
}

/// Offers a connection's complete frames to the turn, and returns the answer for the first one that it did not take.
fn offer_frames(handler: &mut Handler<RemoteLog>, turn: &mut Turn, connection: &mut Connection, now: Now) -> Taken {
    // Frames are decoded in place, so the buffer is moved out of the connection meanwhile.
    let mut input = std::mem::replace(&mut connection.input, FrameBuffer::new(0));
    let (mut frames, mut consumed, mut count) = (input.frames(), 0, 0);
    let mut is_held_up = false;
    let taken = loop {
        let taken = match frames.next() {
            _ if connection.must_return || !connection.may_read() => Taken::No,
            Ok(Some(frame))
                if Turn::takes(frame.op) && handler.confirmation.holds_up(connection, frame.op, frame.flags) =>
            {
                is_held_up = true;
                break Taken::Yes;
            }
            Ok(Some(frame)) => handler.offer(turn, connection, &frame, now),
            Ok(None) => break Taken::Yes,
            Err(_) => Taken::No,
        };
        if taken != Taken::Yes {
            break taken;
        }
        (consumed, count) = (frames.taken(), count + 1);
    };
    input.consume(consumed);
    if is_held_up {
        connection.reading.note_if_drained();
        handler.confirmation.pause(connection);
    }
    connection.reading.set_paused(is_held_up);
    handler.group_commit.requests.add(count);
    // A large frame needs a reservation of buffer space.
    connection.must_return |= taken == Taken::No || input.announced().is_some_and(|bytes| bytes > SMALL_BYTES);
    connection.input = input;
    taken
}
