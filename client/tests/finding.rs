//! Finding a server and staying connected to it. The conformance suite has the cases with names and TLS.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::fake::{Fake, Seen, Verdict};
use seriatim_client::{AsyncClient, Cause, Client, ClientOptions, Error};
use seriatim_core::{BeginOptions, ChangeSet, CommitNumber, Status};
use seriatim_kit::wait_until;
use seriatim_wire::{ErrorCode, ErrorReply, Request, SequencerId, reply};
use socket2::{Domain, SockAddr, Socket, Type};

/// Far more than a busy machine adds to a deadline, and far less than [`LONG`].
const STALL: Duration = Duration::from_secs(10);
const LONG: Duration = Duration::from_secs(25);

fn connect(fake: &Fake) -> Client {
    let options = ClientOptions { connect_timeout: LONG, request_timeout: LONG, ..ClientOptions::default() };
    Client::connect(fake.address(), options).unwrap()
}

fn connections(fake: &Fake) -> usize {
    fake.sequencer.lock().unwrap().connections
}

#[test]
fn socket_path_needs_no_prefix() {
    let fake = Fake::unix();
    let address = fake.address().to_string();
    Client::connect(address.strip_prefix("unix:").unwrap(), ClientOptions::default()).unwrap().ping().unwrap();
}

#[test]
fn invalid_address_is_not_repeated() {
    let error = Client::connect("tcp://user:secret@127.0.0.1:no-port", ClientOptions::default()).unwrap_err();
    assert!(!error.is_retryable() && !format!("{error} {error:?}").contains("secret"), "{error:?}");
}

#[test]
fn addresses_of_earlier_releases_are_taken() {
    let fake = Fake::tcp();
    for other in ["127.0.0.1:0", "no-port", "unix:"] {
        let client = Client::connect(format!("{other},{}", fake.address()), ClientOptions::default()).unwrap();
        assert_eq!(client.address(), fake.address());
    }
    let mapped = fake.address().to_string().replace("127.0.0.1", "::ffff:127.0.0.1");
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
    let fake = Fake::unix();
    let (client, start) = (connect(&fake), Instant::now());
    fake.stop();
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
    let (foreign, own) = (Fake::tcp(), Fake::tcp());
    foreign.sequencer.lock().unwrap().hello.store = SequencerId(8);
    let options = ClientOptions { store: Some(SequencerId(7)), ..ClientOptions::default() };
    assert_eq!(Client::connect([foreign.address(), own.address()], options).unwrap().address(), own.address());
}

#[test]
fn open_transaction_reconnects_and_asks_for_the_leader() {
    let fake = Fake::tcp();
    let client = connect(&fake);
    let tx = client.begin(BeginOptions::default()).unwrap().leave_open();
    for count in 1..=2 {
        fake.restart();
        let statuses = || fake.seen().iter().filter(|seen| **seen == Seen::Status(vec![tx])).count();
        wait_until("the client is back without a call", || statuses() >= count);
    }
}

#[test]
fn denied_abort_is_sent_again() {
    let is_full = Arc::new(AtomicBool::new(true));
    let denies = Arc::clone(&is_full);
    let fake = Fake::with(move |_, request, id, out| match request {
        Request::Abort(_) if denies.load(Ordering::SeqCst) => {
            reply::error(out, id, &ErrorReply::new(ErrorCode::DiskFull, "no space"));
            Verdict::Done
        }
        _ => Verdict::Serve,
    });
    let tx = connect(&fake).begin(BeginOptions::default()).unwrap();
    assert!(matches!(tx.abort(), Err(Error::Server(_))));
    wait_until("it is denied again", || fake.seen().iter().filter(|seen| matches!(seen, Seen::Abort(_))).count() > 1);
    is_full.store(false, Ordering::SeqCst);
    wait_until("it is taken", || fake.status_of(tx.id()) == Status::Aborted);
}

#[test]
fn full_socket_holds_no_call_beyond_its_deadline() {
    let fake = Fake::unix();
    let client = connect(&fake);
    let tx = client.begin(BeginOptions::default()).unwrap().leave_open();
    let keys: Vec<_> = (0..60_000u32).map(u32::to_le_bytes).collect();
    let changes = ChangeSet::of_writes(keys.iter().map(|key| &key[..]));
    fake.close_gate();
    let start = Instant::now();
    let error = client.with_request_timeout(Duration::from_millis(100)).commit(tx, &changes).unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }) && start.elapsed() < STALL, "{error:?}");
    fake.open_gate();
    wait_until("the rest of the frame arrives", || fake.status_of(tx) == Status::Committed(CommitNumber(1)));
    assert_eq!(connections(&fake), 1);
}

#[test]
fn close_ends_a_connect_and_the_call_that_waits_for_it() {
    let fake = Fake::tcp();
    let client = connect(&fake);
    fake.sequencer.lock().unwrap().hook(Box::new(|_, _, _, _| Verdict::Done));
    fake.restart();
    let start = Instant::now();
    std::thread::scope(|scope| {
        let call = scope.spawn(|| client.ping());
        wait_until("the client connects again", || connections(&fake) == 2);
        client.close();
        assert!(matches!(call.join().unwrap(), Err(Error::Connect { cause: Cause::ClientClosed, .. })));
    });
    wait_until("both connections have ended", || fake.sequencer.lock().unwrap().ended == 2);
    assert!(start.elapsed() < STALL);
}

#[test]
fn full_blocking_pool_delays_no_connect_or_close() {
    let fake = Fake::tcp();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().max_blocking_threads(1).build().unwrap();
    let (_release, blocked) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || blocked.recv());
    let both = async { AsyncClient::connect(fake.address(), ClientOptions::default()).await.unwrap().close().await };
    runtime.block_on(async { tokio::time::timeout(STALL, both).await }).unwrap();
}
