//! Short runs of the benchmarks over tables. Their figures are not enforced. They mostly wait, so they run side by side.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use seriatim_core::feed::{FeedReply, FeedRequest};
use seriatim_kit::{Redis, installed, postgres, wait_until};
use seriatim_kv::{Db, Durability, RedisStore, Table};

use crate::common::{Ended, Served, command};

const SHORT: &str = "--callers 3 --rounds 1 --round-ms 50";

/// Runs commands at once, with their files on a disk that PostgreSQL's user can reach.
fn run_all<const N: usize>(lines: [String; N]) -> [Ended; N] {
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    std::fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
    lines.map(|line| command(&line).env("TMPDIR", directory.path()).spawn().unwrap()).map(Ended::of)
}

fn transfer(flags: &str) -> String {
    format!("bench transfer {SHORT} --accounts 2000 {flags}")
}

fn is_positive(figure: &Value) -> bool {
    figure["median"].as_f64() > Some(0.0)
}

fn start_redis(settings: &str) -> (Redis, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    (Redis::start(Redis::command(), directory.path(), settings).unwrap(), directory)
}

#[test]
fn transfer_measures_both_sides_on_its_own_servers() {
    installed(&Redis::program(), Redis::PROGRAM);
    let flags = [
        "--table three-redis -o json",
        "--table read-many",
        "--store cluster --baseline --op read",
        "--store fjall --baseline",
    ];
    let [redis, read, cluster, fjall] = run_all(flags.map(transfer));
    let row = &redis.ok()["rows"][0];
    let (ours, theirs) = (&row["seriatim"], &row["baseline"]);
    assert!(is_positive(&row["ratio"]) && is_positive(&theirs["cpu_us"]["store"]), "{row}");
    assert!(["client", "sequencer", "store"].iter().all(|part| is_positive(&ours["cpu_us"][part])), "{row}");
    // So short a load may defer less than the idle side seems to use.
    let [rate, under_load, after_load, idle] = ["per_s", "under_load_per_s", "after_load_cpu_secs", "idle_cpu_secs"]
        .map(|figure| ours["turns"][0][figure].as_f64().unwrap());
    assert!(after_load > 0.0 && if after_load > idle { rate < under_load } else { rate == under_load }, "{row}");
    assert!(["seriatim", "plain"].iter().all(|side| row["row_bytes"][side].as_f64() > Some(100.0)), "{row}");
    read.prints(0, "| the same with `get_many` | 3 |");
    cluster.prints(0, "a Cluster of 3 primaries");
    fjall.prints(0, "the balances are right");
}

#[test]
fn transfer_leaves_given_servers_as_they_were() {
    let (served, redis) = (Served::start(&["--snapshot-age-secs", "1"]), start_redis(Redis::SYNCED));
    let (redis, server) = (&redis.0, postgres::start("", None).unwrap());
    redis.run(&["MSET", "v:mine", "1", "bench-mine", "2", "seriatim:{0}:newest", "3"]).unwrap();
    wait_until("PostgreSQL answers", || postgres::query(&server, "CREATE TABLE accounts AS SELECT 7 AS id").is_ok());
    let on = |url: &str, flags| {
        format!("bench transfer {SHORT} --url {url} --addr {} --baseline -o json {flags}", served.address)
    };
    let lines = [
        on(&redis.address(), "--accounts 50"),
        on(&redis.address(), "--accounts 50 --cache-mb 0"),
        on(&postgres::address(&server, postgres::USER), "--accounts 2"),
    ];
    let reports = run_all(lines).map(|ended| ended.ok());
    let contended = &reports[2];
    assert!(contended["baseline"]["conflicts"].as_u64() > Some(0), "{contended}");
    assert!(
        ["sequencer", "store"].iter().all(|part| is_positive(&contended["seriatim"]["cpu_us"][part])),
        "{contended}"
    );

    assert_eq!((redis.ask(&["DBSIZE"]).unwrap(), redis.ask(&["GET", "v:mine"]).unwrap()), ("3".into(), "1".into()));
    let tables =
        "SELECT string_agg(schemaname || '.' || relname, ' '), (SELECT id FROM accounts) FROM pg_stat_user_tables";
    assert_eq!(postgres::query(&server, tables).unwrap(), "public.accounts|7");
    let client = served.connect();
    assert_eq!(client.feed(&FeedRequest::List(None)).unwrap(), FeedReply::Feeds(Vec::new()));
    assert!(client.pruning().unwrap().stores.is_empty());
}

#[test]
fn transfer_refuses_what_is_not_durable_or_too_small() {
    let (redis, _directory) = start_redis(Redis::EVERY_SECOND);
    let [volatile] = run_all([transfer(&format!("--url {} --baseline", redis.address()))]);
    volatile.fails(1, "the baseline is not durable with appendfsync everysec");
    assert_eq!(redis.ask(&["DBSIZE"]).unwrap(), "0");
    redis.run(&["CONFIG", "SET", "maxmemory", "100mb"]).unwrap();
    let [small] = run_all([transfer(&format!("--url {}", redis.address()))]);
    small.fails(1, "less than 512 MiB left");
    Ended::after(command(&transfer("--baseline")).env("TMPDIR", "/dev/shm")).fails(1, "nothing would be durable");
}

#[test]
fn benchmark_leaves_a_database_at_its_address_alone() {
    let (served, (redis, _directory)) = (Served::start(&["--snapshot-age-secs", "1"]), start_redis(Redis::SYNCED));
    let (url, mine) = (format!("{}?key-prefix=shop:", redis.address()), Table::new("mine"));
    let db = Db::new(RedisStore::connect(&url, Durability::Sync).unwrap(), served.connect());
    db.init_logged().unwrap();
    db.run(|tx| tx.put(&mine, b"k", b"v")).unwrap();
    let [beside] = run_all([transfer(&format!("--url {url} --addr {}", served.address))]);
    beside.prints(0, "the balances are right");
    db.catch_up().unwrap();
    assert!(db.feed_report().unwrap().is_sound());
    assert_eq!(db.tables().unwrap(), std::slice::from_ref(&mine));
    assert_eq!(db.snapshot().unwrap().get(&mine, b"k").unwrap().unwrap(), b"v");
}

#[test]
fn tpcc_full_keeps_its_conditions_on_both_sides() {
    let line = |flags| {
        format!("bench tpcc-full --scale-down 100 --terminals 3 --rounds 1 --round-ms 200 --settle-ms 0 {flags}")
    };
    let [rows, counters] = run_all([line("-o json"), line("--counters --warehouses 1")]);
    let report = rows.ok();
    assert!(is_positive(&report["ratio"]) && report["failed"] == false, "{report}");
    assert!(["seriatim", "baseline"].iter().all(|side| report[side]["kinds"][4]["name"] == "stock-level"), "{report}");
    counters.prints(0, "the consistency conditions hold");
}

#[test]
fn hot_readers_verifies_the_row_for_each_share() {
    let [json, text] =
        run_all(["0,100 -o json", "50"].map(|flags| format!("bench hot-readers {SHORT} --writes {flags}")));
    let report = json.ok();
    let [none, all] = [0, 1].map(|place| &report["shares"][place]);
    assert!(is_positive(&none["ratio"]) && all["writes_percent"] == 100 && report["failed"] == false, "{report}");
    text.prints(0, "the rows hold what was committed");
}

/// A real run would first compile the Go clients of Redis and PostgreSQL, which takes too long for a test.
#[test]
fn tables_names_what_is_missing() {
    installed("python3", "python3");
    let checkout = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let in_checkout = |flags: &str| Ended::after(command(&format!("bench tables {flags}")).current_dir(checkout));
    in_checkout("--source absent").fails(1, "absent is no checkout of the source");
    in_checkout("--before absent").fails(1, "absent is no program");
    in_checkout("--secs 0").fails(1, "--secs must be at least");
    in_checkout("--cells depth --setups valkey").fails(1, "only the setup embedded");
}
