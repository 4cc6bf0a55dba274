//! The rows in Redis: chunks that split and merge, lost keys, a full server, rights, and slots that move.

use std::time::Duration;

use seriatim_kit::RedisGroup;
use seriatim_kv::Durability::Process;
use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::{Header, Order, Partition, Put, Query, Reach, Read, Step, Store, StoreScan};
use seriatim_kv::{PageLimits, RedisStore, StoreError};

use super::assert_refused;
use crate::shared::partitions::{
    self, create, entry, header, header_of, newest_versions, pointers, put, removal, step, whole_scan,
};
use crate::support::redis::{RedisServer, command};

/// A limit with which a chunk holds about four short rows.
const CHUNK_BYTES: usize = 1_000;

fn rows(count: u8) -> Vec<[u8; 2]> {
    (0..count).map(|number| [b'r', number]).collect()
}

fn puts(rows: &[[u8; 2]], version: u64) -> Vec<Put<'_>> {
    rows.iter().map(|row| put(row, version, Some(b"value"))).collect()
}

fn overwrite<'a>(csn: u64, overwrites: &[Put<'a>]) -> Step<'a> {
    Step { overwrites: overwrites.into(), ..step(csn - 1, csn, &[], &[]) }
}

/// The newest version of each row that exists, as a transaction reads it.
fn get(store: &RedisStore, partition: Partition, rows: &[[u8; 2]]) -> Vec<u64> {
    let query = |row: &[u8; 2]| Query::Row { row: row.to_vec(), at_most: WritePointer::MAX, limit: 4 };
    let answers = store.read(&Vec::from_iter(rows.iter().map(|row| Read { partition, query: query(row) }))).unwrap();
    answers.iter().flat_map(|answer| &answer.page.rows).map(|found| found.versions.newest[0].pointer.0).collect()
}

/// The newest version of each row in all pages of a scan.
fn scan(store: &RedisStore, partitions: &[Partition]) -> Vec<u64> {
    let mut found = Vec::new();
    let mut next = Some(Vec::new());
    while let Some(start) = next {
        let scan = StoreScan { start: &start, limits: PageLimits::default(), ..whole_scan(partitions) };
        let page = store.scan_partitions(&scan).unwrap().page;
        found.extend(page.rows.iter().map(|row| row.versions.newest[0].pointer.0));
        next = page.next;
    }
    found
}

fn keys(server: &RedisServer, pattern: &str) -> Vec<String> {
    server.query(&format!("KEYS seriatim:{{0}}:{pattern}")).unwrap()
}

/// The commands that the server runs during `call`, those of scripts included, each as `name:calls`.
fn commands_of(server: &RedisServer, call: impl FnOnce()) -> Vec<String> {
    server.run("CONFIG RESETSTAT");
    call();
    let info: String = server.query("INFO commandstats").unwrap();
    let counts = info.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split(',').next());
    let is_of_store = |count: &&str| !["config", "client", "role"].iter().any(|name| count.starts_with(name));
    let mut counts = Vec::from_iter(counts.filter(is_of_store).map(|count| count.replace("calls=", "")));
    counts.sort();
    counts
}

#[test]
fn small_chunks_match_the_model() {
    let server = RedisServer::start();
    partitions::random_steps_match_the_model(server.store().with_chunk_bytes(400));
    server.run("FLUSHALL");
    partitions::concurrent_appliers_keep_reads_atomic(server.store().with_chunk_bytes(300));
}

#[test]
fn keys_stay_small_and_go_with_their_rows() {
    let server = RedisServer::start();
    let [store, other] = [(); 2].map(|()| server.store().with_chunk_bytes(CHUNK_BYTES));
    let rows = rows(40);
    create(&store);
    // Each step adds a row, and a version of the first row. The two writers keep outdating each other's directory.
    for (csn, row) in (1..).zip(&rows) {
        let written = [put(row, csn, Some(b"value")), put(&rows[0], csn, Some(b"value"))];
        let writer = if csn % 3 == 0 { &other } else { &store };
        assert_eq!(writer.apply(&[step(csn - 1, csn, &written, &[])]).unwrap(), [Some(header(csn))]);
    }
    for key in [keys(&server, "index.*"), keys(&server, "older.*")].concat() {
        // Four entries are within the limit. One step may add a fifth, and the mark is a member too.
        assert!(server.query::<usize>(&format!("ZCARD {key}")).unwrap() <= 6, "{key}");
    }
    let newest = Vec::from_iter([40].into_iter().chain(2..=40));
    assert_eq!((get(&server.store(), 0, &rows), scan(&server.store(), &[0, 1])), (newest.clone(), newest));
    assert_eq!(pointers(&other), Vec::from_iter((1..=40).rev().chain(2..=40)));
    // In either direction, the earlier version takes the script across more chunks than it declares at first.
    for (at_most, count) in [(40, 40), (7, 7)] {
        let scan = StoreScan { at_most: WritePointer(at_most), ..whole_scan(&[0]) };
        assert_eq!(newest_versions(&server.store(), scan).len(), count);
    }

    let deletions = Vec::from_iter(rows.iter().map(|row| put(row, 41, None)));
    store.apply(&[overwrite(41, &deletions)]).unwrap();
    assert_eq!((keys(&server, "*").len(), pointers(&other)), (4, Vec::new()));
}

#[test]
fn overwrites_that_change_lengths_split_and_merge_chunks() {
    let server = RedisServer::start();
    let (store, rows) = (server.store().with_chunk_bytes(8 * CHUNK_BYTES), rows(2));
    create(&store);
    let chunks_after = |csn: u64, value: &[u8]| {
        store.apply(&[overwrite(csn, &Vec::from_iter(rows.iter().map(|row| put(row, csn, Some(value)))))]).unwrap();
        keys(&server, "newest.*").len()
    };
    let long = [0; 5 * CHUNK_BYTES];
    // A chunk is split by the step after the one that has made it overfull.
    assert_eq!([chunks_after(1, b""), chunks_after(2, &long), chunks_after(3, &long)], [1, 1, 2]);
    assert_eq!((chunks_after(4, b""), get(&store, 0, &rows)), (1, vec![4; 2]));
}

#[test]
fn chunk_that_is_lost_or_of_another_time_is_noticed() {
    let server = RedisServer::start();
    let (store, rows) = (server.store().with_chunk_bytes(CHUNK_BYTES), rows(8));
    let steps = [1, 2, 3].map(|csn| step(csn - 1, csn, &puts(&rows, csn), &[]));
    create(&store).apply(&steps).unwrap();
    let all = keys(&server, "*");
    assert!(all.len() > 4);
    for key in all {
        server.run(&format!("RENAME {key} aside"));
        let fresh = server.store();
        assert_eq!(header_of(&fresh, 0), None, "{key}");
        assert_eq!(fresh.confirm(&[0, 1], 0, &|| Duration::ZERO).unwrap().headers, [None, Some(header(0))]);
        assert_eq!(fresh.replace_header(0, header(3), header(9)).unwrap(), None);
        assert_eq!(fresh.add(0, header(0)).unwrap(), None);
        server.run(&format!("RENAME aside {key}"));
    }

    let hash = "seriatim:{0}:newest.0";
    server.run(&format!("COPY {hash} aside"));
    store.apply(&[overwrite(4, &puts(&rows, 4))]).unwrap();
    server.run(&format!("RENAME aside {hash}"));
    let query = Query::Row { row: rows[7].to_vec(), at_most: WritePointer::MAX, limit: 1 };
    assert_eq!(store.read(&[Read { partition: 0, query }]).unwrap()[0].header, None);
    assert!(!scan(&store, &[0]).contains(&3));
    assert_eq!(store.apply(&[overwrite(5, &puts(&rows, 5))]).unwrap(), [None]);
}

#[test]
fn gets_scans_and_overwrites_take_few_commands() {
    let server = RedisServer::start();
    let (store, rows) = (server.store(), rows(100));
    create(&store).apply(&[overwrite(1, &puts(&rows, 1))]).unwrap();
    let overwrite_all = || drop(store.apply(&[overwrite(2, &puts(&rows, 2))]).unwrap());
    assert_eq!(commands_of(&server, overwrite_all), ["evalsha:1", "hmget:2", "hset:2"]);
    assert_eq!(commands_of(&server, || assert_eq!(get(&store, 0, &rows), [2; 100])), ["hmget:2"]);
    assert_eq!(commands_of(&server, || assert_eq!(scan(&store, &[0]), [2; 100])), ["hmget:2", "zrangebylex:2"]);
    let (at_most, limits) = (WritePointer::MAX, PageLimits::default());
    let query = Query::Range { start: vec![1], end: vec![1], at_most, limits, share: None };
    let probe = || assert_eq!(store.read(&[Read { partition: 0, query }]).unwrap()[0].header, Some(header(2)));
    assert_eq!(commands_of(&server, probe), ["hmget:1"]);
}

#[test]
fn scans_together_answer_as_each_would_alone() {
    let server = RedisServer::start();
    let rows = rows(40);
    for chunk_bytes in [CHUNK_BYTES, 100 * CHUNK_BYTES] {
        server.run("FLUSHALL");
        let store = server.store().with_chunk_bytes(chunk_bytes);
        create(&store).apply(&[overwrite(1, &puts(&rows, 1))]).unwrap();
        store.apply(&[step(1, 2, &[put(&rows[20], 2, None)], &[])]).unwrap();
        let limits = PageLimits { rows: 5, versions: 4 };
        let at_most = WritePointer(2);
        let first = StoreScan { at_most, limits, ..whole_scan(&[0, 1]) };
        let middle = StoreScan { start: &rows[20], ..first };
        let last = StoreScan { start: &rows[38], ..first };
        let no_rows = StoreScan { start: b"z", ..first };
        let too_new = StoreScan { at_most: WritePointer(1), ..middle };
        let too_large = StoreScan { start: &rows[0], bytes: 2, ..first };
        let missing_partition = StoreScan { partitions: &[0, 700], ..first };

        let scans = [last, too_new, first, too_large, middle, missing_partition, no_rows];
        let alone = |scan: StoreScan<'_>| Some(store.scan_partitions(&scan).unwrap());
        let expected = [alone(last), None, alone(first), None, alone(middle), None, alone(no_rows)];
        assert!(store.shares_scans());
        assert_eq!(store.scan_together(&scans).unwrap(), expected);
        let reverse = StoreScan { order: Order::Descending, ..first };
        let mixed = [reverse, middle, StoreScan { end: &rows[22], ..reverse }, last];
        assert_eq!(store.scan_together(&mixed).unwrap(), mixed.map(alone));
        if chunk_bytes > CHUNK_BYTES {
            let together = || drop(store.scan_together(&[first, middle, last]).unwrap());
            assert_eq!(commands_of(&server, together), ["hmget:3", "zrangebylex:8"]);
        }
    }
}

#[test]
fn version_with_an_unknown_flag_is_corrupt() {
    let server = RedisServer::start();
    let store = server.store();
    create(&store).apply(&entry(1)).unwrap();
    let flagged = b"\xff\xff\xff\xff\xff\xff\xff\xfe\x01\x01value";
    command("HSET seriatim:{0}:newest.0 row").arg(&flagged[..]).exec(&mut server.connection().unwrap()).unwrap();
    for limit in [1, 100] {
        let query = Query::Row { row: b"row".to_vec(), at_most: WritePointer::MAX, limit };
        assert!(matches!(store.read(&[Read { partition: 0, query }]), Err(StoreError::Corrupt { .. })));
    }
}

#[test]
fn full_server_splits_chunks_to_take_removals() {
    let server = RedisServer::start();
    let (store, rows) = (server.store().with_chunk_bytes(CHUNK_BYTES), rows(12));
    create(&store).apply(&[overwrite(1, &puts(&rows, 1))]).unwrap();
    server.run("CONFIG SET maxmemory 1");
    assert_refused(store.apply(&[overwrite(2, &puts(&rows, 2))]), "maxmemory");
    let deletions = Vec::from_iter(rows[..6].iter().map(|row| put(row, 2, None)));
    let removals = Vec::from_iter(rows[6..11].iter().map(|row| removal(row, 1, Reach::UpTo)));
    assert_eq!(store.apply(&[Step { removals, ..overwrite(2, &deletions) }]).unwrap(), [Some(header(2))]);
    assert_eq!((store.replace_header(0, header(2), header(3)).unwrap(), pointers(&store)), (Some(header(3)), vec![1]));
}

#[test]
fn chunks_need_only_the_documented_rights() {
    let server = RedisServer::as_documented();
    let store = RedisStore::connect(&server.address_of_app(), Process).unwrap();
    let (store, rows) = (store.with_chunk_bytes(CHUNK_BYTES), rows(8));
    create(&store).apply(&[step(0, 1, &puts(&rows, 1), &[])]).unwrap();
    assert_eq!(newest_versions(&store, whole_scan(&[0])).len(), 8);
    // Only reverse scans need this command.
    server.run("ACL SETUSER app -zrevrangebylex");
    assert_eq!(scan(&store, &[0]), [1; 8]);
    let error = store.scan_partitions(&StoreScan { order: Order::Descending, ..whole_scan(&[0]) }).unwrap_err();
    assert!(error.is_definite() && error.to_string().contains("zrevrangebylex"), "{error}");
    server.run("ACL SETUSER app +zrevrangebylex");
    assert_eq!(newest_versions(&store, whole_scan(&[0])).len(), 8);
    // The first of these steps has to split the chunk, and the last merges the chunks again.
    let removals = Vec::from_iter(rows.iter().map(|row| removal(row, 9, Reach::UpTo)));
    let steps = [step(1, 2, &puts(&rows, 2), &[]), step(2, 3, &puts(&rows, 3), &[]), step(3, 4, &[], &removals)];
    for change in steps.chunks(1) {
        let before = (header_of(&store, 0), pointers(&store));
        for denied in ["hset", "hdel", "zadd", "zrangebylex", "zremrangebylex"] {
            server.run(&format!("ACL SETUSER app -{denied}"));
            store.apply(change).unwrap_err();
            server.run(&format!("ACL SETUSER app +{denied}"));
            assert_eq!((header_of(&store, 0), pointers(&store)), before, "{denied}");
        }
        store.apply(change).unwrap();
    }
    assert_eq!(keys(&server, "*").len(), 4);
}

/// A case of the test that shares one cluster. Each reader starts without the partition's directory.
pub fn rows_are_read_while_their_chunks_move(cluster: &RedisGroup) {
    const PARTITION: Partition = 77;
    let connect = || RedisStore::connect(&format!("{}&key-prefix=chunked", cluster.address()), Process).unwrap();
    let (store, rows) = (connect().with_chunk_bytes(CHUNK_BYTES), rows(8));
    let write = |csn: u64| -> Option<Header> {
        store.apply(&[Step { partition: PARTITION, ..overwrite(csn, &puts(&rows, csn)) }]).unwrap()[0]
    };
    store.create(b"manifest", &[PARTITION], header(0)).unwrap();
    assert_eq!([1, 2].map(&write), [Some(header(1)), Some(header(2))]);
    let slot_on = |node| Some((node, cluster.slots_on(node, "chunked*:head").unwrap().pop()?));
    let (from, slot) = cluster.primaries().into_iter().find_map(slot_on).unwrap();
    let read = |_keys_left| {
        let reader = connect();
        assert_eq!((get(&reader, PARTITION, &rows), scan(&reader, &[PARTITION])), (vec![2; 8], vec![2; 8]));
    };
    cluster.migrate(slot, [from, (from + 1) % 3], read).unwrap();
    assert_eq!(write(3), Some(header(3)));
}
