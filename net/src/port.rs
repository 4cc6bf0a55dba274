//! A client port for a service that is no sequencer. Not a stable API.
//!
//! It has the pipeline's connections, admission control and backpressure, answers Hello and Ping, and hands all other frames on.
//! No call waits, so threads can share it under a lock, and wait for its [`Readiness`] without that.
//! A connection whose hello asks for the sequencer leaves for the [`SequencerPort`].

mod readiness;
mod sequencer;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_engine::driver::random;
use seriatim_engine::{Clock, Count, StartError, SystemClock};
use seriatim_wire::{
    DecodeError, ErrorCode, ErrorReply, Features, Frame, FrameBuffer, FrameWriter, Hello, HelloLimits, HelloReply, Op,
    Request, Role, SequencerId,
};

pub use self::readiness::Readiness;
pub use self::sequencer::{ConnectUpstream, HostedSequencer, SequencerPort, Upstream};
use self::sequencer::{Entrance, Greeting, ONLY_FOR_ADMINS};
use crate::monitoring::rejections::REASONS;
use crate::pipeline::{Admission, BufferLimits, Schedule, ServerLimits};
use crate::server::{ServerOptions, retry_while_in_use};
use crate::transport::connection::{Connection, OUTPUT_BYTES_MAX, Phase};
use crate::transport::network::{ConnectionId, Network, NetworkEvent};
use crate::transport::rights::Grant;
use crate::transport::sockets::{Sockets, Stop};
use crate::transport::table::ConnectionTable;

/// The receiver of a port's connections and requests.
pub trait Service {
    /// A connection's hello was accepted. `wants_token_names` is [`Hello::asks_for_token_names`]. `grant` is that of its
    /// token, unless the server has no tokens.
    fn opened(&mut self, id: ConnectionId, hello: &Hello<'_>, wants_token_names: bool, grant: Option<&Arc<Grant>>);

    /// Takes a request. The service appends the reply to `out`, or else passes it to [`Port::reply`] later. It must
    /// refuse what `grant` does not allow.
    fn request(
        &mut self,
        id: ConnectionId,
        role: Role,
        grant: Option<&Arc<Grant>>,
        frame: &Frame<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError>;

    /// The connection sends no more requests.
    fn ended(&mut self, id: ConnectionId);
}

/// Listeners and their connections.
pub struct Port {
    sockets: Sockets,
    events: Vec<NetworkEvent>,
    limits: ServerLimits,
    connections: ConnectionTable,
    admission: Admission,
    buffers: BufferLimits,
    maintenance: Schedule,
    started: Instant,
    database: SequencerId,
    boot: u64,
    /// The reason why it sends clients to another server.
    refusal: Option<String>,
    /// `None` unless it offers the sequencer's protocol.
    sequencer: Option<Box<Entrance>>,
}

impl Port {
    /// Listens, with the addresses, credentials and limits of these options. `database` is the ID in its hellos.
    pub fn listen(options: &ServerOptions, database: SequencerId) -> Result<(Port, Readiness, Stop), StartError> {
        options.check()?;
        let (sockets, stop) = retry_while_in_use(|| Sockets::listen(options.listen, options.unix.as_deref()))?;
        let readiness = Readiness::of(&sockets, &stop)
            .map_err(|source| StartError::Listen { address: options.listen.to_string(), source })?;
        let (events, connections, admission, buffers, refusal) = Default::default();
        let (limits, maintenance) = (options.limits.clone(), Schedule::new(Duration::ZERO));
        let (started, boot) = (Instant::now(), u64::from_le_bytes(random()).max(1));
        let mut port = Port {
            sockets,
            events,
            limits,
            connections,
            admission,
            buffers,
            maintenance,
            started,
            database,
            boot,
            refusal,
            sequencer: None,
        };
        options.gate.iter().for_each(|gate| port.admission.ask_for_tokens(gate.clone()));
        port.admission.admit_limited_tokens();
        #[cfg(feature = "tls")]
        if let Some(identity) = &options.identity {
            identity.count_failures_in(port.admission.rejections.counts.clone());
            port.sockets.encrypt(identity.clone());
        }
        Ok((port, readiness, stop))
    }

    /// Lets admins reach a sequencer through this port. The caller has to run the result on a thread of its own.
    /// `role_needed` is [`Role::Admin`], except in a test that injects a bug.
    pub fn offer_sequencer(
        &mut self,
        options: &ServerOptions,
        sequencer: HostedSequencer,
        role_needed: Role,
    ) -> io::Result<SequencerPort> {
        let (port, entrance) = SequencerPort::new(options, sequencer, role_needed, self.rejections())?;
        self.sequencer = Some(Box::new(entrance));
        Ok(port)
    }

    /// The bound TCP address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.sockets.local_addr()
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.connections.len()
    }

    /// The counts of rejected connections, by reason.
    pub fn rejections(&self) -> Arc<[Count; REASONS.len()]> {
        self.admission.rejections.counts.clone()
    }

    /// With a reason, every further request gets `ShuttingDown`.
    pub fn set_refusal(&mut self, refusal: Option<String>) {
        self.refusal = refusal;
    }

    /// Whether [`Port::receive`] has work that no event will announce.
    pub fn has_more(&self) -> bool {
        !self.connections.ready().is_empty()
            || self.buffers.has_backlog()
            || self.buffers.has_large()
            || self.sockets.has_unaccepted()
            || self.admission.due_in(self.started.elapsed()) == Some(Duration::ZERO)
    }

    /// Whether a connection has so many unread replies that it should get no further large one.
    pub fn is_full(&self, id: ConnectionId) -> bool {
        self.connections.get(id).is_some_and(|connection| connection.unsent() > OUTPUT_BYTES_MAX)
    }

    /// Whether all connections together have too many.
    pub fn is_over_limit(&self) -> bool {
        self.buffers.unsent() > self.limits.waiting_bytes_max
    }

    /// Reads what has arrived. It also enforces the time limits, and so has to be called every 50 ms.
    pub fn receive(&mut self, service: &mut dyn Service) -> io::Result<()> {
        let now = self.started.elapsed();
        self.events.clear();
        self.sockets.poll(Some(Duration::ZERO), &mut self.events)?;
        for place in 0..self.events.len() {
            match self.events[place] {
                NetworkEvent::Opened(id) => self.open(id, now),
                NetworkEvent::Readable(id) => self.mark_ready(id),
                NetworkEvent::Writable(id) => self.connections.touch(id),
            }
        }
        self.read_within_budget(service, now);
        if let Some(id) = self.buffers.next_large() {
            self.read_from(id, service, now);
        }
        if let Some(mut share) = self.admission.share_of_turn(now) {
            while let Some(id) = self.admission.next_readable(&mut share, &self.connections, self.started.elapsed()) {
                self.read_from(id, service, now);
            }
        }
        self.buffers.grant_waiting(&mut self.connections, self.limits.waiting_bytes_max);
        if self.maintenance.is_due(now) {
            self.maintain(service, now);
        }
        Ok(())
    }

    /// Appends the reply to a request that the service has kept.
    pub fn reply(&mut self, id: ConnectionId, mut reply: Vec<u8>) {
        self.reply_from(id, &mut reply);
    }

    /// Like [`Port::reply`], for a caller that uses its buffer again. A small reply is copied, and a large one is taken.
    pub fn reply_from(&mut self, id: ConnectionId, reply: &mut Vec<u8>) {
        // The limit counts allocations.
        reply.shrink_to(OUTPUT_BYTES_MAX);
        if let Some(connection) = self.connections.for_reply(id) {
            connection.waiting -= 1;
            match connection.output.is_empty() && reply.len() > connection.output.capacity() {
                true => connection.output = std::mem::take(reply),
                false => connection.output.extend_from_slice(reply),
            }
        }
    }

    /// Answers a pending request with `ShuttingDown`, which ends the connection and has its client try another server.
    pub fn send_away(&mut self, id: ConnectionId, request: u64, why: &str, service: &mut dyn Service) {
        let Some(mut connection) = self.connections.remove(id) else { return };
        connection.waiting -= 1;
        let reply = ErrorReply::new(ErrorCode::ShuttingDown, why);
        self.deny(&mut connection, request, reply, service, self.started.elapsed());
        self.connections.put_back(connection);
    }

    /// Sends as much as each connection accepts.
    pub fn flush(&mut self, service: &mut dyn Service) {
        let (now, max) = (self.started.elapsed(), self.limits.waiting_bytes_max);
        for id in self.connections.take_touched() {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            let (was_full, is_alive) = (!connection.may_read(), connection.flush(&mut self.sockets, now));
            self.buffers.count_unsent(connection);
            if !is_alive || connection.is_done() {
                self.close(id, service, now);
            } else if was_full && connection.may_read() && !self.buffers.has(id) {
                connection.reading.mark_ready();
                self.connections.schedule([id]);
            }
        }
        while let Some(id) = self.buffers.slow_reader(&self.connections, &mut self.admission.rejections, max, now) {
            self.close(id, service, now);
        }
    }

    fn open(&mut self, id: ConnectionId, now: Duration) {
        let connection = Box::new(Connection::new(id, now));
        self.admission.register(&connection);
        self.connections.insert(connection);
        self.mark_ready(id);
        if self.connections.len() > self.limits.connections_max
            && let Some(mut oldest) = self.admission.take_oldest(&mut self.connections, now)
        {
            self.admission.deny_over_limit(&mut oldest, self.limits.connections_max, now);
            oldest.send(&mut self.sockets);
            self.sockets.close(oldest.id);
        }
    }

    fn mark_ready(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(id)
            && connection.reading.mark_ready()
        {
            match connection.phase {
                Phase::New => self.admission.mark_readable(id),
                Phase::Open | Phase::Ending => self.connections.schedule([id]),
            }
        }
    }

    /// Queues the ready connections, and reads as many of the queued ones as a turn's budget allows.
    fn read_within_budget(&mut self, service: &mut dyn Service, now: Duration) {
        self.buffers.backlog.start_turn();
        for id in self.connections.take_ready() {
            if let Some(connection) = self.connections.get_mut(id) {
                self.buffers.backlog.push_new(connection, now);
            }
        }
        while let Some(id) = self.buffers.backlog.next(self.connections.all_mut(), now).map(|next| next.id) {
            self.read_from(id, service, now);
        }
    }

    fn read_from(&mut self, id: ConnectionId, service: &mut dyn Service, now: Duration) {
        let Some(mut connection) = self.connections.remove(id) else { return };
        if connection.may_read() {
            self.read(&mut connection, service, now);
        }
        self.connections.put_back(connection);
    }

    fn read(&mut self, connection: &mut Connection, service: &mut dyn Service, now: Duration) {
        let handshake = (connection.phase == Phase::New).then(Instant::now);
        connection.reading.note_activity();
        let bytes = connection.read(&mut self.sockets, BufferLimits::turn_bytes(connection));
        self.buffers.backlog.charge(connection, bytes);
        handshake.inspect(|began| self.admission.worked(connection, began.elapsed()));
        let mut input = std::mem::replace(&mut connection.input, FrameBuffer::new(0));
        // A service gives long replies at once only while the output is short, so all frames that were read can be taken.
        while connection.phase != Phase::Ending
            && let Some(frame) = input.next_frame().transpose()
        {
            self.buffers.release(connection);
            let id = frame.map_or(0, |frame| frame.id);
            if let Err(error) = frame.and_then(|frame| self.take(connection, &frame, service, now)) {
                let ((asked, limit), mut message) = (error.numbers(), error.to_string());
                if matches!(error, DecodeError::UnknownOp(_)) {
                    message.push_str(": this is a table server, and a sequencer's port is usually 7600");
                }
                self.deny(
                    connection,
                    id,
                    ErrorReply::new(error.code(), &message).with_numbers(asked, limit),
                    service,
                    now,
                );
            }
            input.allow(self.limits.body_bytes_max);
        }
        if handshake.is_some() || input.capacity() > OUTPUT_BYTES_MAX / 16 {
            input.release();
        }
        connection.input = input;
        if connection.has_ended {
            return self.end(connection, service, now);
        }
        self.buffers.reserve(connection, self.limits.waiting_bytes_max);
        match connection.phase {
            _ if !(connection.reading.has_more() && connection.may_read()) => {}
            Phase::New => self.admission.mark_readable(connection.id),
            Phase::Open | Phase::Ending => self.buffers.queue_read(connection),
        }
    }

    fn take(
        &mut self,
        connection: &mut Connection,
        frame: &Frame<'_>,
        service: &mut dyn Service,
        now: Duration,
    ) -> Result<(), DecodeError> {
        let op = Op::from_u8(frame.op);
        if (op == Some(Op::Hello)) != (connection.phase == Phase::New) {
            let reply = ErrorReply::new(ErrorCode::NotHello, "a connection starts with a hello, and has only one");
            self.deny(connection, frame.id, reply.with_numbers(frame.op.into(), 0), service, now);
        } else if op == Some(Op::Hello)
            && let Request::Hello(hello) = Request::decode(frame)?
        {
            match self.sequencer.is_some() && Hello::asks_for_sequencer(frame.body) {
                true => self.hello_for_sequencer(connection, (frame, &hello), service, now),
                false => {
                    self.hello(connection, (frame.id, &hello), Hello::asks_for_token_names(frame.body), service, now)
                }
            }
        } else if self.refuse(connection, frame.id, service, now) {
        } else if op == Some(Op::Ping) {
            let mut pong = FrameWriter::reply(&mut connection.output, Op::Ping, frame.id);
            pong.body().extend_from_slice(frame.body);
            pong.finish();
        } else {
            let before = connection.output.len();
            let grant = connection.credentials.grant.as_ref();
            service.request(connection.id, connection.credentials.role, grant, frame, &mut connection.output)?;
            connection.waiting += usize::from(connection.output.len() == before);
        }
        Ok(())
    }

    fn hello(
        &mut self,
        connection: &mut Connection,
        (id, hello): (u64, &Hello<'_>),
        wants_token_names: bool,
        service: &mut dyn Service,
        now: Duration,
    ) {
        let Some(version) = self.admission.greet(connection, (id, hello), ("database", self.database), now) else {
            return self.end(connection, service, now);
        };
        service.opened(connection.id, hello, wants_token_names, connection.credentials.grant.as_ref());
        if !self.refuse(connection, id, service, now) {
            let limits = HelloLimits { body_bytes: self.limits.body_bytes_max, ..HelloLimits::default() };
            let (store, boot, server_time_ms) = (self.database, self.boot, SystemClock::default().wall_ms());
            HelloReply { version, store, boot, server_time_ms, limits }.encode_with(
                &mut connection.output,
                id,
                Features::TABLES,
            );
        }
    }

    /// Stops reading from an admin's connection, which [`Port::close`] then passes on. A server that is not ready does
    /// so too, because that is when an operator most needs the sequencer's commands.
    #[cold]
    fn hello_for_sequencer(
        &mut self,
        connection: &mut Connection,
        (frame, hello): (&Frame<'_>, &Hello<'_>),
        service: &mut dyn Service,
        now: Duration,
    ) {
        let (id, is_lasting) = (frame.id, Hello::asks_for_lasting_session(frame.body));
        let entrance = self.sequencer.as_mut().expect("the caller has checked");
        let Some(version) = self.admission.greet(connection, (id, hello), ("sequencer", entrance.id), now) else {
            return self.end(connection, service, now);
        };
        // The service never hears of this connection.
        connection.phase = Phase::Ending;
        let role = connection.credentials.role;
        if role >= entrance.role_needed {
            let greeting =
                Greeting { request: id, version, session: hello.session, is_lasting, label: hello.label.to_owned() };
            entrance.greeted.insert(connection.id, greeting);
        } else {
            let reply = ErrorReply { closes: true, ..ErrorReply::new(ErrorCode::Unauthorized, ONLY_FOR_ADMINS) };
            self.deny(connection, id, reply.with_numbers(Role::Admin.number(), role.number()), service, now);
        }
    }

    /// Returns true if it has sent the client to another server.
    fn refuse(&mut self, connection: &mut Connection, id: u64, service: &mut dyn Service, now: Duration) -> bool {
        let Some(why) = self.refusal.clone() else { return false };
        self.deny(connection, id, ErrorReply::new(ErrorCode::ShuttingDown, &why), service, now);
        true
    }

    fn deny(
        &mut self,
        connection: &mut Connection,
        id: u64,
        reply: ErrorReply<'_>,
        service: &mut dyn Service,
        now: Duration,
    ) {
        if self.admission.deny(connection, id, reply, now) {
            self.end(connection, service, now);
        }
    }

    /// Stops reading from a connection. Its pending replies are still sent.
    fn end(&mut self, connection: &mut Connection, service: &mut dyn Service, now: Duration) {
        if std::mem::replace(&mut connection.phase, Phase::Ending) == Phase::Open {
            service.ended(connection.id);
        }
        self.admission.unregister(connection, now);
        self.buffers.release(connection);
    }

    fn close(&mut self, id: ConnectionId, service: &mut dyn Service, now: Duration) {
        let Some(mut connection) = self.connections.remove(id) else { return };
        self.end(&mut connection, service, now);
        self.buffers.forget(&connection);
        if let Some(entrance) = &mut self.sequencer
            && let Some(greeting) = entrance.greeted.remove(&id)
            && let Some(socket) = self.sockets.give_away(id)
        {
            return entrance.pass(socket, connection, greeting);
        }
        self.sockets.close(id);
    }

    fn maintain(&mut self, service: &mut dyn Service, now: Duration) {
        self.admission.break_off_overdue(&mut self.connections, self.limits.hello_within, now);
        if self.admission.check_new_tokens() {
            for id in self.admission.revoked(&mut self.connections, now) {
                let mut connection = self.connections.remove(id).expect("the connection was just listed");
                self.end(&mut connection, service, now);
                self.connections.put_back(connection);
            }
        }
        if let Some(entrance) = &self.sequencer {
            entrance.table_connections.set(self.connections.len() as u64);
        }
        if self.maintenance.start(now) {
            self.buffers.check_connections(&mut self.connections, &mut self.admission.rejections, now);
        }
    }
}
