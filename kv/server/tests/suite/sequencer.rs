//! The sequencer's protocol on a table server's port, for a built-in sequencer and for one that is a server.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seriatim_client::{Cause, Client, ClientOptions, Error};
use seriatim_core::feed::{FeedPosition, FeedReply, FeedRequest, Follow};
use seriatim_core::{BeginOptions, ChangeSet, InvalidCause, Status, WritePointer};
use seriatim_kit::{Fault, Proxy, TIMEOUT, until, wait_until};
use seriatim_kv::{Db, MemoryStore, Table};
use seriatim_net::{Authenticator, Embedded, Server, ServerOptions, Tokens};
use seriatim_wal::MemoryStorage;
use seriatim_wire::tables::Action::Get;
use seriatim_wire::tables::Write::Put;
use seriatim_wire::{ErrorCode, Fenced, Hello, ListKind, ListRequest, Role};

use crate::support::{Running, Served, keys, logged, options, sequencer, values};

fn client_options(token: &str) -> ClientOptions {
    ClientOptions { token: Some(token.into()), ..ClientOptions::default() }
}

fn admin_of(served: &Served) -> Client {
    Client::connect_via_tables(served.address, ClientOptions::default()).unwrap()
}

/// The error reply with which a server has refused a connection or a request.
fn refusal(error: Error) -> (ErrorCode, String) {
    match error {
        Error::Connect { cause: Cause::Server(reply), .. } | Error::Server(reply) => (reply.code, reply.message),
        other => panic!("{other}"),
    }
}

fn gate(role: Role) -> Authenticator {
    Authenticator::new(tokens(role))
}

fn tokens(role: Role) -> Tokens {
    Tokens::parse(&Tokens::line(role, "name", "secret")).unwrap()
}

/// Starts a sequencer that is a server, and returns a proxy to it.
fn remote_sequencer(options: ServerOptions) -> (Proxy, Running) {
    let server = Server::start(options).unwrap();
    (Proxy::to(server.address()).unwrap(), Running::new(server.stop_handle(), move || server.run().unwrap()))
}

/// Runs a test against table servers whose sequencer is built in without a log, built in with a log, and a server.
fn with_each_sequencer(test: impl Fn(&Served, &Arc<MemoryStore>)) {
    let mut options = options();
    options.limits.grace_ms = 1;
    let (with_log, _) = Embedded::over(Box::new(MemoryStorage::with_seed(1)), &options.pipeline).unwrap();
    for embedded in [sequencer(), with_log] {
        let store = Arc::new(MemoryStore::new());
        test(&Served::with(logged(Arc::clone(&store), embedded), &options, Default::default()), &store);
    }
    let (proxy, _running) = remote_sequencer(options);
    let client = Client::connect(proxy.address(), ClientOptions::default()).unwrap();
    let store = Arc::new(MemoryStore::new());
    test(&Served::of(logged(Arc::clone(&store), client)), &store);
}

#[test]
fn database_of_an_admin_shares_commits_with_the_server() {
    with_each_sequencer(|served, store| {
        let (mut peer, table) = (served.connect(), Table::new("t"));
        peer.write(&[Put("t", b"a", b"server")]).unwrap();
        assert_eq!(peer.read(Get(keys("t", &["a"]))), values(&[Some("server")]));
        let loser = peer.begin(&[Put("t", b"a", b"late")]);
        let db = Db::new(Arc::clone(store), admin_of(served));
        let replace = db.run(|tx| {
            let before = tx.get(&table, b"a")?;
            tx.put(&table, b"a", b"admin")?;
            Ok(before)
        });
        assert_eq!(replace.unwrap().as_deref(), Some(&b"server"[..]));
        // The row was in the server's cache.
        assert_eq!(peer.read(Get(keys("t", &["a"]))), values(&[Some("admin")]));
        assert!(peer.commit(loser, &[]).is_err());
    });
}

#[test]
fn list_and_fence_see_the_transactions_of_table_clients() {
    with_each_sequencer(|served, _| {
        let (admin, mut peer) = (admin_of(served), served.connect());
        let tx = peer.begin(&[Put("t", b"a", b"1")]);
        let open = admin.list(ListRequest { kind: ListKind::Open, after: WritePointer(0), max: 100 }).unwrap();
        assert!(open.entries.iter().any(|entry| entry.tx == tx));
        assert!(matches!(admin.fence(Duration::ZERO).unwrap(), Fenced::TimedOut(1..)));
        thread::scope(|scope| {
            let fence = scope.spawn(|| admin.fence(TIMEOUT).unwrap());
            wait_until("the fence is sent", || admin.in_flight() > 0);
            assert_eq!(admin.status(tx).unwrap(), Status::Open, "a fence holds up no other request");
            peer.commit(tx, &[]).unwrap();
            assert_eq!(fence.join().unwrap(), Fenced::Passed);
        });
    });
}

#[test]
fn waiting_follow_gets_the_commit_of_a_table_client() {
    with_each_sequencer(|served, _| {
        let (admin, mut peer) = (admin_of(served), served.connect());
        peer.write(&[Put("t", b"a", b"1")]).unwrap();
        let feed = served.db.verify().unwrap().feed;
        let end_after = |after, wait_ms| {
            let follow = Follow { feed, after, skip: 0, needs: None, wait_ms, bytes_max: 1 << 20 };
            let Ok(FeedReply::Page(page)) = admin.feed(&FeedRequest::Follow(follow)) else { panic!("no page") };
            FeedPosition { timeline: page.timeline, csn: page.complete_to }
        };
        let before = end_after(None, 0);
        thread::scope(|scope| {
            let follow = scope.spawn(|| end_after(Some(before), 10_000));
            wait_until("the follow is sent", || admin.in_flight() > 0 || follow.is_finished());
            admin.ping().unwrap();
            peer.write(&[Put("t", b"a", b"2")]).unwrap();
            assert!(follow.join().unwrap().csn > before.csn);
        });
    });
}

#[test]
fn transactions_end_with_their_session_and_not_before() {
    with_each_sequencer(|served, _| {
        let (gone, staying) = (admin_of(served), admin_of(served));
        let [orphan, kept] = [&gone, &staying].map(|admin| admin.begin(BeginOptions::default()).unwrap().leave_open());
        gone.close();
        wait_until("it has ended", || staying.status(orphan).unwrap() == Status::Invalid(InvalidCause::Disconnected));
        // So many change IDs that a server decides them in slices.
        let keys = Vec::from_iter((0..20_000_u32).map(u32::to_le_bytes));
        staying.commit(kept, &ChangeSet::of_writes(keys.iter().map(|key| &key[..]))).unwrap();
    });
}

/// A client that is slow to notice a failed machine would miss the next run's grace period.
#[test]
fn session_lasts_through_a_restart_only_if_its_admin_asks() {
    let owners = |disk: &MemoryStorage| {
        let (restarted, _) = Embedded::over(Box::new(disk.clone()), &options().pipeline).unwrap();
        let sessions = restarted
            .lend_log(|log, _| (Vec::from_iter(log.published().owners().iter().map(|(block, _)| block.session)), log));
        Vec::from_iter(sessions.unwrap().into_iter().filter(|session| [1, 2].contains(session)))
    };
    let disk = MemoryStorage::with_seed(1);
    let (embedded, _) = Embedded::over(Box::new(disk.clone()), &options().pipeline).unwrap();
    let served = Served::of(logged(MemoryStore::new(), embedded));
    for (session, silence_secs) in [(1, 1), (2, 2)] {
        let options = ClientOptions { session, silence_max: Duration::from_secs(silence_secs), ..Default::default() };
        let admin = Client::connect_via_tables(served.address, options).unwrap();
        admin.begin(BeginOptions::default()).unwrap().leave_open();
        admin.begin(BeginOptions::default()).unwrap().commit(&ChangeSet::of_writes([&b"k"[..]])).unwrap();
    }
    drop(served);
    assert_eq!(owners(&disk), [1]);
}

#[test]
fn only_an_admin_who_asks_gets_the_sequencer() {
    let gate = gate(Role::Admin);
    let options = ServerOptions { gate: Some(gate.clone()), ..options() };
    let served = Served::with(logged(MemoryStore::new(), sequencer()), &options, Default::default());
    let connect = |token| Client::connect_via_tables(served.address, client_options(token));
    let application = Client::connect(served.address, client_options("secret"));
    assert!(matches!(application, Err(Error::Connect { cause: Cause::NotSequencer, .. })));
    assert_eq!(refusal(connect("guess").unwrap_err()).0, ErrorCode::Unauthorized);
    for (lesser, words) in [(tokens(Role::Client), "role admin"), (Tokens::none(), "does not accept")] {
        gate.replace(tokens(Role::Admin));
        let admin = connect("secret").unwrap();
        assert!(admin.is_via_tables() && admin.state().is_ok());
        gate.replace(lesser);
        let (code, message) = refusal(until("the connection is closed", || admin.state().err()));
        assert!(code == ErrorCode::Unauthorized && message.contains(words), "{message}");
    }
}

#[test]
fn built_in_sequencer_refuses_a_reset_and_a_crowd() {
    let served = Served::start();
    let mut admins = Vec::from_iter((0..64).map(|_| admin_of(&served)));
    assert!(refusal(admins[0].reset(admins[0].hello().store).unwrap_err()).1.contains("cannot be reset"));
    let connect = || Client::connect_via_tables(served.address, ClientOptions::default());
    assert_eq!(refusal(connect().unwrap_err()).0, ErrorCode::TooManyConnections);
    served.connect().write(&[Put("t", b"a", b"1")]).unwrap();
    admins.pop();
    until("there is room", || connect().ok());
}

#[test]
fn relay_lends_its_token_only_to_an_admin_with_a_token() {
    let with_tokens = |role| ServerOptions { gate: Some(gate(role)), ..options() };
    let (proxy, _running) = remote_sequencer(with_tokens(Role::Client));
    let db = logged(MemoryStore::new(), Client::connect(proxy.address(), client_options("secret")).unwrap());
    let connect = |served: &Served| Client::connect_via_tables(served.address, client_options("secret"));
    assert!(refusal(connect(&Served::of(db.clone())).unwrap_err()).1.contains("lends its own to nobody"));
    let served = Served::with(db, &with_tokens(Role::Admin), Default::default());
    let admin = connect(&served).unwrap();
    admin.state().unwrap();
    assert!(refusal(admin.hot_ids().unwrap_err()).1.contains("the table server's own token"));
}

#[test]
fn relay_says_that_the_sequencer_is_away_and_recovers() {
    let mut options = options();
    options.limits.grace_ms = TIMEOUT.as_millis() as u64;
    let (proxy, _running) = remote_sequencer(options);
    let client = Client::connect(proxy.address(), ClientOptions { attempts_max: 2, ..ClientOptions::default() });
    let served = Served::of(logged(MemoryStore::new(), client.unwrap()));
    let admin = admin_of(&served);
    let tx = admin.begin(BeginOptions::default()).unwrap().leave_open();
    proxy.fault(Fault::Cut);
    until("the table server is not ready", || served.greet(Hello::new(1)).err());
    let refused = Client::connect_via_tables(served.address, ClientOptions::default()).unwrap_err();
    assert!(refusal(refused).1.contains("cannot reach its sequencer"));
    proxy.fault(Fault::None);
    admin.commit(tx, &ChangeSet::default()).unwrap();
}
