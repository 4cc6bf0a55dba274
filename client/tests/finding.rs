//! Finding a server and staying connected to it. The conformance suite has the cases with names and TLS.

use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use crate::support::{SHORT, connect_with};
use seriatim_client::tables::Tables;
use seriatim_client::{AsyncClient, Cause, Client, ClientOptions, Error};
use seriatim_core::{ChangeSet, CommitNumber, Status};
use seriatim_kit::{ALWAYS, ScriptedServer, Verdict, wait_until};
use seriatim_wire::{ErrorCode, ErrorReply, Op, Request, SequencerId, reply};
use socket2::{Domain, SockAddr, Socket, Type};

/// Far more than a busy machine adds to a deadline, and far less than [`LONG`].
const STALL: Duration = Duration::from_secs(10);
const LONG: Duration = Duration::from_secs(25);

fn patient(server: &ScriptedServer) -> Client {
    let options = ClientOptions { connect_timeout: LONG, request_timeout: LONG, ..ClientOptions::default() };
    connect_with(server, options)
}

#[test]
fn invalid_address_is_not_repeated() {
    let error = Client::connect("tcp://user:secret@127.0.0.1:no-port", ClientOptions::default()).unwrap_err();
    assert!(!error.is_retryable() && !format!("{error} {error:?}").contains("secret"), "{error:?}");
}

#[test]
fn server_that_lacks_a_feature_is_refused() {
    use seriatim_client::Cause;
    use seriatim_wire::Features;

    let server = ScriptedServer::tcp();
    let bits = (0..64).map(|bit| Features(1 << bit)).filter(|bit| Features::ALL.contains(*bit));
    for offered in bits.map(|lacking| Features::ALL.0 ^ lacking.0).chain([0, Features::TABLES.0]) {
        server.greeting().features = Features(offered);
        let error = Client::connect_via_tables(server.address(), ClientOptions::default()).unwrap_err();
        assert!(matches!(error, seriatim_client::Error::Connect { cause: Cause::ServerTooOld, .. }), "{error:?}");
        assert!(!error.is_retryable() && error.to_string().contains("upgrade the server"), "{error}");
    }
}

#[test]
fn unusable_address_in_a_list_is_skipped() {
    let server = ScriptedServer::tcp();
    for other in ["127.0.0.1:0", "no-port", "unix:"] {
        let client = Client::connect(format!("{other},{}", server.address()), ClientOptions::default()).unwrap();
        assert_eq!(client.address(), server.address().into());
    }
    let mapped = server.address().replace("127.0.0.1", "::ffff:127.0.0.1");
    assert!(!Client::connect(mapped, ClientOptions::default()).is_err_and(|error| error.is_invalid_address()));
}

#[test]
fn invalid_address_in_a_list_is_reported_and_not_repeated() {
    let error = Client::connect("user:secret@a:1,127.0.0.1:0", ClientOptions::default()).unwrap_err();
    let text = format!("{error} {error:?}");
    assert!(error.is_retryable() && text.contains("HOST:PORT") && !text.contains("secret"), "{text}");
}

#[test]
fn dead_server_is_reported_long_before_the_deadline() {
    let server = ScriptedServer::unix();
    let (client, start) = (patient(&server), Instant::now());
    server.stop();
    assert!(matches!(client.ping(), Err(Error::Connect { .. })));
    assert!((Duration::from_secs(3)..LONG).contains(&start.elapsed()), "{:?}", start.elapsed());
}

#[test]
fn full_backlog_of_a_unix_socket_does_not_hold_a_connect() {
    let name = format!("seriatim-backlog-{}", std::process::id());
    let (path, listener) = (std::env::temp_dir().join(name), Socket::new(Domain::UNIX, Type::STREAM, None).unwrap());
    listener.bind(&SockAddr::unix(&path).unwrap()).unwrap();
    listener.listen(0).unwrap();
    let _waiting = UnixStream::connect(&path).unwrap();
    let (address, time) = (path.clone(), Duration::from_millis(50));
    let connect = std::thread::spawn(move || Client::connect_within(address, ClientOptions::default(), time));
    wait_until("it gives up", || connect.is_finished());
    std::fs::remove_file(path).unwrap();
    assert!(matches!(connect.join().unwrap(), Err(Error::Connect { cause: Cause::Silent, .. })));
}

#[test]
fn refusal_of_one_server_is_not_final() {
    let (foreign, own) = (ScriptedServer::tcp(), ScriptedServer::tcp());
    foreign.greeting().sequencer_id = SequencerId(8);
    let options = ClientOptions { store: Some(SequencerId(7)), ..ClientOptions::default() };
    assert_eq!(Client::connect([foreign.address(), own.address()], options).unwrap().address(), own.address().into());
}

/// An address of the server that is not loopback, and still leads to this machine.
fn beyond_loopback(server: &ScriptedServer) -> String {
    server.address().replace("127.0.0.1", "0.0.0.0")
}

fn with_token() -> ClientOptions {
    ClientOptions { token: Some("secret".into()), ..ClientOptions::default() }
}

#[test]
fn plain_token_leaves_loopback_only_with_trust_network() {
    let server = ScriptedServer::tcp();
    let address = beyond_loopback(&server);
    let of_sequencer = Client::connect_within(&address, with_token(), LONG).unwrap_err();
    for error in [of_sequencer, Tables::open(&address, with_token()).unwrap_err()] {
        assert!(matches!(error, Error::Connect { cause: Cause::TokenInPlainText, .. }), "{error:?}");
        assert!(!error.is_retryable());
    }
    Client::connect(&address, ClientOptions { trust_network: true, ..with_token() }).unwrap();
    assert_eq!(server.connections(), 1);
    Client::connect(&address, ClientOptions::default()).unwrap();
    let client = Client::connect([address.as_str(), server.address()], with_token()).unwrap();
    assert_eq!(client.address(), server.address().into());
}

#[test]
fn plain_token_follows_no_redirect_beyond_loopback() {
    let (follower, leader) = (ScriptedServer::tcp(), ScriptedServer::tcp());
    let address = beyond_loopback(&leader);
    follower.script(Op::Begin, ALWAYS, move |call| {
        reply::error(call.out, call.id, &ErrorReply::new(ErrorCode::NotLeader, &address));
        Verdict::Close
    });
    let options = ClientOptions { request_timeout: Duration::from_millis(300), ..with_token() };
    connect_with(&follower, options).begin(SHORT).unwrap_err();
    assert_eq!(leader.connections(), 0);
}

#[test]
fn open_transaction_reconnects_and_asks_for_the_leader() {
    let server = ScriptedServer::tcp();
    let client = patient(&server);
    let tx = client.begin(SHORT).unwrap().leave_open();
    for count in 1..=2 {
        server.restart();
        let asks = |request: Request<'_>| matches!(request, Request::Status(asked) if asked.iter().eq([tx]));
        let statuses = || server.requests(|request| asks(request).then_some(())).len();
        wait_until("the client is back without a call", || statuses() >= count);
    }
}

#[test]
fn denied_abort_is_sent_again() {
    let server = ScriptedServer::tcp();
    server.on(Op::Abort, ALWAYS, Verdict::Error(ErrorCode::DiskFull));
    let tx = patient(&server).begin(SHORT).unwrap();
    assert!(matches!(tx.abort(), Err(Error::Server(_))));
    wait_until("it is denied again", || server.count(Op::Abort) > 1);
    server.clear_scripts();
    wait_until("it is taken", || server.sequencer.status(tx.id()) == Status::Aborted);
}

#[test]
fn full_socket_holds_no_call_beyond_its_deadline() {
    let server = ScriptedServer::unix();
    let client = patient(&server);
    let tx = client.begin(SHORT).unwrap().leave_open();
    let keys: Vec<_> = (0..60_000u32).map(u32::to_le_bytes).collect();
    let changes = ChangeSet::of_writes(keys.iter().map(|key| &key[..]));
    server.pause();
    let start = Instant::now();
    let error = client.with_request_timeout(Duration::from_millis(100)).commit(tx, &changes).unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }) && start.elapsed() < STALL, "{error:?}");
    server.resume();
    wait_until("the rest of the frame arrives", || server.sequencer.status(tx) == Status::Committed(CommitNumber(1)));
    assert_eq!(server.connections(), 1);
}

#[test]
fn close_ends_a_connect_and_the_call_that_waits_for_it() {
    let server = ScriptedServer::tcp();
    let client = patient(&server);
    server.script_all(|_| Verdict::Done);
    server.restart();
    let start = Instant::now();
    std::thread::scope(|scope| {
        let call = scope.spawn(|| client.ping());
        wait_until("the client connects again", || server.connections() == 2);
        client.close();
        assert!(matches!(call.join().unwrap(), Err(Error::Connect { cause: Cause::ClientClosed, .. })));
    });
    wait_until("both connections have ended", || server.disconnects() == 2);
    assert!(start.elapsed() < STALL);
}

#[test]
fn full_blocking_pool_delays_no_connect_or_close() {
    let server = ScriptedServer::tcp();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().max_blocking_threads(1).build().unwrap();
    let (_release, blocked) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || blocked.recv());
    let both = async { AsyncClient::connect(server.address(), ClientOptions::default()).await.unwrap().close().await };
    runtime.block_on(async { tokio::time::timeout(STALL, both).await }).unwrap();
}
