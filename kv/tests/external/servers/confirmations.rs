//! Confirmations by servers that answer too early, hide their replicas, or stream their log to other programs than standbys.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_kit::{Link, Proxy, Redis, Unit, Way, wait_until};
use seriatim_kv::Durability::{Process, Sync};
use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Durability, RedisStore};

use super::partitions::{BRIEFLY, PATIENTLY, counts, replicated_redis};
use super::{assert_doubtful, assert_refused};
use crate::shared::partitions::{create, entry, header};
use crate::support::postgres::Server;
use crate::support::redis::RedisServer;

/// The size of a segment of PostgreSQL's log in these tests.
const SEGMENT: u64 = 1 << 20;

/// A Redis server behind a proxy that can replace one text in its replies by another of the same length.
struct Disguised {
    proxy: Proxy,
    replacement: Arc<Mutex<Option<[&'static str; 2]>>>,
}

impl Disguised {
    fn of(server: &RedisServer) -> Disguised {
        let replacement = Arc::new(Mutex::new(None::<[&str; 2]>));
        let (socket, shared) = (server.path("redis"), Arc::clone(&replacement));
        let proxy = Proxy::routing(Unit::Bytes, move || {
            let shared = Arc::clone(&shared);
            let filter = move |link: &Link, way: Way, bytes: &[u8]| {
                let mut bytes = bytes.to_vec();
                if let (Way::Reply, Some([old, new])) = (way, *shared.lock().unwrap()) {
                    while let Some(at) = bytes.windows(old.len()).position(|text| text == old.as_bytes()) {
                        bytes[at..at + old.len()].copy_from_slice(new.as_bytes());
                    }
                }
                link.send(way, &bytes)
            };
            Ok((UnixStream::connect(&socket)?, filter))
        });
        Disguised { proxy: proxy.unwrap(), replacement }
    }

    fn replace(&self, replacement: Option<[&'static str; 2]>) {
        *self.replacement.lock().unwrap() = replacement;
    }

    fn store(&self, durability: Durability) -> RedisStore {
        RedisStore::connect(&format!("redis://{}", self.proxy.address()), durability).unwrap()
    }
}

/// The server of a store, which syncs each second.
fn syncing_each_second() -> RedisServer {
    assert!(
        Redis::has_waitaof(),
        "this test needs WAITAOF: install Valkey or Redis 7.2, and name it in {}",
        Redis::VARIABLE
    );
    let server = RedisServer::with(Redis::EVERY_SECOND);
    create(&server.store());
    server
}

/// A sync may have begun just before a write, and then the next begins a second later.
#[test]
fn redis_confirms_a_write_only_after_its_next_sync() {
    let server = syncing_each_second();
    let store = RedisStore::connect(&server.address(), Sync).unwrap();
    store.apply(&entry(1)).unwrap();
    let written = Instant::now();
    assert_eq!(counts(&store, 0, Duration::ZERO), (0, 0));
    assert!(written.elapsed() >= Duration::from_secs(1));
}

#[test]
fn routine_confirmation_proves_the_write_of_the_last_one() {
    let server = syncing_each_second();
    let store = RedisStore::connect(&server.address(), Sync).unwrap();
    let confirm = |is_closing: bool| store.confirm_routinely(&[0], 0, &|| BRIEFLY, &|| is_closing).map(|it| it.headers);
    assert_refused(confirm(true), "closing");
    assert_eq!(confirm(false).unwrap(), [Some(header(0))]);
    store.apply(&entry(1)).unwrap();
    assert_eq!(confirm(false).unwrap(), [Some(header(0))]);
    assert_eq!(confirm(false).unwrap(), [Some(header(1))]);

    // A rewrite opens another file, so the earlier write no longer helps.
    store.apply(&entry(2)).unwrap();
    server.run("BGREWRITEAOF");
    assert_eq!(confirm(false).unwrap(), [Some(header(2))]);
}

#[test]
fn redis_confirms_nothing_while_a_sync_fails_or_runs() {
    let server = syncing_each_second();
    let disguised = Disguised::of(&server);
    let store = disguised.store(Sync);
    disguised.replace(Some(["aof_last_write_status:ok", "aof_last_write_status:er"]));
    assert_doubtful(store.confirm(&[0], 0, &|| BRIEFLY), "failed to write or sync");
    disguised.replace(Some(["aof_pending_bio_fsync:0", "aof_pending_bio_fsync:1"]));
    assert_doubtful(store.confirm(&[0], 0, &|| BRIEFLY), "did not sync");
}

#[test]
fn redis_that_hides_its_replicas_is_served_if_volatile() {
    let server = RedisServer::with(Redis::SYNCED);
    let disguised = Disguised::of(&server);
    let [strict, lenient] = [Sync, Process].map(|durability| disguised.store(durability));
    assert_eq!([strict.risk(), lenient.risk()], [None, None]);
    disguised.replace(Some(["master_replid", "hidden_field_"]));
    assert_refused(strict.create(b"manifest", &[0], header(0)), "--accept-volatile");
    assert_eq!(strict.manifest().unwrap(), None);
    assert_eq!(counts(create(&lenient), 0, PATIENTLY), (0, 0));
    assert!(lenient.risk().unwrap().contains("does not list its replicas"));
    assert_eq!(counts(&strict, 0, PATIENTLY), (1, 0));
    assert!(strict.why_unconfirmed().unwrap().contains("--accept-volatile"));
}

#[test]
fn redis_without_wait_confirms_by_its_replicas_offsets() {
    let directory = tempfile::tempdir().unwrap();
    let settings = "--rename-command WAIT hidden --rename-command CONFIG hidden2";
    let nodes = replicated_redis(&directory, settings);
    let store = RedisStore::connect(&nodes.address(), Process).unwrap();
    assert!(store.risk().unwrap().contains("has no append-only file"));
    assert_eq!(counts(create(&store), 0, PATIENTLY), (1, 1));
    nodes.lag(1, true);
    assert_eq!(counts(&store, 0, BRIEFLY), (1, 0));
    assert!(store.why_unconfirmed().unwrap().contains("is connected, but has not received the write"));
}

#[test]
fn move_refused_for_a_replica_names_cause_and_way_out() {
    use std::ops::ControlFlow;

    use seriatim_core::feed::FeedRequest;
    use seriatim_kv::{Db, Moved, StoreChange};

    use crate::support::accounts::{set, sum};
    use crate::support::serving::embedded;
    use crate::support::{name, warnings_of};

    let (source, destination) = (RedisServer::start(), RedisServer::with(Redis::SYNCED));
    let (disguised, sequencer) = (Disguised::of(&destination), embedded());
    let first = Db::sharded([(name("a"), source.store())], sequencer.clone());
    let feed = first.init_logged_with(2).unwrap().feed;
    set(&first, 1).unwrap();
    drop(first);
    let open = |durability| {
        Db::sharded([(name("a"), source.store()), (name("b"), disguised.store(durability))], sequencer.clone())
    };
    let hide_during_copy = &mut |moved: &Moved| {
        disguised.replace((moved.copied > 0).then_some(["master_replid", "hidden_field_"]));
        ControlFlow::Continue(())
    };
    let warnings = warnings_of(|| {
        let refusal = open(Sync).change_stores(&StoreChange::Add(name("b")), hide_during_copy).unwrap_err().to_string();
        assert!(refusal.contains("--accept-volatile") && refusal.contains("set-replicas"), "{refusal}");
    });
    assert!(warnings.contains("store \"b\" does not confirm: the server does not list its replicas"), "{warnings}");
    assert_eq!(sum(&open(Sync)).unwrap(), 60);

    let db = open(Process);
    assert!(warnings_of(|| db.warn_of_risks()).contains("tables rebuild"));
    sequencer.feed(FeedRequest::SetReplicas { feed, holder: name("b"), replicas: 0 }).unwrap();
    assert_eq!((db.add_store(&name("b")).unwrap().partitions, sum(&db).unwrap()), (1, 60));
}

/// Streams the log of a server until that ends. `report` gets the end of what has arrived, and returns the positions to report as
/// written, flushed and replayed.
fn stream_log(server: &Server, name: &str, report: impl Fn(u64) -> [u64; 3] + Send + 'static) {
    fn send(link: &mut UnixStream, kind: &[u8], body: &[u8]) -> io::Result<()> {
        link.write_all(&[kind, &(body.len() as u32 + 4).to_be_bytes(), body].concat())
    }
    fn receive(link: &mut UnixStream, kind: u8) -> io::Result<Vec<u8>> {
        loop {
            let mut head = [0; 5];
            link.read_exact(&mut head)?;
            let mut body = vec![0; u32::from_be_bytes(head[1..].try_into().unwrap()) as usize - 4];
            link.read_exact(&mut body)?;
            if head[0] == kind {
                return Ok(body);
            }
        }
    }
    let mut end: u64 = server.run("SELECT pg_current_wal_flush_lsn() - '0/0'").parse().unwrap();
    let mut link = UnixStream::connect(server.directory().join(".s.PGSQL.5432")).unwrap();
    let login = format!("\0\x03\0\0user\0tester\0replication\0true\0application_name\0{name}\0\0");
    send(&mut link, b"", login.as_bytes()).and_then(|()| receive(&mut link, b'Z')).unwrap();
    let start = format!("START_REPLICATION PHYSICAL {:X}/{:X}\0", end >> 32, end as u32);
    send(&mut link, b"Q", start.as_bytes()).and_then(|()| receive(&mut link, b'W')).unwrap();
    thread::spawn(move || -> io::Result<()> {
        loop {
            let positions = report(end).map(u64::to_be_bytes).concat();
            send(&mut link, b"d", &[b"r", &positions[..], &[0; 9]].concat())?;
            if let [b'w', data @ ..] = &receive(&mut link, b'd')?[..] {
                end = u64::from_be_bytes(data[..8].try_into().unwrap()) + data.len() as u64 - 24;
            }
        }
    });
    let reports = format!("SELECT count(flush_lsn) FROM pg_stat_replication WHERE application_name = '{name}'");
    wait_until("the client has reported", || server.run(&reports) == "1");
}

#[test]
fn postgres_waits_for_synchronous_receiver_not_archiver() {
    let server = Server::start();
    let role = server.new_role();
    server.run(&format!("GRANT pg_read_all_stats TO {role}"));
    let store = server.store(&role);
    create(&store);
    stream_log(&server, "archiver", |end| [end - end % SEGMENT; 3]);
    let is_stuck = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&is_stuck);
    stream_log(&server, "keeper", move |end| [end, if shared.load(Ordering::SeqCst) { 1 } else { end }, 0]);
    assert_eq!(counts(&store, 0, PATIENTLY / 10), (0, 0));

    server.set("synchronous_standby_names", "keeper");
    let state = "SELECT sync_state FROM pg_stat_replication WHERE application_name = 'keeper'";
    wait_until("the receiver is synchronous", || server.run(state) == "sync");
    is_stuck.store(true, Ordering::SeqCst);
    assert_eq!(counts(&store, 0, BRIEFLY), (1, 0));
    assert!(store.why_unconfirmed().unwrap().contains("synchronous_standby_names"));
    is_stuck.store(false, Ordering::SeqCst);
    assert_eq!(counts(&store, 0, PATIENTLY), (1, 1));
}
