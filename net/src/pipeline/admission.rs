//! Who is let in, what they may ask, and who has to go.
//!
//! Before its hello was taken a connection costs its place and [`HELLO_BYTES_MAX`](seriatim_wire::HELLO_BYTES_MAX) of buffer, twice over at most, and has
//! [`ServerLimits::hello_within`](super::ServerLimits::hello_within) to say it; nothing else that it sends is looked at. Nor can
//! strangers keep others out, or waiting: when all places are taken, the one that has been silent for longest goes, and only
//! some of them are heard in each turn.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use seriatim_core::{Sequencer, WritePointer};
use seriatim_wal::Storage;
use seriatim_wire::{BatchRequest, ErrorCode, ErrorReply, Hello, HelloLimits, HelloReply, Request, Role, StoreRequest};
use subtle::ConstantTimeEq;

use super::Pipeline;
use super::sliced::names_any;
use crate::clock::Clock;
use crate::monitoring::rejections::{Rejection, RejectionCounts, Rejections};
use crate::tokens::{Authenticator, Pass};
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::{ConnectionId, Network};

/// Connections without a hello that are read from in one turn. Under TLS each may take a handshake, which costs as much as a
/// hundred requests of those who are in.
const HEARD_IN_A_TURN: usize = 2;

/// What a server without tokens and one with them go by.
#[derive(Default)]
pub(super) struct Admission {
    gate: Option<Authenticator>,
    /// What this process says to be let in, whatever the gate asks for.
    own_secret: Option<[u8; 32]>,
    /// The gate's, when everybody who is in was last looked at.
    version: u64,
    /// Who has not said hello, by when they came.
    strangers: BTreeSet<(Duration, ConnectionId)>,
    /// Those of them who have something to say, and some who have gone, in the order in which they will be heard.
    callers: VecDeque<ConnectionId>,
    pub rejections: Rejections,
}

impl Admission {
    /// A connection was accepted.
    pub fn came(&mut self, connection: &Connection) {
        self.strangers.insert((connection.opened_at, connection.id));
    }

    /// It has said hello, or will not.
    pub fn no_stranger(&mut self, connection: &Connection) {
        self.strangers.remove(&(connection.opened_at, connection.id));
    }

    /// A stranger may have sent something.
    pub fn calls(&mut self, id: ConnectionId) {
        self.callers.push_back(id);
    }

    /// True if there are strangers to be heard.
    pub fn has_callers(&self) -> bool {
        !self.callers.is_empty()
    }

    /// Moves those who are heard in this turn to the others who are. Who has gone takes nobody's turn.
    pub fn let_some_speak(&mut self, ready: &mut Vec<ConnectionId>, is_there: impl Fn(ConnectionId) -> bool) {
        let mut heard = 0;
        while heard < HEARD_IN_A_TURN
            && let Some(id) = self.callers.pop_front()
        {
            if is_there(id) {
                ready.push(id);
                heard += 1;
            }
        }
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// From now on lets in only who has a token.
    pub fn ask_for_tokens(&mut self, gate: Authenticator) {
        self.admission.version = gate.version();
        self.admission.gate = Some(gate);
    }

    /// From now on lets in who says this as well, and trusts him: it never leaves the process.
    pub(crate) fn trust(&mut self, secret: [u8; 32]) {
        self.admission.own_secret = Some(secret);
    }

    pub(crate) fn rejections(&self) -> RejectionCounts {
        self.admission.rejections.counts.clone()
    }

    /// What a hello's credentials are worth.
    fn pass(&self, credentials: &[u8]) -> Option<Pass> {
        let Admission { gate, own_secret, .. } = &self.admission;
        let is_own = own_secret.is_some_and(|secret| bool::from(secret.as_slice().ct_eq(credentials)));
        if is_own {
            return Some(Pass::TRUSTED);
        }
        gate.as_ref().map_or(Some(Pass::TRUSTED), |gate| gate.admit(credentials))
    }

    /// Takes the place of the connection that has not said hello for longest. False if all have.
    pub(super) fn make_room(&mut self) -> bool {
        let oldest = self.admission.strangers.pop_first();
        let Some(mut connection) = oldest.and_then(|(_, id)| self.connections.remove(&id)) else { return false };
        self.turn_away(&mut connection);
        true
    }

    /// Tells a connection that there is no place for it, and closes it.
    pub(super) fn turn_away(&mut self, connection: &mut Connection) {
        let limit = self.limits.connections_max as u64;
        let message = format!("{limit} connections are open, which is the limit");
        let reply = ErrorReply::new(ErrorCode::TooManyConnections, &message).with_numbers(limit, limit);
        self.admission.rejections.note(Rejection::Limit, self.now.monotonic, &message);
        reply.encode(&mut connection.output, 0);
        connection.send(&mut self.network);
        self.let_go(connection);
    }

    pub(super) fn hello(&mut self, connection: &mut Connection, id: u64, hello: &Hello<'_>) {
        let Some(version) = hello.choose_version() else {
            let message = format!(
                "this server speaks version {}, the client {} to {}",
                seriatim_wire::VERSION,
                hello.version_min,
                hello.version_max
            );
            let (theirs, ours) = (u64::from(hello.version_max), u64::from(seriatim_wire::VERSION));
            let reply = ErrorReply::new(ErrorCode::BadVersion, &message).with_numbers(theirs, ours);
            return self.refuse_with(connection, id, reply);
        };
        let Some(pass) = self.pass(hello.credentials) else {
            let message = match hello.credentials {
                [] => "this server asks for a token, and there is none",
                _ => "this token is none of this server's",
            };
            return self.refuse_with(connection, id, unauthorized(Role::Client, None, message));
        };
        let store = seriatim_wire::SequencerId(self.handler.group_commit.store().0);
        if hello.store.is_some_and(|wanted| wanted != store) {
            let message = format!("this is store {store}");
            return self.refuse_with(connection, id, ErrorReply::new(ErrorCode::WrongStore, &message));
        }
        connection.phase = Phase::Open;
        self.admission.no_stranger(connection);
        connection.pass = pass;
        connection.session = self.sessions.join(hello.session, || self.handler.group_commit.random());
        connection.label = self.handler.group_commit.core().label_id(hello.label);
        let limits = self.handler.group_commit.core().limits();
        let answer = HelloReply {
            version,
            store,
            boot: self.handler.group_commit.published().boot(),
            server_time_ms: self.now.wall_ms,
            limits: HelloLimits {
                body_bytes: self.limits.body_bytes_max,
                change_ids: limits.change_ids_max as u32,
                block: limits.block_max,
                snapshot_age_ms: self.handler.group_commit.snapshot_age_ms(),
                grace_ms: self.limits.grace_ms as u32,
            },
        };
        answer.encode(&mut connection.output, id);
    }

    /// Answers a request that the connection's role does not allow, and says so.
    pub(super) fn is_denied(&mut self, connection: &mut Connection, id: u64, request: &Request<'_>) -> bool {
        let has = connection.pass.role;
        if has == Role::Admin {
            return false;
        }
        let message = if role_of(request) > has {
            "this takes a token with the role admin"
        } else if names_others(self.handler.group_commit.core(), connection.session, request) {
            "this is another session's transaction, which takes a token with the role admin"
        } else {
            return false;
        };
        unauthorized(Role::Admin, Some(has), message).encode(&mut connection.output, id);
        true
    }

    /// The same for a request that is decided later: a pointer that is not handed out yet may be another session's by then.
    pub(super) fn is_denied_later(&self, connection: &mut Connection, id: u64, request: &Request<'_>) -> bool {
        let (has, next) = (connection.pass.role, self.handler.group_commit.next_pointer());
        let is_denied = has != Role::Admin && changes_any(request, |tx| tx >= next);
        if is_denied {
            let message = "a long request that names a pointer not yet handed out takes a token with the role admin";
            unauthorized(Role::Admin, Some(has), message).encode(&mut connection.output, id);
        }
        is_denied
    }

    /// Sends away who has not said hello in time, and whose token is none any more. What the latter have been promised they
    /// still hear.
    pub(super) fn keep_out(&mut self) {
        let (now, within) = (self.now.monotonic, self.limits.hello_within);
        while let Some((came, id)) = self.admission.strangers.first().copied()
            && now.saturating_sub(came) > within
        {
            self.admission.strangers.pop_first();
            if let Some(connection) = self.connections.get_mut(&id) {
                self.admission.rejections.note(
                    Rejection::HelloTimeout,
                    now,
                    format_args!("no hello within {within:?}"),
                );
                connection.is_broken = true;
                self.touched.insert(id);
            }
        }
        let Admission { gate, version, .. } = &mut self.admission;
        let has_changed = |gate: &&Authenticator| {
            let newest = gate.version();
            std::mem::replace(version, newest) != newest
        };
        let Some(gate) = gate.as_ref().filter(has_changed) else { return };
        let mut revoked = Vec::new();
        for connection in self.connections.values_mut().filter(|connection| connection.phase == Phase::Open) {
            match gate.admit_again(connection.pass) {
                Some(pass) => connection.pass = pass,
                None => revoked.push(connection.id),
            }
        }
        for id in revoked {
            let mut connection = self.connections.remove(&id).expect("it was just there");
            self.admission.rejections.note(Rejection::Unauthorized, now, "its token was revoked");
            self.end(&mut connection);
            self.connections.insert(id, connection);
            self.touched.insert(id);
        }
    }
}

fn unauthorized(takes: Role, has: Option<Role>, message: &str) -> ErrorReply<'_> {
    ErrorReply::new(ErrorCode::Unauthorized, message).with_numbers(takes.number(), has.map_or(0, Role::number))
}

/// The role that a request takes, if it names nobody else's transaction.
fn role_of(request: &Request<'_>) -> Role {
    match request {
        Request::Hello(_)
        | Request::Begin(_)
        | Request::Commit(_)
        | Request::Abort(_)
        | Request::Invalidate(_)
        | Request::Status(_)
        | Request::Settle(_)
        | Request::Snapshot { .. }
        | Request::Timestamps { .. }
        | Request::State
        | Request::Members
        | Request::Ping(_)
        | Request::CanCommit(_)
        | Request::Checkpoint(_)
        | Request::Batch(
            BatchRequest::Record(_)
            | BatchRequest::Lease { .. }
            | BatchRequest::Applied { .. }
            | BatchRequest::Failed { .. },
        )
        // Stores come by themselves; that one is gone is an operator's word.
        | Request::Store(StoreRequest::Register { .. } | StoreRequest::CleanBound | StoreRequest::Cleaned { .. }) => {
            Role::Client
        }
        Request::List(_)
        | Request::Reset { .. }
        | Request::Truncate(_)
        | Request::TruncateBefore { .. }
        | Request::Fence { .. }
        | Request::Image(_)
        | Request::HotIds
        | Request::ChangeMembers(_)
        | Request::Batch(BatchRequest::List { .. } | BatchRequest::Manage { .. })
        | Request::Store(StoreRequest::Remove { .. } | StoreRequest::Pruning) => Role::Admin,
    }
}

/// True if a request would change an open transaction that another session has begun. Whose it was is not known after a
/// restart, nor of one that has ended.
fn names_others(core: &Sequencer, session: u64, request: &Request<'_>) -> bool {
    let is_others = |tx: WritePointer| core.view(tx).is_some_and(|open| ![0, session].contains(&open.owner));
    changes_any(request, is_others)
}

fn changes_any(request: &Request<'_>, matches: impl FnMut(WritePointer) -> bool) -> bool {
    !matches!(request, Request::Status(_)) && names_any(request, matches)
}
