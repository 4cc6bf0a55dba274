//! Stores on real servers: lost keys, full memory, missing rights, replicas and failovers.

use std::time::Duration;

use seriatim_kit::{Redis, Replicated, wait_until};
use seriatim_kv::Durability::{Process, Sync};
use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::{Header, Query, Reach, Read, Step, Store};
use seriatim_kv::{PostgresStore, RedisStore};

use super::{assert_doubtful, assert_refused, connect};
use crate::shared::partitions::{self, create, entry, header, header_of, pointers, put, removal, step};
use crate::support::postgres::Server;
use crate::support::redis::{RedisServer, command};

crate::on_any_redis!(
    redis_confirms_only_what_a_failover_keeps,
    redis_replica_that_may_not_sync_confirms_nothing,
    syncing_each_second_needs_waitaof,
    documented_rights_suffice_and_fewer_tear_no_step
);

pub(super) const BRIEFLY: Duration = Duration::from_millis(20);
pub(super) const PATIENTLY: Duration = Duration::from_secs(30);
const HEADER: [Read; 1] = [Read { partition: 0, query: Query::Header }];

/// The replicas of the primary, and those that confirm.
pub(super) fn counts(partitions: &dyn Store, replicas: u32, wait: Duration) -> (u32, u32) {
    let confirmation = partitions.confirm(&[0], replicas, &|| wait).unwrap();
    assert_eq!(confirmation.headers, [header_of(partitions, 0)]);
    (confirmation.replicas, confirmation.confirmed)
}

/// A replica lags, its primary is deposed, and a client of the new one repeats the lost step.
fn fail_over<S: Store>(mut nodes: Replicated, connect: impl Fn(&str) -> S) {
    let old = connect(&nodes.address());
    let deposed = create(&old);
    deposed.apply(&entry(1)).unwrap();
    assert_eq!(counts(deposed, 0, PATIENTLY), (1, 1));
    assert_eq!(counts(deposed, 2, BRIEFLY).0, 1);
    nodes.lag(1, true);
    deposed.apply(&entry(2)).unwrap();
    assert_eq!(counts(deposed, 1, BRIEFLY), (1, 0));
    nodes.promote(1).unwrap();
    assert_eq!(counts(deposed, 1, BRIEFLY).1, 0);
    nodes.kill(0);
    wait_until("the store finds the new primary", || deposed.read(&HEADER).is_ok());
    let promoted = deposed;
    assert_eq!((promoted.apply(&entry(3)).unwrap(), pointers(promoted)), (vec![Some(header(1))], vec![1]));
    promoted.apply(&[entry(2), entry(3)].concat()).unwrap();
    assert_eq!((counts(promoted, 1, BRIEFLY), pointers(promoted)), ((0, 0), vec![3, 2, 1]));
}

pub(super) fn replicated_redis(directory: &tempfile::TempDir, settings: &str) -> Replicated {
    Replicated::redis(|| Ok(Redis::command()), directory.path(), 1, settings).unwrap()
}

fn redis_confirms_only_what_a_failover_keeps() {
    let (directory, has_waitaof) = (tempfile::tempdir().unwrap(), Redis::has_waitaof());
    let nodes = replicated_redis(&directory, if has_waitaof { Redis::EVERY_SECOND } else { Redis::SYNCED });
    let option = if has_waitaof { "" } else { "?replica-appendfsync=always" };
    fail_over(nodes, |address| RedisStore::connect(&format!("{address}{option}"), Sync).unwrap());
}

#[test]
fn postgres_confirms_only_what_a_failover_keeps() {
    let nodes = Replicated::postgres(1, "fsync=off", None).unwrap();
    fail_over(nodes, |address| PostgresStore::connect(address, Process).unwrap());
}

/// The primary cannot tell these two replicas from one that has reconnected, and whose old connection has not timed out.
fn confirm_with_twins(nodes: &Replicated, store: &impl Store) {
    let partitions = create(store);
    nodes.lag(2, true);
    assert_eq!(counts(partitions, 0, 10 * BRIEFLY), (1, 0));
    nodes.lag(2, false);
    assert_eq!(counts(partitions, 0, PATIENTLY), (2, 2));
}

#[test]
fn redis_replicas_of_one_address_count_only_if_all_confirm() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = Replicated::redis(|| Ok(Redis::command()), directory.path(), 2, "--replica-announce-port 6379");
    let nodes = nodes.unwrap();
    confirm_with_twins(&nodes, &RedisStore::connect(&nodes.address(), Process).unwrap());
}

#[test]
fn standbys_of_one_name_count_only_if_all_confirm() {
    let nodes = Replicated::postgres(2, "fsync=off", None).unwrap();
    confirm_with_twins(&nodes, &PostgresStore::connect(&nodes.address(), Process).unwrap());
}

#[test]
fn redis_confirms_nothing_across_a_change_of_its_history() {
    let server = RedisServer::with("--enable-debug-command yes");
    let store = server.store();
    create(&store);
    std::thread::scope(|scope| {
        let confirming = scope.spawn(|| store.confirm(&[0], 1, &|| Duration::from_millis(500)));
        wait_until("the confirmation ends", || (server.run("DEBUG CHANGE-REPL-ID"), confirming.is_finished()).1);
        assert_doubtful(confirming.join().unwrap(), "replication ID");
    });
}

#[test]
fn redis_reader_needs_no_right_to_write() {
    let server = RedisServer::start();
    create(&server.store()).apply(&entry(1)).unwrap();
    server.run("ACL SETUSER reader on >secret %R~rows %R~seriatim:* +@all -@write");
    let store = RedisStore::connect(&format!("{}?user=reader&pass=secret", server.address()), Process).unwrap();
    for _ in 0..2 {
        assert_eq!((store.manifest().unwrap().unwrap(), pointers(&store)), (b"manifest".to_vec(), vec![1]));
        server.run("SCRIPT FLUSH");
    }
    assert_refused(store.apply(&entry(2)), "perm");
}

fn redis_replica_that_may_not_sync_confirms_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = replicated_redis(&directory, Redis::SYNCED);
    nodes.ask(1, "CONFIG SET appendonly no").unwrap();
    let [strict, lenient] =
        [Sync, Process].map(|durability| RedisStore::connect(&nodes.address(), durability).unwrap());
    if !Redis::has_waitaof() {
        assert_refused(strict.create(b"manifest", &[0], header(0)), "replica-appendfsync=always");
        assert_eq!(strict.manifest().unwrap(), None);
    }
    assert_eq!(counts(create(&lenient), 0, PATIENTLY), (1, 1));
    let remedy = if Redis::has_waitaof() { "set appendonly yes" } else { "upgrade to Redis 7.2" };
    wait_until("the cause is named", || {
        assert_eq!(counts(&strict, 0, BRIEFLY), (1, 0));
        strict.why_unconfirmed().is_some_and(|why| why.contains(remedy))
    });
    nodes.ask(1, "CONFIG SET appendonly yes").unwrap();
    let option = if Redis::has_waitaof() { "" } else { "?replica-appendfsync=always" };
    let mended = RedisStore::connect(&format!("{}{option}", nodes.address()), Sync).unwrap();
    assert_eq!((counts(&mended, 0, PATIENTLY), mended.why_unconfirmed()), ((1, 1), None));
}

fn syncing_each_second_needs_waitaof() {
    let server = RedisServer::with(Redis::EVERY_SECOND);
    if !Redis::has_waitaof() {
        return assert_refused(connect(&server.address(), Sync), "appendfsync");
    }
    let store = super::created(RedisStore::connect(&server.address(), Sync).unwrap());
    for (setting, bad, good) in [("maxmemory-policy", "allkeys-lru", "noeviction"), ("appendfsync", "no", "everysec")] {
        server.run(&format!("CONFIG SET {setting} {bad}"));
        assert_refused(store.confirm(&[0], 0, &|| BRIEFLY), setting);
        assert_refused(connect(&server.address(), Sync), setting);
        server.run(&format!("CONFIG SET {setting} {good}"));
    }
}

#[test]
fn redis_partition_without_one_of_its_keys_is_missing() {
    let server = RedisServer::start();
    let store = server.store();
    create(&store).apply(&entry(1)).unwrap();
    for name in ["head", "newest.0", "older.0", "index.0"] {
        let key = format!("seriatim:{{0}}:{name}");
        server.run(&format!("RENAME {key} aside"));
        assert_eq!(header_of(&store, 0), None, "{name}");
        assert_eq!(store.confirm(&[0, 1], 0, &|| BRIEFLY).unwrap().headers, [None, Some(header(0))]);
        server.run(&format!("RENAME aside {key}"));
        server.run("SCRIPT FLUSH");
        assert_eq!((header_of(&store, 0), pointers(&store)), (Some(header(1)), vec![1]));
    }
    server.run("DEL rows");
    assert!(store.create(b"other", &[0], header(0)).unwrap_err().to_string().contains("has no manifest"));
    assert_eq!(pointers(&store), [1]);
}

#[test]
fn full_redis_refuses_puts_and_runs_everything_else() {
    let server = RedisServer::start();
    let store = server.store();
    create(&store).apply(&[entry(1), entry(2), entry(3)].concat()).unwrap();
    server.run("CONFIG SET maxmemory 1");
    let removals = [removal(b"row", 3, Reach::Only), removal(b"row", 2, Reach::Hidden)];
    assert_refused(store.apply(&[step(3, 4, &[put(b"row", 4, None)], &removals)]), "maxmemory");
    assert_eq!((header_of(&store, 0), pointers(&store)), (Some(header(3)), vec![3, 2, 1]));
    assert_eq!(
        (store.apply(&[step(3, 4, &[], &removals)]).unwrap(), pointers(&store)),
        (vec![Some(header(4))], vec![2])
    );
    assert_eq!(store.replace_header(0, header(4), header(5)).unwrap(), Some(header(5)));
    assert_eq!(counts(&store, 0, BRIEFLY), (0, 0));

    // Otherwise the partition could neither serve reads nor make room after a restore.
    let undoing = |csn| Header { undoing: Some(header(csn).timeline), ..header(csn) };
    store.replace_header(0, header(5), undoing(5)).unwrap();
    assert_eq!(store.apply(&[step(5, 6, &[put(b"row", 2, None)], &[])]).unwrap(), [Some(undoing(6))]);
}

fn documented_rights_suffice_and_fewer_tear_no_step() {
    let server = RedisServer::as_documented();
    let store = RedisStore::connect(&server.address_of_app(), Sync).unwrap();
    create(&store).apply(&entry(1)).unwrap();
    assert_eq!(store.manifest().unwrap().unwrap(), b"manifest");
    let change = [step(1, 2, &[put(b"sow", 2, None), put(b"row", 3, None)], &[removal(b"row", 3, Reach::Hidden)])];
    for denied in ["hset", "hdel", "zadd", "zrangebylex", "zremrangebylex"] {
        server.run(&format!("ACL SETUSER app -{denied}"));
        store.apply(&change).unwrap_err();
        server.run(&format!("ACL SETUSER app +{denied}"));
        assert_eq!((header_of(&store, 0), pointers(&store)), (Some(header(1)), vec![1]), "{denied}");
    }
    assert_eq!((store.apply(&change).unwrap(), pointers(&store)), (vec![Some(header(2))], vec![2]));
}

#[test]
fn demoted_redis_serves_no_partition() {
    let server = RedisServer::start();
    let stores = [(); 3].map(|()| server.store());
    create(&stores[0]);
    let _primary = super::redis::demote(&server);
    assert_refused(stores[0].read(&HEADER), "replica");
    assert_doubtful(stores[1].apply(&entry(1)), "replica");
    assert_refused(stores[2].confirm(&[0], 0, &|| BRIEFLY), "replica");
    server.run("REPLICAOF NO ONE");
    assert_eq!(stores[1].apply(&entry(1)).unwrap(), [Some(header(1))]);
}

#[test]
fn redis_row_takes_at_most_twice_a_plain_key() {
    const ROWS: usize = 20_000;
    let server = RedisServer::start();
    let (store, value) = (server.store(), [b'v'; 100]);
    let keys: Vec<_> = (0..ROWS).map(|number| format!("account:{number:08}")).collect();
    let bytes_of = |write: &dyn Fn(usize, &[String])| {
        let used = || server.info("used_memory").parse::<usize>().unwrap();
        let before = used();
        keys.chunks(200).enumerate().for_each(|(number, keys)| write(number, keys));
        (used() - before) / ROWS
    };
    let plain = bytes_of(&|_, keys| {
        let pairs: Vec<_> = keys.iter().map(|key| (key, &value[..])).collect();
        command("MSET").arg(pairs).exec(&mut server.connection().unwrap()).unwrap();
    });
    create(&store);
    let stored = bytes_of(&|number, keys| {
        let rows: Vec<_> = keys.iter().map(|key| key.replace(':', "\0\x01") + "\0\x01").collect();
        let puts: Vec<_> = rows.iter().map(|row| put(row.as_bytes(), 1, Some(&value))).collect();
        store.apply(&[Step { partition: number as u16 % 2, ..step(0, number as u64 + 1, &puts, &[]) }]).unwrap();
    });
    println!("bytes for each row: {plain} plain, {stored} in the store");
    assert!((plain..=2 * plain).contains(&stored));
}

/// The commands and statements are those with which the oldest format is read and written.
#[test]
fn commands_of_the_oldest_format_fail() {
    let server = RedisServer::start();
    create(&server.store());
    for line in ["ZADD rows 0 row", "ZREM rows row", "ZRANGEBYLEX rows [a (z LIMIT 0 257"] {
        assert_eq!(server.query::<()>(line).unwrap_err().code(), Some("WRONGTYPE"));
    }
    let server = Server::shared();
    let role = server.new_role();
    create(&server.store(&role));
    for statement in
        ["INSERT INTO @ (key, version, value) VALUES ('a', 1, NULL)", "SELECT version FROM @ WHERE key = 'a'"]
    {
        let error = server.query(&statement.replace('@', &format!("{role}.seriatim_versions"))).unwrap_err();
        assert_eq!(error.code().unwrap().code(), "42703");
    }
}

#[test]
fn wiped_postgres_has_no_partitions() {
    let server = Server::shared();
    let role = server.new_role();
    let store = server.store(&role);
    for wipe in ["TRUNCATE", "DROP TABLE"] {
        create(&store).apply(&entry(1)).unwrap();
        server.run(&format!("{wipe} {role}.seriatim_versions"));
        assert_eq!((header_of(&store, 0), store.manifest().unwrap()), (None, None));
        assert_eq!(store.apply(&entry(2)).unwrap(), [None]);
    }
}

#[test]
fn truncated_postgres_becomes_no_new_database() {
    use std::sync::Arc;

    use seriatim_engine::{Embedded, Options};
    use seriatim_kv::{Db, Mismatch};
    let server = Server::shared();
    let (role, sequencer) = (server.new_role(), Arc::new(Embedded::in_memory(&Options::default()).unwrap()));
    let open = || Db::new(server.store(&role), Arc::clone(&sequencer));
    let running = open();
    running.init_logged().unwrap();
    server.run(&format!("TRUNCATE {role}.seriatim_versions"));
    for refusal in [open().snapshot().map(drop).unwrap_err(), open().feed_report().unwrap_err()] {
        assert!(matches!(refusal.mismatch(), Some(Mismatch::Missing { .. })), "{refusal}");
    }
    for db in [open(), running] {
        let refusal = db.init_logged().unwrap_err();
        assert!(matches!(refusal.mismatch(), Some(Mismatch::Missing { .. })), "{refusal}");
    }
    assert_eq!(server.store(&role).manifest().unwrap(), None);
}

/// A request that outlasts its time limit would do so at every attempt, and no later entry would be applied.
#[test]
fn postgres_gets_large_steps_in_requests_of_their_own() {
    let server = Server::shared();
    let (role, value) = (server.new_role(), vec![0; 600 << 10]);
    let store = server.store(&role);
    let steps = [(0, b"row"), (1, b"sow")]
        .map(|(partition, row)| Step { partition, ..step(0, 1, &[put(row, 1, Some(&value))], &[]) });
    assert_eq!(create(&store).apply(&steps).unwrap(), [Some(header(1)); 2]);
    let transactions =
        format!("SELECT count(DISTINCT xmin::text) FROM {role}.seriatim_versions WHERE length(value) > 1000");
    assert_eq!(server.run(&transactions), "2");
}

/// The server caches a statement's plan after five runs.
#[test]
fn plans_from_a_small_table_do_not_scan_it_later() {
    let server = Server::shared();
    let role = server.new_role();
    let store = server.store(&role);
    create(&store);
    server.run(&format!("VACUUM ANALYZE {role}.seriatim_versions"));
    let row = [Read { partition: 0, query: Query::Row { row: b"row".into(), at_most: WritePointer::MAX, limit: 4 } }];
    let use_row = |csn| {
        store
            .apply(&[step(csn - 1, csn, &[put(b"row", csn, Some(b""))], &[removal(b"row", csn, Reach::Hidden)])])
            .unwrap();
        store.read(&row).unwrap();
    };
    (1..=8).for_each(use_row);
    let others: Vec<_> = (1..=5_000).map(|version| put(b"other", version, None)).collect();
    store.apply(&[step(8, 9, &others, &[])]).unwrap();
    use_row(10);
    // A backend reports its counts when it ends.
    drop(store);
    let count = |columns| server.run(&format!("SELECT {columns} FROM pg_stat_user_tables WHERE schemaname = '{role}'"));
    wait_until("the counts are reported", || count("n_tup_del") == "8");
    assert_eq!(count("seq_tup_read + idx_tup_fetch < 1000"), "t");
}

#[test]
fn partitions_work_behind_a_pooler() {
    let server = Server::shared();
    for case in [partitions::random_steps_match_the_model, partitions::concurrent_appliers_keep_reads_atomic] {
        let role = server.new_role();
        let pooler = server.pooler(&role);
        case(pooler.store(&role));
    }
}

#[test]
fn postgres_confirms_with_the_right_and_only_if_writable() {
    let server = Server::start();
    let role = server.new_role();
    let store = server.store(&role);
    create(&store).apply(&entry(1)).unwrap();
    assert_eq!(counts(&store, 0, BRIEFLY), (0, 0));
    server.restart("QUIT");
    assert_eq!(header_of(&store, 0), Some(header(1)));
    let _standby = server.standby();
    wait_until("the standby streams", || server.run("SELECT count(replay_lsn) FROM pg_stat_replication") == "1");
    let grant = format!("GRANT pg_read_all_stats TO {role}");
    assert_refused(store.check_creation(), &grant);
    assert_eq!(counts(&store, 0, PATIENTLY), (1, 0));
    assert!(store.why_unconfirmed().unwrap().contains(&grant));
    server.run(&grant);
    assert_eq!(counts(&store, 0, PATIENTLY), (1, 1));
    // An absent synchronous standby makes neither a step nor a confirmation fail.
    server.set("synchronous_standby_names", "absent");
    store.apply(&entry(2)).unwrap();
    assert_eq!(counts(&store, 0, BRIEFLY), (1, 0));
    assert!(store.why_unconfirmed().unwrap().contains("synchronous_standby_names"));
    server.set("default_transaction_read_only", "on");
    assert!(store.confirm(&[0], 0, &|| BRIEFLY).unwrap_err().to_string().contains("read-only"));
    assert_refused(store.apply(&entry(3)), "read-only");
}

/// The role's own function imitates a pooler that switches to another server after each transaction.
#[test]
fn postgres_confirms_nothing_across_a_change_of_server() {
    let server = Server::shared();
    let role = server.new_role();
    let answer_with = |time: &str| {
        let function = format!("FUNCTION {role}.pg_postmaster_start_time() RETURNS timestamptz");
        server.run(&format!("CREATE OR REPLACE {function} LANGUAGE sql AS 'SELECT {time}'"));
    };
    answer_with("pg_catalog.pg_postmaster_start_time()");
    server.run(&format!("ALTER ROLE {role} SET search_path = {role}, pg_catalog"));
    let store = server.store(&role);
    assert_eq!(counts(create(&store), 0, BRIEFLY), (0, 0));
    answer_with("clock_timestamp()");
    assert_doubtful(store.confirm(&[0], 0, &|| BRIEFLY), "another server");
}

/// The creation must fail with this text, and leave both stores empty.
fn assert_not_created<S: Store>(stores: [S; 2], why: &str) {
    let sequencer = seriatim_engine::Embedded::in_memory(&Default::default()).unwrap();
    let db = seriatim_kv::Db::sharded(["a", "b"].map(crate::support::name).into_iter().zip(stores), sequencer);
    let refusal = db.init_logged().unwrap_err().to_string();
    assert!(db.identities().unwrap().iter().all(|(_, record)| record.is_none()), "{refusal}");
    assert!(refusal.contains(why), "{refusal}");
}

#[test]
fn redis_under_two_addresses_stays_empty() {
    let server = RedisServer::start();
    let port = server.listen();
    let by_port = |db: u8| RedisStore::connect(&format!("redis://127.0.0.1:{port}/{db}"), Process).unwrap();
    assert_not_created([server.store(), by_port(0)], "the same store");
    let stores = [("a", by_port(0)), ("b", by_port(1))].map(|(name, store)| (crate::support::name(name), store));
    let sequencer = seriatim_engine::Embedded::in_memory(&Default::default()).unwrap();
    seriatim_kv::Db::sharded(stores, sequencer).init_logged().unwrap();
}

#[test]
fn postgres_listed_twice_or_not_owned_stays_empty() {
    let server = Server::shared();
    let [role, other] = [(); 2].map(|()| server.new_role());
    server.store(&other).check_creation().unwrap();
    let table = format!("{other}.seriatim_versions");
    server.run(&format!("ALTER TABLE {table} OWNER TO tester; GRANT ALL ON {table} TO {other}"));
    assert_not_created([server.store(&role), server.store(&other)], "store \"b\" refused");
    let pooler = server.pooler(&role);
    assert_not_created([server.store(&role), pooler.store(&role)], "the same store");
}
