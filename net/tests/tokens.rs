//! Authentication, authorization, and limits for unauthenticated connections.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use crate::common::harness::{FakeClock, Harness, Machine};
use crate::common::{Raw, Running, SHORT, change_set, expecting, in_memory, small};
use seriatim_core::{Status, WritePointer};
use seriatim_net::{
    Authenticator, ConnectionId, Network, NetworkEvent, NoBugs, Pipeline, ReadOutcome, ServerLimits, ServerOptions,
    Tokens,
};
use seriatim_wal::MemoryStorage;
use seriatim_wire::{
    ErrorCode, FrameBuffer, HELLO_BYTES_MAX, Hello, ImageRequest, ListKind, ListRequest, MembersChange, Op, Reply,
    Role, SequencerId, StoreRequest, request,
};

fn line(role: Role, token: &str) -> String {
    Tokens::line(role, token, token) + "\n"
}

fn tokens(lines: &[String]) -> Tokens {
    Tokens::parse(&lines.concat()).unwrap()
}

/// A server with the client tokens `orders` and `billing`, and the admin token `boss`.
fn guarded() -> (Running, Authenticator) {
    let gate = Authenticator::new(tokens(&[
        line(Role::Client, "orders"),
        line(Role::Client, "billing"),
        line(Role::Admin, "boss"),
    ]));
    let options = ServerOptions { gate: Some(gate.clone()), ..in_memory() };
    (Running::start(options), gate)
}

fn connect_as(server: &Running, session: u64, token: &str) -> Raw {
    let mut raw = Raw::silent(server.address);
    raw.say_hello(session, token).expect("welcome");
    raw
}

/// Asserts that a request is denied for lack of the role admin.
#[track_caller]
fn is_denied(raw: &mut Raw, write: impl FnOnce(&mut Vec<u8>, u64)) {
    let refused = raw.refusal(write);
    assert_eq!((refused.code, refused.closes), (ErrorCode::Unauthorized, false), "{refused:?}");
    assert_eq!((refused.asked, refused.limit), (Role::Admin.number(), Role::Client.number()));
}

#[test]
fn long_list_may_not_name_future_pointers() {
    let (server, _) = guarded();
    let mut raw = connect_as(&server, 1, "orders");
    let own = raw.begin();
    let future = seriatim_core::WritePointer::at_ms(own.ms_since_epoch() + 3_600_000);
    let list = |last| std::iter::repeat_n(own, 20_000).chain([last]);
    is_denied(&mut raw, |out, id| request::pointers(out, Op::Abort, id, list(future)));
    assert_eq!(raw.statuses(Op::Status, own), Status::Open);
    let aborted = raw.ask(
        |out, id| request::pointers(out, Op::Abort, id, list(own)),
        expecting!(Reply::Abort(statuses) => statuses.filter(|status| *status == Status::Aborted).count()),
    );
    assert_eq!(aborted.unwrap(), 20_001);
}

#[test]
fn unknown_token_is_refused() {
    let (server, _) = guarded();
    for token in ["", "order", "orders ", "Orders"] {
        let mut raw = Raw::silent(server.address);
        let refused = raw.say_hello(1, token).unwrap_err();
        assert_eq!((refused.code, refused.closes), (ErrorCode::Unauthorized, true), "{token}");
        assert_eq!((refused.asked, refused.limit), (Role::Client.number(), 0));
        assert!(raw.is_closed());
    }
    for token in ["orders", "boss"] {
        connect_as(&server, 1, token).begin_as(SHORT, 1).expect("begins");
    }
}

#[test]
fn client_role_is_denied_admin_operations() {
    let (server, _) = guarded();
    let (mut client, mut admin) = (connect_as(&server, 7, "orders"), connect_as(&server, 8, "boss"));
    let open = client.begin();
    let store = client.hello.unwrap().store;
    is_denied(&mut client, |out, id| request::reset(out, id, store));
    is_denied(&mut client, |out, id| request::reset(out, id, SequencerId(1)));
    is_denied(&mut client, |out, id| request::pointers(out, Op::Truncate, id, [open]));
    is_denied(&mut client, |out, id| request::truncate_before(out, id, WritePointer(1)));
    is_denied(&mut client, |out, id| request::fence(out, id, 0));
    is_denied(&mut client, |out, id| request::image(out, id, ImageRequest { number: 0, offset: 0 }));
    for kind in [ListKind::Open, ListKind::Invalid] {
        let list = ListRequest { kind, after: WritePointer(0), max: 1 };
        is_denied(&mut client, |out, id| request::list(out, id, &list));
    }
    is_denied(&mut client, |out, id| request::store(out, id, StoreRequest::Remove { name: "purses" }));
    is_denied(&mut client, |out, id| request::store(out, id, StoreRequest::Pruning));
    is_denied(&mut client, |out, id| request::change_members(out, id, &MembersChange::Remove { id: 1 }));
    let registered = client.ask(|out, id| request::store(out, id, StoreRequest::Register { name: "purses" }), |_| ());
    registered.expect("stores come with a client's token");
    client.commit_changes(open, &change_set(&["k"])).expect("it is open still");
    admin.reset();
}

#[test]
fn a_transaction_is_ended_by_its_own_session_or_an_admin() {
    let (server, _) = guarded();
    let (mut owner, mut other) = (connect_as(&server, 7, "orders"), connect_as(&server, 8, "billing"));
    let first = owner.begin_as(SHORT, 3).unwrap();
    let [first, second, third] = [0, 1, 2].map(|n| WritePointer(first.0 + n));
    for op in [Op::Abort, Op::Invalidate, Op::Settle] {
        is_denied(&mut other, |out, id| request::pointers(out, op, id, [first]));
    }
    is_denied(&mut other, |out, id| request::commit(out, id, [(first, &change_set(&["k"]))]));
    is_denied(&mut other, |out, id| request::can_commit(out, id, [(first, &change_set(&["k"]))]));
    is_denied(&mut other, |out, id| request::checkpoint(out, id, [(first, 1)]));
    assert_eq!(other.statuses(Op::Status, first), Status::Open, "any client may query a status");
    owner.commit_changes(first, &change_set(&["k"])).expect("its own");
    let mut back = connect_as(&server, 7, "orders");
    back.commit_changes(second, &change_set(&["l"])).expect("its own, over another connection");
    assert_eq!(connect_as(&server, 9, "boss").statuses(Op::Abort, third), Status::Aborted);
}

#[test]
fn token_reload_closes_revoked_and_updates_roles() {
    let (server, gate) = guarded();
    let (mut revoked, mut promoted) = (connect_as(&server, 1, "orders"), connect_as(&server, 2, "billing"));
    let tx = revoked.begin();
    gate.replace(tokens(&[line(Role::Admin, "billing")]));
    assert!(revoked.is_closed());
    let mut raw = Raw::silent(server.address);
    assert_eq!(raw.say_hello(1, "orders").unwrap_err().code, ErrorCode::Unauthorized);
    assert_eq!(promoted.statuses(Op::Abort, tx), Status::Aborted, "an admin now");
}

#[test]
fn sequencer_refuses_a_limited_token() {
    let (server, gate) = guarded();
    let limited = Tokens::line(Role::Client, "orders", "orders").replacen("client", "limited", 1) + " write=*";
    let mut earlier = connect_as(&server, 1, "orders");
    gate.replace(tokens(&[limited]));
    let refusal = Raw::silent(server.address).say_hello(2, "orders").unwrap_err();
    assert_eq!((refusal.code, refusal.closes), (ErrorCode::Unauthorized, true));
    assert!(earlier.is_closed());
}

#[test]
fn connection_without_hello_times_out() {
    let limits = ServerLimits { hello_within: Duration::from_millis(1), ..ServerLimits::default() };
    let server = Running::start(ServerOptions { limits, ..in_memory() });
    assert!(Raw::silent(server.address).is_closed());
}

#[test]
fn connection_limit_evicts_the_oldest_unauthenticated() {
    let limits = ServerLimits { connections_max: 3, ..ServerLimits::default() };
    let server = Running::start(ServerOptions { limits, ..in_memory() });
    let mut known = server.connect();
    let [mut older, mut younger] = [(); 2].map(|()| Raw::silent(server.address));
    let mut late = server.connect();
    let refused = older.receive(0, |reply| panic!("{reply:?}")).unwrap_err();
    assert_eq!((refused.code, refused.closes), (ErrorCode::TooManyConnections, true));
    younger.say_hello(0, "").expect("its place was not taken");
    for raw in [&mut known, &mut younger, &mut late] {
        raw.begin_as(SHORT, 1).expect("established connections stay");
    }
}

/// Opens 100 connections whose reads take 1 ms each, like TLS handshakes, and runs `turn` until all are read. Returns the
/// milliseconds that this took.
fn read_crowd(server: &mut Harness, is_valid: bool, mut turn: impl FnMut(&mut Harness)) -> u128 {
    let (crowd, started) = ([(); 100].map(|()| server.open()), server.now());
    let store = (!is_valid).then_some(seriatim_wire::SequencerId(1));
    for id in crowd {
        server.send(id, |out, id| Hello { store, ..Hello::new(0) }.encode(out, id));
    }
    let mut new = BTreeSet::from(crowd);
    let (clock, (sender, reads)) = (server.machine.clock.clone(), mpsc::channel());
    server.pipeline.network().on_read = Some(Box::new(move |id| {
        if new.remove(&id) {
            clock.pass(Duration::from_millis(1));
            sender.send(id).unwrap();
        }
    }));
    let mut unread = BTreeSet::from(crowd);
    while !unread.is_empty() {
        turn(server);
        assert!(reads.try_iter().inspect(|id| assert!(unread.remove(id))).count() <= 2, "reads in one turn");
        assert!(server.now() - started < Duration::from_secs(1), "{} are not read", unread.len());
    }
    (server.now() - started).as_millis()
}

#[test]
fn unauthenticated_reads_are_limited_per_turn() {
    let took = read_crowd(&mut Machine::new().start(), false, |server| server.clock_only(Duration::from_micros(100)));
    assert_eq!(took, 105, "without clients, each turn reads two");
}

#[test]
fn failing_handshakes_get_a_quarter_of_a_busy_loop() {
    for (is_valid, expected_ms) in [(false, 380..=400), (true, 100..=110)] {
        let (mut server, client) = Machine::new().start_connected();
        server.state(client);
        let took = read_crowd(&mut server, is_valid, |server| {
            server.machine.clock.pass(Duration::from_micros(100));
            server.state(client);
        });
        assert!(expected_ms.contains(&took), "valid: {is_valid}, {took} ms");
    }
}

/// A turn is long on a server that is saturated, that is short of processor time, or whose writes block.
#[test]
fn long_turns_keep_up_with_new_connections() {
    let mut server = Machine::new().start();
    // 2 000 connections a second, which close without a hello.
    let long_turn = |server: &mut Harness| {
        for _ in 0..20 {
            let id = server.open();
            server.shut(id);
        }
        server.clock_only(Duration::from_millis(10));
    };
    for _ in 0..50 {
        long_turn(&mut server);
    }
    let client = server.open();
    let hello = server.send(client, |out, id| Hello::new(0).encode(out, id));
    long_turn(&mut server);
    long_turn(&mut server);
    assert!(server.has_reply(client, hello), "the hello waits behind a queue that only grows");
}

/// One connection that sends without end, read as a socket is.
struct Flood {
    /// The first bytes it sends. Zeros follow.
    start: Vec<u8>,
    /// Bytes that come at once.
    step: usize,
    is_open: bool,
    held: Arc<AtomicUsize>,
}

impl Network for Flood {
    fn poll(&mut self, _: Option<Duration>, events: &mut Vec<NetworkEvent>) -> io::Result<()> {
        if !std::mem::replace(&mut self.is_open, true) {
            events.push(NetworkEvent::Opened(ConnectionId(1)));
        }
        Ok(())
    }

    fn read(&mut self, _: ConnectionId, into: &mut FrameBuffer, max: usize) -> ReadOutcome {
        let mut total = 0;
        while total < max {
            let buffer = into.room();
            let count = self.step.min(buffer.len());
            let said = count.min(self.start.len());
            buffer[..count].fill(0);
            buffer[..said].copy_from_slice(&self.start[..said]);
            self.start.drain(..said);
            into.filled(count);
            total += count;
            self.held.fetch_max(into.capacity(), Ordering::Relaxed);
        }
        ReadOutcome::More
    }

    fn write(&mut self, _: ConnectionId, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn close(&mut self, _: ConnectionId) {
        self.held.fetch_or(1 << 63, Ordering::Relaxed);
    }
}

#[test]
fn unauthenticated_buffer_is_at_most_64_kib() {
    let mut wrong = Vec::new();
    Hello { credentials: b"wrong", ..Hello::new(1) }.encode(&mut wrong, 1);
    let header = |len: u32| [&len.to_le_bytes()[..], &[Op::Hello as u8, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]].concat();
    for start in [wrong, header(HELLO_BYTES_MAX), header(HELLO_BYTES_MAX + 1), header(16 << 20), Vec::new()] {
        for step in [1, 1000, 16 << 10, usize::MAX] {
            let held = Arc::new(AtomicUsize::new(0));
            let network = Flood { start: start.clone(), step, is_open: false, held: held.clone() };
            let (storage, limits) = (MemoryStorage::new(), ServerLimits::default());
            let (mut pipeline, _) =
                Pipeline::<_, _, _, NoBugs>::start(network, FakeClock::new(), storage, &small(), limits).unwrap();
            pipeline.ask_for_tokens(Authenticator::new(tokens(&[line(Role::Client, "right")])));
            let is_closed = (0..10).any(|_| {
                pipeline.turn().unwrap();
                held.load(Ordering::Relaxed) >> 63 == 1
            });
            assert!(is_closed, "the connection is closed");
            let held = held.load(Ordering::Relaxed) & !(1 << 63);
            assert!((1..=64 << 10).contains(&held), "{held} bytes in steps of {step}");
        }
    }
}
