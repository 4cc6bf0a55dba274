//! Admission control: authentication, authorization and connection limits.
//!
//! Until its hello is accepted, a connection costs one slot and at most twice
//! [`HELLO_BYTES_MAX`](seriatim_wire::HELLO_BYTES_MAX) of buffer. It must send the hello within
//! [`ServerLimits::hello_within`](super::ServerLimits::hello_within), and no other request is processed.
//! Unauthenticated connections cannot lock out or delay others: when all slots are taken the oldest of them is closed,
//! they get only a part of each turn, and beside active clients those that fail get a quarter of the time at most.
//! Handshakes that succeed are not counted, so a crowd of valid clients reconnects at full speed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::FeedRequest;
use seriatim_core::{Sequencer, WritePointer};
use seriatim_engine::Clock;
use seriatim_engine::driver::{SequencerReports, random};
use seriatim_wal::Storage;
use seriatim_wire::{
    BatchRequest, ErrorCode, ErrorReply, FLAG_REGISTRY, Features, Frame, Hello, Request, Role, SequencerId,
    StoreRequest, VERSION,
};
use subtle::ConstantTimeEq;

use super::Pipeline;
use crate::monitoring::catch_up::CatchUpReport;
use crate::monitoring::rejections::{Rejection, RejectionCounts, Rejections};
use crate::request_handler::AnyRequest;
use crate::tephra::TephraCounts;
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::{ConnectionId, Network};
use crate::transport::sockets::InternalConnector;
use crate::transport::table::ConnectionTable;
use crate::transport::tokens::{Authenticator, Credentials};

/// Unauthenticated connections that even the shortest turn reads. Each may need a TLS handshake, which costs as much as
/// a hundred requests.
const UNAUTHENTICATED_READS_PER_TURN: u32 = 2;
/// The least that such a read counts for in its turn. Accepting, answering and closing the connection are not timed.
const UNAUTHENTICATED_READ_MIN: Duration = Duration::from_micros(50);

/// Beside active clients, handshakes that fail get one part in so many of the event loop's time.
const HANDSHAKE_PARTS: u32 = 4;
/// How far they may run ahead of that share, so that occasional handshakes never wait.
const HANDSHAKE_BURST: Duration = Duration::from_millis(10);
/// A handshake that took longer than this had lost the processor, and counts as this much.
const HANDSHAKE_MAX: Duration = Duration::from_millis(10);

/// Access to the pipeline, and to its metrics beyond [`Counts`](crate::Counts), for the admin port.
#[derive(Clone)]
#[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "for the admin port"))]
pub(crate) struct InternalAccess {
    pub connector: InternalConnector,
    /// The credential of internal clients. It never leaves the process.
    pub secret: [u8; 32],
    /// External clients must present a token.
    pub asks_for_tokens: bool,
    pub rejections: RejectionCounts,
    pub catch_up: CatchUpReport,
    pub reports: SequencerReports,
    pub tephra: Option<Arc<TephraCounts>>,
}

/// Authentication settings, and the connections that have not authenticated yet.
#[derive(Default)]
pub(crate) struct Admission {
    authenticator: Option<Authenticator>,
    /// The credential of internal clients, accepted in addition to the tokens.
    internal_secret: Option<[u8; 32]>,
    /// Whether the port enforces the rights of limited tokens. Any other port refuses these tokens.
    admits_limited: bool,
    /// The authenticator's version when the open connections were last checked.
    version: u64,
    /// Connections without a hello, oldest first, each with the time that it has taken from active clients.
    unauthenticated: BTreeMap<(Duration, ConnectionId), Duration>,
    /// Those among them with input, in the order in which they are read. May include closed ones.
    readable: VecDeque<ConnectionId>,
    /// The time at which the failed handshakes so far are within their share.
    repaid_at: Duration,
    /// When the last turn used up its share, if that turn left readable connections unread.
    left_unread_at: Option<Duration>,
    pub rejections: Rejections,
}

/// The part of one turn in which unauthenticated connections are read.
pub(crate) struct TurnShare {
    /// When the turn before used up its share, if that turn left connections unread.
    left_unread_at: Option<Duration>,
    /// The time of the first read.
    began_at: Option<Duration>,
    reads: u32,
}

impl Admission {
    /// Registers a newly accepted connection.
    pub fn register(&mut self, connection: &Connection) {
        self.unauthenticated.insert((connection.history.opened_at(), connection.id), Duration::ZERO);
    }

    /// Unregisters a connection that has authenticated or is closing.
    pub fn unregister(&mut self, connection: &Connection, now: Duration) {
        let took = self.unauthenticated.remove(&(connection.history.opened_at(), connection.id));
        if let Some(took) = took.filter(|_| connection.phase != Phase::Open) {
            let took = took.min(HANDSHAKE_MAX);
            self.repaid_at = self.repaid_at.max(now.saturating_sub(took)) + HANDSHAKE_PARTS * took;
        }
    }

    /// Queues an unauthenticated connection that may have input.
    pub fn mark_readable(&mut self, id: ConnectionId) {
        self.readable.push_back(id);
    }

    /// Time until an unauthenticated connection is read, if one has input.
    pub fn due_in(&self, now: Duration) -> Option<Duration> {
        (!self.readable.is_empty()).then(|| self.repaid_at.saturating_sub(now + HANDSHAKE_BURST))
    }

    /// Accounts for a read from an unauthenticated connection, which includes its TLS handshake.
    pub fn worked(&mut self, connection: &Connection, time: Duration) {
        self.unauthenticated.entry((connection.history.opened_at(), connection.id)).and_modify(|took| *took += time);
    }

    /// This turn's share for unauthenticated connections; `None` if no such connection is due.
    ///
    /// While connections wait, the share grows with the rest of the turn. With a fixed number of reads, a loop with long
    /// turns would accept connections faster than it reads them, and every new client would time out in the queue.
    #[inline]
    pub fn share_of_turn(&mut self, now: Duration) -> Option<TurnShare> {
        let left_unread_at = self.left_unread_at.take();
        (self.due_in(now) == Some(Duration::ZERO)).then_some(TurnShare { left_unread_at, began_at: None, reads: 0 })
    }

    /// The next unauthenticated connection to read, until the share is used up. Closed ones do not count against the
    /// share. `now` must be taken after the previous read.
    pub fn next_readable(
        &mut self,
        share: &mut TurnShare,
        connections: &ConnectionTable,
        now: Duration,
    ) -> Option<ConnectionId> {
        let began_at = *share.began_at.get_or_insert(now);
        let rest_of_turn = share.left_unread_at.map_or(Duration::ZERO, |at| began_at.saturating_sub(at));
        let length = (rest_of_turn / (HANDSHAKE_PARTS - 1)).min(HANDSHAKE_BURST);
        let used = now.saturating_sub(began_at).max(share.reads * UNAUTHENTICATED_READ_MIN);
        if share.reads >= UNAUTHENTICATED_READS_PER_TURN && used >= length {
            self.left_unread_at = (!self.readable.is_empty()).then_some(now);
            return None;
        }
        share.reads += 1;
        std::iter::from_fn(|| self.readable.pop_front()).find(|id| connections.get(*id).is_some())
    }

    pub fn ask_for_tokens(&mut self, authenticator: Authenticator) {
        self.version = authenticator.version();
        self.authenticator = Some(authenticator);
    }

    /// Accepts limited tokens too. The caller must check their rights for each request.
    pub fn admit_limited_tokens(&mut self) {
        self.admits_limited = true;
    }

    /// The rights that a hello's credentials grant, if any.
    fn authenticate(&self, credentials: &[u8]) -> Option<Credentials> {
        let Admission { authenticator, internal_secret, .. } = self;
        let is_own = internal_secret.is_some_and(|secret| bool::from(secret.as_slice().ct_eq(credentials)));
        if is_own {
            return Some(Credentials::TRUSTED);
        }
        authenticator.as_ref().map_or(Some(Credentials::TRUSTED), |authenticator| authenticator.admit(credentials))
    }

    /// Opens a connection to the server `store`, and returns the version. Otherwise it replies, and the connection must end.
    pub fn greet(
        &mut self,
        connection: &mut Connection,
        (id, hello): (u64, &Hello<'_>),
        (what, store): (&str, SequencerId),
        now: Duration,
    ) -> Option<u16> {
        let message;
        let denial = match (hello.choose_version(), self.authenticate(hello.credentials)) {
            (None, _) => {
                let (min, max) = (hello.version_min, hello.version_max);
                message = format!("this server speaks version {VERSION}, the client {min} to {max}");
                ErrorReply::new(ErrorCode::BadVersion, &message).with_numbers(max.into(), VERSION.into())
            }
            (_, None) if hello.credentials.is_empty() => {
                unauthorized(Role::Client, None, "this server requires a token, and none was given")
            }
            (_, None) => unauthorized(Role::Client, None, "this server does not accept the token"),
            (_, Some(credentials)) if credentials.is_limited() && !self.admits_limited => {
                let why = "this token is limited, and a sequencer cannot enforce its rights: connect to a table server, \
                           or use a token with the role client or admin";
                unauthorized(Role::Client, None, why)
            }
            _ if hello.store.is_some_and(|wanted| wanted != store) => {
                let advice = match what {
                    "database" => {
                        ": check the address; after a `seriatim tables restore` without --replace, restart the application"
                    }
                    _ => "",
                };
                message = format!("this server's {what} ID is {store}{advice}");
                ErrorReply::new(ErrorCode::WrongStore, &message)
            }
            (version, Some(credentials)) => {
                (connection.phase, connection.credentials) = (Phase::Open, credentials);
                self.unregister(connection, now);
                return version;
            }
        };
        self.deny(connection, id, denial, now);
        None
    }

    /// Replies with an error, and returns whether the connection must end. Any error ends an unauthenticated one.
    pub fn deny(&mut self, connection: &mut Connection, id: u64, reply: ErrorReply<'_>, now: Duration) -> bool {
        let closes = reply.closes || connection.phase == Phase::New;
        ErrorReply { closes, ..reply }.encode(&mut connection.output, id);
        // Redirects are routine and not counted.
        if closes && !reply.code.is_retryable() {
            let rejection =
                if reply.code == ErrorCode::Unauthorized { Rejection::Unauthorized } else { Rejection::Protocol };
            self.rejections.note(rejection, now, reply.message);
        }
        closes
    }

    /// Takes out the oldest unauthenticated connection.
    pub fn take_oldest(&mut self, connections: &mut ConnectionTable, now: Duration) -> Option<Box<Connection>> {
        let oldest = connections.remove(self.unauthenticated.keys().next()?.1)?;
        self.unregister(&oldest, now);
        Some(oldest)
    }

    /// Replies that the connection limit is reached.
    pub fn deny_over_limit(&mut self, connection: &mut Connection, limit: usize, now: Duration) {
        let (message, limit) = (format!("{limit} connections are open, which is the limit"), limit as u64);
        self.rejections.note(Rejection::Limit, now, &message);
        if !connection.is_tephra {
            ErrorReply::new(ErrorCode::TooManyConnections, &message)
                .with_numbers(limit, limit)
                .encode(&mut connection.output, 0);
        }
    }

    /// Has the connections closed whose hello is overdue.
    pub fn break_off_overdue(&mut self, connections: &mut ConnectionTable, within: Duration, now: Duration) {
        while let Some((opened_at, id)) = self.unauthenticated.keys().next().copied()
            && now.saturating_sub(opened_at) > within
        {
            self.unauthenticated.pop_first();
            if let Some(connection) = connections.for_reply(id) {
                self.rejections.note(Rejection::HelloTimeout, now, format_args!("no hello within {within:?}"));
                connection.mark_broken();
            }
        }
    }

    /// Whether the tokens have changed since the last call.
    pub fn check_new_tokens(&mut self) -> bool {
        let newest = self.authenticator.as_ref().map_or(self.version, Authenticator::version);
        std::mem::replace(&mut self.version, newest) != newest
    }

    /// Gives each connection the role and the rights that its token has now, and returns the connections that must end.
    ///
    /// Those are the connections whose token was revoked or has lost a right. The open transactions and waiting polls of
    /// the latter were checked against the old rights, and end with the connection. The client then connects again.
    pub fn revoked(&mut self, connections: &mut ConnectionTable, now: Duration) -> Vec<ConnectionId> {
        let (Some(authenticator), mut revoked) = (&self.authenticator, Vec::new()) else { return Vec::new() };
        for connection in connections.values_mut().filter(|connection| connection.phase == Phase::Open) {
            match authenticator.admit_again(&connection.credentials) {
                Some(credentials) if credentials.is_narrower_than(&connection.credentials) => {
                    revoked.push(connection.id);
                }
                Some(credentials) => connection.credentials = credentials,
                None => {
                    self.rejections.note(Rejection::Unauthorized, now, "its token was revoked");
                    revoked.push(connection.id);
                }
            }
        }
        revoked
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Requires a token from every connection that authenticates from now on.
    pub fn ask_for_tokens(&mut self, authenticator: Authenticator) {
        self.admission.ask_for_tokens(authenticator);
    }

    /// Admits clients inside this process, with full rights.
    pub(crate) fn admit_internal(&mut self, connector: InternalConnector) -> InternalAccess {
        InternalAccess {
            connector,
            secret: *self.admission.internal_secret.insert(random()),
            asks_for_tokens: self.admission.authenticator.is_some(),
            rejections: self.rejections(),
            catch_up: self.reports.catch_up.clone(),
            reports: self.handler.monitor.reports(self.handler.counts.clone(), self.handler.queue_counts.clone()),
            tephra: self.tephra.as_ref().map(|gateway| gateway.counts.clone()),
        }
    }

    pub(crate) fn rejections(&self) -> RejectionCounts {
        self.admission.rejections.counts.clone()
    }

    /// Closes the oldest unauthenticated connection to free its slot. Returns false if there is none.
    pub(super) fn evict_unauthenticated(&mut self) -> bool {
        let oldest = self.admission.take_oldest(&mut self.connections, self.clock.now().monotonic);
        oldest.map(|mut connection| self.reject_over_limit(&mut connection)).is_some()
    }

    /// Replies that the connection limit is reached, and closes the connection.
    pub(super) fn reject_over_limit(&mut self, connection: &mut Connection) {
        self.admission.deny_over_limit(connection, self.limits.connections_max, self.clock.now().monotonic);
        connection.send(&mut self.network);
        self.close_socket(connection);
    }

    pub(super) fn hello(&mut self, connection: &mut Connection, frame: &Frame<'_>, hello: &Hello<'_>) {
        let (id, store, now) = (frame.id, self.sequencer_id(), self.clock.now().monotonic);
        let Some(version) = self.admission.greet(connection, (id, hello), ("sequencer", store), now) else {
            return self.end(connection);
        };
        connection.session = self.sessions.join(hello.session, || self.handler.group_commit.random());
        // Such a client may not notice that this machine has failed. It would then miss the next run's grace period.
        if !Hello::asks_for_lasting_session(frame.body) {
            self.handler.group_commit.set_transient(connection.session, true);
        }
        connection.label = self.handler.group_commit.core().label_id(hello.label);
        let answer =
            self.handler.hello_reply(version, self.limits.body_bytes_max, self.limits.grace_ms, self.clock.now());
        answer.encode_with(&mut connection.output, id, Features::ALL);
    }

    /// Denies a request that the connection's role does not allow. Returns true if it did.
    pub(super) fn deny_if_unauthorized(
        &mut self,
        connection: &mut Connection,
        frame: &Frame<'_>,
        request: &AnyRequest<'_>,
    ) -> bool {
        let has = connection.credentials.role;
        // The registry, unlike the pruning report, shows no transaction of another client.
        if has == Role::Admin || frame.flags & FLAG_REGISTRY != 0 {
            return false;
        }
        let message = if role_of(request) > has {
            "this request requires a token with the role admin"
        } else if names_others(self.handler.group_commit.core(), connection.session, request) {
            "this is another session's transaction, which requires a token with the role admin"
        } else {
            return false;
        };
        unauthorized(Role::Admin, Some(has), message).encode(&mut connection.output, frame.id);
        true
    }

    /// The same for a request that is decided later: a pointer that is not handed out yet may be another session's by then.
    pub(super) fn deny_if_unissued(&self, connection: &mut Connection, id: u64, request: &AnyRequest<'_>) -> bool {
        let (has, next) = (connection.credentials.role, self.handler.group_commit.next_pointer());
        let is_denied = has != Role::Admin && request.changes_any(|tx| tx >= next);
        if is_denied {
            let message = "a sliced request that names a pointer not yet issued requires a token with the role admin";
            unauthorized(Role::Admin, Some(has), message).encode(&mut connection.output, id);
        }
        is_denied
    }

    /// Closes connections whose hello is overdue or whose token was revoked. The latter still get their pending
    /// replies.
    pub(super) fn close_unauthorized(&mut self) {
        let now = self.clock.now().monotonic;
        self.admission.break_off_overdue(&mut self.connections, self.limits.hello_within, now);
        if !self.admission.check_new_tokens() {
            return;
        }
        self.recall();
        for id in self.admission.revoked(&mut self.connections, now) {
            let mut connection = self.connections.remove(id).expect("the connection was just listed");
            self.end(&mut connection);
            self.connections.put_back(connection);
        }
    }
}

fn unauthorized(takes: Role, has: Option<Role>, message: &str) -> ErrorReply<'_> {
    ErrorReply::new(ErrorCode::Unauthorized, message).with_numbers(takes.number(), has.map_or(0, Role::number))
}

/// The role that a request requires, unless it names another session's transaction.
///
/// `is_scan` in the pipeline assumes that scans require the role admin.
fn role_of(request: &AnyRequest<'_>) -> Role {
    let request = match request {
        AnyRequest::Plain(request) => request,
        AnyRequest::CommitWithWrites(_)
        | AnyRequest::Feed(
            FeedRequest::Create { .. }
            | FeedRequest::List(_)
            | FeedRequest::Follow(_)
            | FeedRequest::Stage { .. }
            | FeedRequest::Hold { .. }
            | FeedRequest::Release(_)
            | FeedRequest::History(_)
            | FeedRequest::Repair { .. }
            | FeedRequest::ShortBound
            | FeedRequest::HoldShortBound { .. }
            | FeedRequest::RemoveHolder { .. },
        ) => return Role::Client,
        AnyRequest::Feed(_) => return Role::Admin,
    };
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
        // Stores register and report themselves, but only an operator may remove one.
        | Request::Store(StoreRequest::Register { .. } | StoreRequest::CleanBound | StoreRequest::Cleaned { .. }) => {
            Role::Client
        }
        // A database in memory ends with its client.
        Request::Store(StoreRequest::Remove { name })
            if name.starts_with(seriatim_core::TABLES_PREFIX) && name.ends_with(seriatim_core::IN_MEMORY_SUFFIX) =>
        {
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

/// Whether a request would change an open transaction of another session. The owner is unknown once the
/// transaction has ended, and after a restart if its session was not logged.
fn names_others(core: &Sequencer, session: u64, request: &AnyRequest<'_>) -> bool {
    let is_others = |tx: WritePointer| core.view(tx).is_some_and(|open| ![0, session].contains(&open.owner));
    request.changes_any(is_others)
}
