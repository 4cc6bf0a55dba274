//! Answers the sequencer's protocol from an embedded sequencer, with the request handler of a server.
//!
//! For each turn the handler borrows the embedded sequencer's group commit, decides the requests that have arrived, and
//! releases the replies whose tickets are published. It then gives the group commit back, and this thread waits for the
//! disk like any other caller of the embedded sequencer. A reply therefore claims only what is durable, as at a server.
//!
//! No caller wakes this thread, because that would cost the table server's commits time. While a follow or a fence
//! waits, the thread looks every [`LOOK_EVERY`].
//!
//! Three things differ from a server. The queues for hot keys belong to the embedded callers, so queued and chained
//! begins are not offered. A reset is refused, because the table server's threads cannot be kept from deciding. A large
//! commit is decided whole, and not in slices.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_engine::driver::EmbeddedLog;
use seriatim_engine::{Count, Counts, Embedded, Failure, Now};
use seriatim_wire::{
    Alarms, DecodeError, ErrorCode, ErrorReply, FLAG_CHAINED, FLAG_QUEUED, Features, Frame, FrameBuffer, Members,
    MembersRefusal, Op, Request, reply,
};

use super::responder::{Greeting, Responder, deny_malformed, end_with, has_frame};
use crate::pipeline::{ServerLimits, Sessions};
use crate::request_handler::{AnyRequest, Handler};
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::ConnectionId;
use crate::transport::table::ConnectionTable;

/// The pause between two looks at requests that wait for other threads' commits, or for disk space.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The pause between two looks at sessions whose grace period runs.
const SESSIONS_EVERY: Duration = Duration::from_millis(100);

const FEATURES: Features = Features(
    Features::BOOKMARKS.0
        | Features::REGISTERED_BEGIN.0
        | Features::FEEDS.0
        | Features::HISTORY.0
        | Features::SHORT_BOUND.0
        | Features::VALIDATING_COMMIT.0
        | Features::VIA_TABLES.0,
);

/// An embedded sequencer, and the state of its remote clients.
pub(super) struct BuiltIn {
    embedded: Embedded,
    /// The request handler, without a log. `None` only during a turn.
    handler: Option<Handler<()>>,
    clients: Clients,
    /// The longest time from the last turn until the next; `None` if nothing waits.
    due: Option<Duration>,
}

/// All that a turn needs beside the handler and the connections.
struct Clients {
    /// The connections that are not forgotten yet, each with its hello until that is answered.
    known: FxHashMap<ConnectionId, Option<Greeting>>,
    sessions: Sessions,
    limits: ServerLimits,
    /// The embedded sequencer's metrics, which have its alarms.
    counts: Arc<Counts>,
    table_connections: Arc<Count>,
    started: Instant,
}

impl BuiltIn {
    pub fn new(embedded: Embedded, limits: ServerLimits, table_connections: Arc<Count>) -> BuiltIn {
        // The embedded sequencer counts begins and ends from its log, so the handler must not add to the same counts.
        let handler = Some(Handler::new((), Arc::default(), limits.waiting_bytes_max));
        let of_earlier_runs = |log: EmbeddedLog, now: Now| {
            (Sessions::of_earlier_runs(log.published(), now.sequencer, limits.grace_ms), log)
        };
        // If the log has failed, the first turn reports that.
        let sessions = embedded.lend_log(of_earlier_runs).unwrap_or_default();
        let (known, due) = (FxHashMap::default(), sessions.has_departed().then_some(SESSIONS_EVERY));
        let counts = Arc::clone(embedded.counts());
        let clients = Clients { known, sessions, limits, counts, table_connections, started: Instant::now() };
        BuiltIn { embedded, handler, clients, due }
    }

    /// Whether a turn has anything to do. An idle connection must not take the log from the table server.
    fn has_work(&self, connections: &ConnectionTable) -> bool {
        let needs_turn = |connection: &Connection| match self.clients.known.get(&connection.id) {
            Some(Some(_)) => true,
            Some(None) => connection.phase == Phase::Ending || (connection.may_read() && has_frame(connection)),
            None => false,
        };
        self.due.is_some() || connections.values().any(needs_turn)
    }

    /// Ends all connections, because the log accepts nothing any more. The table server is about to exit.
    fn fail(&mut self, connections: &mut ConnectionTable, failure: &Failure) {
        let message = failure.to_string();
        for connection in connections.values_mut() {
            connection.waiting = 0;
            if self.clients.known.remove(&connection.id).is_some() {
                end_with(connection, 0, ErrorReply::new(ErrorCode::LogFailed, &message));
            }
        }
        self.due = None;
    }
}

impl Responder for BuiltIn {
    fn open(&mut self, connection: &mut Connection, greeting: Greeting) {
        self.clients.known.insert(connection.id, Some(greeting));
    }

    fn respond(&mut self, connections: &mut ConnectionTable) -> Option<Duration> {
        if !self.has_work(connections) {
            return None;
        }
        // A list has other threads' transactions only once their begins are published.
        if self.handler.as_ref().is_some_and(Handler::is_waiting) || asks_for(connections, &[Op::List]) {
            // After a failure for good the loan fails too. On a full disk the replies wait for a later turn.
            let is_published = self.embedded.publish_decided().is_ok();
            if !is_published {
                std::thread::sleep(LOOK_EVERY);
            }
        }
        if asks_for(connections, &[Op::Begin, Op::Timestamps]) {
            // After a failure for good the loan fails too. On a full disk the request is refused.
            drop(self.embedded.wake());
        }
        let BuiltIn { embedded, handler: idle, clients, .. } = self;
        let turn = embedded.lend_log(|log, now| {
            let (mut handler, ()) = idle.take().expect("the last turn has put it back").replace_log(log);
            let due = clients.turn(&mut handler, connections, now);
            let (handler, log) = handler.replace_log(());
            *idle = Some(handler);
            (due, log)
        });
        match turn {
            Ok(due) => self.due = due,
            Err(failure) => self.fail(connections, &failure),
        }
        self.due
    }
}

/// Whether any connection has sent a request for one of these operations.
fn asks_for(connections: &ConnectionTable, operations: &[Op]) -> bool {
    connections.values().any(|connection| {
        let mut frames = connection.input.frames();
        std::iter::from_fn(|| frames.next().ok().flatten())
            .any(|frame| operations.iter().any(|op| frame.op == *op as u8))
    })
}

impl Clients {
    /// Returns the longest time until the next turn.
    fn turn(
        &mut self,
        handler: &mut Handler<EmbeddedLog>,
        connections: &mut ConnectionTable,
        now: Now,
    ) -> Option<Duration> {
        handler.drop_idle_images(now);
        let own_connections = connections.len() as u64;
        for connection in connections.values_mut() {
            if let Some(greeting) = self.known.get_mut(&connection.id).and_then(Option::take) {
                self.welcome(handler, connection, &greeting, now);
            }
            self.decide_frames(handler, connection, own_connections, now);
            if connection.phase == Phase::Ending && self.known.remove(&connection.id).is_some() {
                handler.forget(connection);
                let until = now.sequencer.plus_ms(self.limits.grace_ms);
                if self.sessions.leave(connection.session, connection.has_begun, until) {
                    handler.group_commit.set_transient(connection.session, false);
                }
            }
        }
        self.sessions.start_search(now.sequencer);
        let ended = self.sessions.search(|after, gone| handler.end_orphans(after, |session| gone.contains(&session)));
        ended.into_iter().for_each(|session| handler.group_commit.set_transient(session, false));
        handler.release(now, |id, write| {
            if let Some(connection) = connections.get_mut(id) {
                connection.waiting -= 1;
                write(&mut connection.output);
            }
        });
        let unsent: usize = connections.values().map(Connection::unsent).sum();
        handler.release_follows(connections, unsent <= self.limits.waiting_bytes_max, now);
        let due = [
            (handler.is_waiting() || self.sessions.has_more()).then_some(Duration::ZERO),
            handler.images_due_in(),
            handler.follows_due_in(now.monotonic),
            connections.values().any(|connection| connection.waiting > 0).then_some(LOOK_EVERY),
            self.sessions.has_departed().then_some(SESSIONS_EVERY),
        ];
        due.into_iter().flatten().min()
    }

    fn welcome(&mut self, handler: &mut Handler<EmbeddedLog>, connection: &mut Connection, hello: &Greeting, now: Now) {
        connection.session = self.sessions.join(hello.session, || handler.group_commit.random());
        if !hello.is_lasting {
            handler.group_commit.set_transient(connection.session, true);
        }
        connection.label = handler.group_commit.core().label_id(&hello.label);
        let answer = handler.hello_reply(hello.version, self.limits.body_bytes_max, self.limits.grace_ms, now);
        answer.encode_with(&mut connection.output, hello.request, FEATURES);
    }

    fn decide_frames(
        &self,
        handler: &mut Handler<EmbeddedLog>,
        connection: &mut Connection,
        own_connections: u64,
        now: Now,
    ) {
        // Frames are decoded in place, so the buffer is moved out of the connection meanwhile.
        let mut input = std::mem::replace(&mut connection.input, FrameBuffer::new(0));
        while connection.may_read() {
            match input.next_frame() {
                Ok(Some(frame)) => self.decide(handler, connection, &frame, own_connections, now),
                Ok(None) => break,
                Err(error) => deny_malformed(connection, 0, &error),
            }
        }
        input.release();
        connection.input = input;
    }

    fn decide(
        &self,
        handler: &mut Handler<EmbeddedLog>,
        connection: &mut Connection,
        frame: &Frame<'_>,
        own_connections: u64,
        now: Now,
    ) {
        let id = frame.id;
        let request = match AnyRequest::decode(frame) {
            Ok(request) => request,
            Err(DecodeError::CountTooLarge { what: "number of transactions", value }) => {
                return handler.deny_oversized_begin(connection, id, value);
            }
            Err(error) => return deny_malformed(connection, id, &error),
        };
        match request {
            AnyRequest::Plain(Request::Hello(_)) => {
                let reply = ErrorReply::new(ErrorCode::NotHello, "this connection has already sent a hello");
                end_with(connection, id, reply.with_numbers(frame.op.into(), 0));
            }
            AnyRequest::Plain(Request::Members) => reply::members(&mut connection.output, id, &Members::default()),
            AnyRequest::Plain(Request::ChangeMembers(_)) => {
                reply::change_members(&mut connection.output, id, Err(MembersRefusal::NoCluster));
            }
            AnyRequest::Plain(Request::State) => {
                let mut state = handler.state(now);
                state.alarms = Alarms(self.counts.alarms.get());
                state.uptime_ms = self.started.elapsed().as_millis() as u64;
                state.connections = self.table_connections.get() + own_connections;
                reply::state(&mut connection.output, id, &state);
            }
            AnyRequest::Plain(Request::Reset { .. }) => {
                let message = "a table server's built-in sequencer cannot be reset: end transactions one by one with \
                               `seriatim tx invalidate`";
                ErrorReply::new(ErrorCode::UnknownOp, message).encode(&mut connection.output, id);
            }
            AnyRequest::Plain(Request::Begin(_)) if frame.flags & (FLAG_CHAINED | FLAG_QUEUED) != 0 => {
                deny_malformed(connection, id, &DecodeError::UnknownFlags { what: "begin", flags: frame.flags.into() });
            }
            request => {
                if matches!(request, AnyRequest::Plain(Request::Begin(_) | Request::Timestamps { .. })) {
                    handler.group_commit.tick(now);
                }
                if matches!(request, AnyRequest::Plain(Request::Begin(_))) {
                    handler.group_commit.note_remote_begin(now);
                }
                handler.decide_any(connection, frame, request, now);
            }
        }
    }
}
