//! Single faults of a Redis server.

use std::net::TcpListener;
use std::thread;

use seriatim_kit::wait_until;
use seriatim_kv::Durability::{Process, Sync};
use seriatim_kv::RedisStore;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::store::redis::{Content, plain_keys};

use super::{assert_doubtful, assert_refused, confirm, connect, created, put, read, remove};
use crate::shared::partitions::{create, whole_scan};
use crate::support::redis::{RedisServer, command};

/// Makes the server a replica of a primary that never answers.
pub fn demote(server: &RedisServer) -> TcpListener {
    let primary = TcpListener::bind("127.0.0.1:0").unwrap();
    server.run(&format!("REPLICAOF 127.0.0.1 {}", primary.local_addr().unwrap().port()));
    primary
}

#[test]
fn replica_serves_neither_reads_nor_writes() {
    for hidden in ["", "--rename-command ROLE a", "--rename-command ROLE a --rename-command HELLO b"] {
        let server = RedisServer::with(hidden);
        let [reader, scanner, writer, remover, late] = [(); 5].map(|()| server.store());
        create(&writer);
        let _primary = demote(&server);
        assert_refused(connect(&server.address(), Process), "replica");
        assert_refused(read(&reader), "replica");
        assert_refused(scanner.scan_partitions(&whole_scan(&[0])), "replica");
        assert_doubtful(put(&writer, 1), "replica");
        assert_doubtful(remove(&remover, 1), "replica");
        server.run("CONFIG SET replica-read-only no");
        assert_doubtful(remove(&late, 1), "replica");
        server.run("CONFIG SET replica-serve-stale-data no");
        let error = put(&writer, 1).unwrap_err();
        assert!(error.to_string().contains("Link with MASTER is down"), "{error}");
        server.run("REPLICAOF NO ONE");
        put(&writer, 2).unwrap();
        assert_eq!(read(&reader).unwrap(), [2]);
    }
}

#[test]
fn cluster_without_slots_is_refused_at_connect() {
    let bus = seriatim_kit::Port::reserve().unwrap();
    let settings = format!("--cluster-enabled yes --cluster-port {}", bus.address().port());
    let server = RedisServer::with(&settings);
    assert_refused(connect(&server.address(), Process), "Redis Cluster");
}

#[test]
fn changed_durability_settings_fail_the_next_confirmation() {
    let server = RedisServer::as_documented();
    let store = created(RedisStore::connect(&server.address(), Sync).unwrap());
    for (setting, bad, good) in [
        ("appendfsync", "no", "always"),
        ("no-appendfsync-on-rewrite", "yes", "no"),
        ("maxmemory-policy", "allkeys-lru", "noeviction"),
        ("appendonly", "no", "yes"),
    ] {
        put(&store, 1).and_then(|()| confirm(&store)).unwrap();
        server.run(&format!("CONFIG SET {setting} {bad}"));
        assert_refused(confirm(&store), setting);
        server.run(&format!("CONFIG SET {setting} {good}"));
    }
}

#[test]
fn managed_server_works_without_admin_commands() {
    let server = RedisServer::with("--rename-command CONFIG a --rename-command HELLO b");
    server.run("ACL SETUSER app on >hunter2 ~* +@all -@dangerous");
    let address = format!("{}?user=app&pass=hunter2", server.address());
    let store = created(RedisStore::connect(&address, Process).unwrap());
    put(&store, 1).and(put(&store, 2)).and(remove(&store, 1)).unwrap();
    assert_eq!(read(&store).unwrap(), [2]);
    assert_refused(connect(&address, Sync), "cannot be read");
    assert_refused(connect(&format!("{address}x"), Process), "authentication failed (WRONGPASS)");
}

#[test]
fn user_that_may_only_read_keys_scans() {
    let server = RedisServer::start();
    put(&created(server.store()), 1).unwrap();
    server.run("ACL SETUSER reader on >secret %R~* +@all");
    let store = RedisStore::connect(&format!("{}?user=reader&pass=secret", server.address()), Process).unwrap();
    assert_eq!(store.scan_partitions(&whole_scan(&[0])).unwrap().page.rows.len(), 1);
}

#[test]
fn connection_limit_is_named_in_the_error() {
    let server = RedisServer::start();
    let (port, mut admin) = (server.listen(), server.connection().unwrap());
    command("CONFIG SET maxclients 1").exec(&mut admin).unwrap();
    for login in ["", "default:any@"] {
        assert_refused(connect(&format!("redis://{login}127.0.0.1:{port}"), Process), "max number of clients");
    }
}

#[test]
fn rejected_writes_are_refused_and_the_store_recovers() {
    let server = RedisServer::with("--busy-reply-threshold 1 --hz 100");
    let check = |stores: [RedisStore; 2], why: &str, repair: &str| {
        assert_refused(put(&stores[0], 2), why);
        assert_refused(remove(&stores[1], 1), why);
        assert_eq!(read(&stores[0]).is_ok(), why != "BUSY");
        server.run(repair);
        wait_until("the server answers", || server.query::<()>("PING").is_ok());
        assert_eq!(read(&stores[1]).unwrap(), [1]);
        put(&stores[0], 1).unwrap();
    };
    let [lonely, broken, busy] = [(); 3].map(|()| [server.store(), server.store()]);
    create(&lonely[0]);
    put(&lonely[0], 1).unwrap();
    server.run("CONFIG SET min-replicas-to-write 1");
    check(lonely, "NOREPLICAS", "CONFIG SET min-replicas-to-write 0");

    let mut admin = server.connection().unwrap();
    std::fs::create_dir(server.path("dump.rdb")).unwrap();
    command("CONFIG SET save").arg("3600 1").exec(&mut admin).unwrap();
    server.run("BGSAVE");
    wait_until("the save has failed", || server.info("rdb_last_bgsave_status") == "err");
    check(broken, "MISCONF", "CONFIG SET stop-writes-on-bgsave-error no");

    admin.send_packed_command(&command("EVAL").arg("while true do end").arg(0).get_packed_command()).unwrap();
    wait_until("the script runs", || server.query::<()>("PING").is_err());
    check(busy, "BUSY", "SCRIPT KILL");
}

#[test]
fn loading_server_is_refused_until_it_has_loaded() {
    let slow = "--enable-debug-command yes --key-load-delay 10000 --loading-process-events-interval-bytes 1024";
    let server = RedisServer::with(&format!("{slow} --rdbcompression no"));
    let (writer, reader, mut admin) = (created(server.store()), server.store(), server.connection().unwrap());
    put(&writer, 1).unwrap();
    server.run("DEBUG POPULATE 3000 filler 1024");
    admin.send_packed_command(&command("DEBUG RELOAD").get_packed_command()).unwrap();
    wait_until("the server loads", || server.info("loading") == "1");
    assert_refused(put(&writer, 2), "loading");
    assert_refused(read(&reader), "loading");
    server.run("CONFIG SET key-load-delay 0");
    admin.recv_response().unwrap();
    assert_eq!(read(&writer).unwrap(), [1]);
}

#[test]
fn closed_connection_fails_only_a_put_in_flight() {
    let server = RedisServer::start();
    let store = created(server.store());
    server.run("CLIENT KILL TYPE normal");
    assert!(read(&store).unwrap().is_empty());
    server.run("CLIENT KILL TYPE normal");
    put(&store, 1).unwrap();
    server.run("CLIENT PAUSE 60000 WRITE");
    thread::scope(|scope| {
        scope.spawn(|| assert_doubtful(put(&store, 2), ""));
        wait_until("the put waits", || server.info("blocked_clients") == "1");
        server.run("CLIENT KILL TYPE normal");
        server.run("CLIENT UNPAUSE");
    });
    assert_eq!(read(&store).unwrap(), [1]);
}

pub fn hang() {
    let server = RedisServer::start();
    let store = RedisStore::connect(&format!("redis://127.0.0.1:{}", server.listen()), Process).unwrap();
    create(&store);
    server.run("CLIENT PAUSE 60000 WRITE");
    assert_doubtful(put(&store, 1), "did not answer");
    wait_until("the connection is gone", || server.info("blocked_clients") == "0");
    server.run("CLIENT UNPAUSE");
    put(&store, 2).unwrap();
    assert_eq!(read(&store).unwrap(), [2]);
}

#[test]
fn hash_that_goes_while_it_is_read_never_looks_whole() {
    let server = RedisServer::start();
    // The number of fields in each last part. Both hashes go once any part has arrived.
    let read = |value_bytes| {
        let (fields, mut lasts) = (Vec::from_iter((0..1_000).map(|name| (name, "v".repeat(value_bytes)))), Vec::new());
        for key in ["a", "b"] {
            command("HSET").arg(key).arg(&fields).exec(&mut server.connection().unwrap()).unwrap();
        }
        let ended = plain_keys(&server.address(), b"*", |key| {
            if let Content::Fields { fields, is_last: true } = key.content {
                lasts.push(fields.len());
            }
            server.query::<()>("DEL a b")
        });
        ended.map(|deleted| deleted.map(|()| lasts).unwrap())
    };
    assert_eq!(read(1).unwrap(), [1_000]);
    assert_refused(read(10_000), "went away");
}
