//! Opens a connection to one server: connect, hello, and an optional check that the server is the leader.

use std::time::{Duration, Instant};

use seriatim_wire::{ErrorCode, ErrorReply, Features, Hello, HelloReply, SequencerId};

use crate::config::address::Candidate;
use crate::config::options::{ClientOptions, LASTING_SILENCE_MAX};
use crate::config::token::Token;
use crate::connection::stream::{READ_BYTES, Stream, is_timeout};
use crate::error::{Cause, ServerError};
use crate::protocol::session::{Answer, Session};

/// The longest that one write blocks, and so about the most by which a full socket delays a call beyond its deadline.
const WRITE_SLICE: Duration = Duration::from_millis(20);

/// A connection whose handshake is complete.
pub(crate) type Opened = (Session, Stream, HelloReply);

/// The kind of server that a client needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServerKind {
    Sequencer,
    /// A sequencer, or a table server that speaks for its sequencer.
    SequencerViaTables,
    Tables,
}

/// What the built-in sequencer of a table server does not offer. A client does without it there.
const HOT_KEYS: u64 =
    Features::CHAINED_BEGIN.0 | Features::QUEUED_BEGIN.0 | Features::PRIORITY.0 | Features::QUEUED_READS.0;

impl ServerKind {
    /// Refuses a server of another kind, and one that lacks a feature. So no call has to check for its own.
    fn check(self, offered: Features) -> Result<(), Cause> {
        let is_built_in = offered.contains(Features::VIA_TABLES) && offered.0 & HOT_KEYS == 0;
        let needed = match (self, offered.contains(Features::TABLES)) {
            (ServerKind::Tables, true) => Features::TABLES,
            (ServerKind::Tables, false) => return Err(Cause::NotTableServer),
            (ServerKind::Sequencer, true) => return Err(Cause::NotSequencer),
            (ServerKind::SequencerViaTables, true) => Features::VIA_TABLES,
            _ if is_built_in => Features(Features::ALL.0 & !HOT_KEYS),
            _ => Features::ALL,
        };
        if offered.contains(needed) { Ok(()) } else { Err(Cause::ServerTooOld) }
    }
}

/// One candidate's chance to answer.
#[derive(Debug)]
pub(crate) struct Turn {
    pub candidate: Candidate,
    pub time: Duration,
    pub kind: ServerKind,
}

impl Turn {
    /// Connects and completes the handshake. With `wants_leader`, fails unless the server is the leader or standalone.
    /// `watch` gets a handle whose shutdown ends the turn.
    pub fn take(
        &self,
        options: &ClientOptions,
        store: Option<SequencerId>,
        wants_leader: bool,
        watch: &mut dyn FnMut(Stream),
    ) -> Result<Opened, Cause> {
        if self.candidate.socket.is_some_and(|socket| options.would_expose_token(socket)) {
            return Err(Cause::TokenInPlainText);
        }
        let deadline = Instant::now() + self.time;
        let stream = Stream::connect(&self.candidate, options, deadline, watch)
            .map_err(|error| if is_timeout(&error) { Cause::Silent } else { error.into() })?;
        stream.set_write_timeout(self.time)?;
        greet(stream, self.kind, options, store, wants_leader, deadline)
    }
}

fn greet(
    stream: Stream,
    kind: ServerKind,
    options: &ClientOptions,
    store: Option<SequencerId>,
    wants_leader: bool,
    deadline: Instant,
) -> Result<Opened, Cause> {
    let renewed = options.token.as_ref().and_then(Token::renewed);
    let mut wanted = options.hello(store);
    wanted.credentials = renewed.as_ref().map_or(wanted.credentials, Token::bytes);
    let encode = match (kind, options.silence_max <= LASTING_SILENCE_MAX) {
        (ServerKind::Sequencer, true) => Hello::encode_for_lasting_session,
        (ServerKind::Sequencer, false) => Hello::encode,
        (ServerKind::SequencerViaTables, true) => Hello::encode_for_sequencer_and_lasting_session,
        (ServerKind::SequencerViaTables, false) => Hello::encode_for_sequencer,
        (ServerKind::Tables, _) => Hello::encode_for_token_names,
    };
    let mut session = Session::with_hello(|out, id| encode(&wanted, out, id));
    let (mut welcome, mut may_lead) = (None, !wants_leader);
    if wants_leader {
        session.members();
    }
    let mut bytes = Vec::new();
    session.take_output(&mut bytes);
    stream.write_all(&mut bytes)?;
    bytes.resize(READ_BYTES, 0);
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(Cause::Silent);
        }
        stream.set_read_timeout(left)?;
        match stream.read(&mut bytes) {
            Ok(0) => return Err(Cause::Closed),
            Ok(count) => session.receive(&bytes[..count]),
            Err(error) if is_timeout(&error) => return Err(Cause::Silent),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
        while let Some((_, answer)) = session.next_answer()? {
            match answer {
                Answer::Hello(hello) if wanted.store.is_some_and(|store| store != hello.store) => {
                    return Err(Cause::OtherStore);
                }
                Answer::Hello(hello) => {
                    kind.check(session.features())?;
                    welcome = Some(hello);
                }
                Answer::Members(members) if members.leader != members.me => {
                    let leader = members.leading().map_or("", |leader| &leader.client);
                    return Err(ServerError::from(ErrorReply::new(ErrorCode::NotLeader, leader)).into());
                }
                Answer::Members(_) => may_lead = true,
                Answer::Error(error) => return Err(Cause::Server(error.into())),
                // The session rejects replies to requests that were not sent.
                _ => {}
            }
        }
        if let Some(hello) = welcome.filter(|_| may_lead) {
            stream.set_write_timeout(WRITE_SLICE)?;
            return Ok((session, stream, hello));
        }
    }
}
