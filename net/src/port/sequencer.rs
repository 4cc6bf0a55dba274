//! The sequencer's protocol on a table server's port, for admins.
//!
//! The [`Port`](super::Port) accepts a connection and checks its token. If the hello asks for the sequencer, the port
//! passes the socket, with its TLS session, through the [`Entrance`] to the [`SequencerPort`]. That has a thread of its
//! own, because it waits for the log, which the table server's loop must never do. The two share nothing else.
//!
//! The connections are few, so each turn simply visits them all: it reads, lets the [`Responder`] answer, and sends.
//!
//! | file | job |
//! |---|---|
//! | `sequencer/responder.rs` | what the loop needs from either kind of sequencer |
//! | `sequencer/built_in.rs` | answers from an embedded sequencer, with the request handler of a server |
//! | `sequencer/relay.rs` | passes the frames on to a sequencer that is a server or a cluster |
//!
//! **Memory.** A connection is read only while its input has no complete frame, and its requests are answered only
//! while its unread replies are within their limit.

mod built_in;
mod relay;
mod responder;

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use mio::Waker;
use rustc_hash::FxHashMap;
use seriatim_engine::{Count, Embedded};
use seriatim_wire::{ErrorCode, ErrorReply, Role, SequencerId};

use self::built_in::BuiltIn;
use self::relay::Relay;
pub use self::relay::{ConnectUpstream, Upstream};
pub(super) use self::responder::Greeting;
use self::responder::{Responder, end_with, has_frame};
use crate::monitoring::rejections::RejectionCounts;
use crate::pipeline::Admission;
use crate::server::ServerOptions;
use crate::transport::connection::{Connection, Phase, TURN_BYTES};
use crate::transport::network::{ConnectionId, Detached, Network, NetworkEvent};
use crate::transport::sockets::{Sockets, Stop};
use crate::transport::table::ConnectionTable;

/// The connections that may use the sequencer at once. An operator's command has one.
const CONNECTIONS_MAX: usize = 64;
/// While there are connections, their tokens and their unread replies are checked at least this often.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The refusal of a token that is not an admin's.
pub(super) const ONLY_FOR_ADMINS: &str = "a table server opens its sequencer only to a token with the role admin: use such a token. Other tokens \
     can read rows with `seriatim tables scan`, and follow the feed with a client library";

/// The sequencer of a table server's database.
pub enum HostedSequencer {
    /// It runs inside this process.
    BuiltIn(Embedded),
    /// It is a server or a cluster.
    Remote {
        /// Its ID.
        id: SequencerId,
        /// Opens a connection to it.
        connect: ConnectUpstream,
    },
}

/// A connection on its way from the port to the sequencer's thread.
struct Arrival {
    socket: Detached,
    connection: Box<Connection>,
    greeting: Greeting,
}

/// The port's end of the way to the [`SequencerPort`].
pub(super) struct Entrance {
    pub id: SequencerId,
    pub role_needed: Role,
    /// The connections whose hello was accepted, and which the port has not passed on yet.
    pub greeted: FxHashMap<ConnectionId, Greeting>,
    /// The number of the port's own connections, for the sequencer's status.
    pub table_connections: Arc<Count>,
    arrivals: Sender<Arrival>,
    waker: Arc<Waker>,
}

impl Entrance {
    /// Passes a connection on. If the sequencer's thread has ended, the server is stopping, and the socket is closed.
    pub fn pass(&self, socket: Detached, connection: Box<Connection>, greeting: Greeting) {
        if self.arrivals.send(Arrival { socket, connection, greeting }).is_ok() {
            drop(self.waker.wake());
        }
    }
}

/// The connections of a table server that speak the sequencer's protocol.
pub struct SequencerPort {
    sockets: Sockets,
    stop: Stop,
    arrivals: Receiver<Arrival>,
    connections: ConnectionTable,
    admission: Admission,
    role_needed: Role,
    responder: Box<dyn Responder>,
    body_bytes_max: u32,
    started: Instant,
    /// When all tokens are checked again.
    check_tokens_at: Duration,
}

impl SequencerPort {
    pub(super) fn new(
        options: &ServerOptions,
        sequencer: HostedSequencer,
        role_needed: Role,
        rejections: RejectionCounts,
    ) -> io::Result<(SequencerPort, Entrance)> {
        let (sockets, stop) = Sockets::without_listener()?;
        let table_connections = Arc::new(Count::default());
        let body_bytes_max = options.limits.body_bytes_max;
        let (id, responder): (SequencerId, Box<dyn Responder>) = match sequencer {
            HostedSequencer::BuiltIn(embedded) => {
                let id = embedded.sequencer_id();
                (id, Box::new(BuiltIn::new(embedded, options.limits.clone(), Arc::clone(&table_connections))))
            }
            HostedSequencer::Remote { id, connect } => {
                (id, Box::new(Relay::new(connect, stop.waker(), body_bytes_max)))
            }
        };
        let mut admission = Admission::default();
        admission.rejections.counts = rejections;
        if let Some(gate) = &options.gate {
            admission.ask_for_tokens(gate.clone());
        }
        let (sender, arrivals) = mpsc::channel();
        let entrance = Entrance {
            id,
            role_needed,
            greeted: FxHashMap::default(),
            table_connections,
            arrivals: sender,
            waker: stop.waker(),
        };
        let port = SequencerPort {
            sockets,
            stop,
            arrivals,
            connections: ConnectionTable::default(),
            admission,
            role_needed,
            responder,
            body_bytes_max,
            started: Instant::now(),
            check_tokens_at: Duration::ZERO,
        };
        Ok((port, entrance))
    }

    /// A handle with which any thread can end [`SequencerPort::run`].
    pub fn stop_handle(&self) -> Stop {
        self.stop.clone()
    }

    /// Serves the connections until it is stopped. Without connections the thread sleeps.
    pub fn run(mut self) -> io::Result<()> {
        let mut events = Vec::new();
        // The first turn looks for the sessions of an earlier run.
        let mut timeout = Some(Duration::ZERO);
        while !self.stop.is_asked() {
            self.sockets.poll(timeout, &mut events)?;
            for event in events.drain(..) {
                if let NetworkEvent::Readable(id) = event
                    && let Some(connection) = self.connections.get_mut(id)
                {
                    connection.reading.mark_ready();
                }
            }
            timeout = self.turn();
        }
        for connection in self.connections.values_mut() {
            end_with(connection, 0, ErrorReply::new(ErrorCode::ShuttingDown, "the server is stopping; connect again"));
            connection.send(&mut self.sockets);
        }
        Ok(())
    }

    /// Takes every connection as far as it can go. Returns the longest time until the next turn.
    fn turn(&mut self) -> Option<Duration> {
        let now = self.started.elapsed();
        while let Ok(arrival) = self.arrivals.try_recv() {
            self.open(arrival, now);
        }
        if now >= self.check_tokens_at {
            self.check_tokens_at = now + CHECK_EVERY;
            self.end_unauthorized(now);
        }
        for connection in self.connections.values_mut() {
            if wants_read(connection) {
                connection.read(&mut self.sockets, TURN_BYTES);
            }
            if connection.has_ended && !has_frame(connection) {
                connection.phase = Phase::Ending;
            }
        }
        let due = self.responder.respond(&mut self.connections);
        let has_more = self.flush(self.started.elapsed());
        let check = (self.connections.len() > 0).then_some(CHECK_EVERY);
        [due, check, has_more.then_some(Duration::ZERO)].into_iter().flatten().min()
    }

    fn open(&mut self, Arrival { socket, connection: greeted, greeting }: Arrival, now: Duration) {
        let id = match self.sockets.adopt(socket) {
            Ok(id) => id,
            Err(error) => return tracing::warn!("cannot accept a connection: {error}"),
        };
        let mut connection = Box::new(Connection::new(id, now));
        if self.connections.len() >= CONNECTIONS_MAX {
            self.admission.deny_over_limit(&mut connection, CONNECTIONS_MAX, now);
            connection.send(&mut self.sockets);
            return self.sockets.close(id);
        }
        let Connection { credentials, input, .. } = *greeted;
        connection.phase = Phase::Open;
        connection.credentials = credentials;
        // Further requests may have come with the hello.
        connection.input = input;
        connection.input.allow(self.body_bytes_max);
        connection.reading.mark_ready();
        self.responder.open(&mut connection, greeting);
        self.connections.insert(connection);
    }

    /// Ends the connections whose token was revoked, or is no longer an admin's. They still get their pending replies.
    fn end_unauthorized(&mut self, now: Duration) {
        let revoked = self.admission.revoked(&mut self.connections, now);
        for connection in self.connections.values_mut() {
            if revoked.contains(&connection.id) || connection.credentials.role < self.role_needed {
                connection.phase = Phase::Ending;
            }
        }
    }

    /// Sends as much as each connection accepts, and closes those that are done. Returns true if a connection has work
    /// that no event will announce.
    fn flush(&mut self, now: Duration) -> bool {
        // All connections are visited anyway.
        self.connections.take_touched();
        let mut has_more = false;
        let mut done = Vec::new();
        for connection in self.connections.values_mut() {
            let was_full = !connection.may_read();
            let is_alive = connection.flush(&mut self.sockets, now) && !connection.check_full(now);
            if connection.phase == Phase::Ending {
                let is_unread = connection.unsent() > 0 && connection.is_stalled(now);
                if !is_alive || is_unread || connection.is_done() {
                    done.push(connection.id);
                }
            } else if !is_alive {
                // The responder has to see the end first, so the next turn closes the connection.
                connection.phase = Phase::Ending;
                connection.mark_broken();
                has_more = true;
            } else {
                let is_finished = connection.has_ended && !has_frame(connection);
                has_more |= is_finished || wants_read(connection) || (was_full && connection.may_read());
            }
        }
        for id in done {
            self.connections.remove(id);
            self.sockets.close(id);
        }
        has_more
    }
}

fn wants_read(connection: &Connection) -> bool {
    connection.reading.has_more() && connection.may_read() && !has_frame(connection)
}
