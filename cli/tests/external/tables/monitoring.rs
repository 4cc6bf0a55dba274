//! The alarms of a table server whose stores are in Redis.

use serde_json::json;
use seriatim_kit::{Signal, wait_until};

use super::{BANK, Site};
use crate::common::observed::{Observed, assert_has_whole_sequencer};

#[test]
fn lost_store_and_missing_backup_raise_alarms() {
    let mut site = Site::start();
    site.list("stores.toml", "redis", BANK);
    let server = Observed::start(site.directory.path(), "--stores stores.toml --data log --backup-alarm-secs 1");
    assert_has_whole_sequencer(&server);

    wait_until("the missing backup is an alarm", || server.has_alarm("backup_old"));
    server.run(&format!("tables backup --to backups --addr {}", server.address)).prints(0, "");
    wait_until("the backup is known", || server.metrics()["seriatim_tables_last_backup_timestamp_seconds"] > 0.0);
    assert!(server.json("/status", None)["database"]["last_backup_age_ms"].is_u64());

    site.redis.signal(Signal::STOP).unwrap();
    wait_until("measuring has timed out", || server.json("/details", None)["tables_problem"].is_string());
    site.redis.signal(Signal::CONT).unwrap();
    wait_until("measuring resumes", || {
        let details = server.json("/details", None);
        details["tables_problem"].is_null() && details["tables"][0]["rows"] == 1
    });

    site.redis.kill();
    wait_until("the stores are lost", || {
        // A server that nobody uses reads its stores only once a minute.
        server.ask("GET /readyz", None);
        server.metrics()["seriatim_tables_lost_stores"] == 2.0
    });
    wait_until("that is an alarm", || server.has_alarm("store_lost"));
    let store = server.json("/status", None)["database"]["stores"][0].take();
    assert_eq!(
        json!([store["name"], store["state"], store["position"].is_u64()]),
        json!(["bern", "unreachable", true])
    );
    site.redis.restart().unwrap();
    wait_until("the alarm is cleared", || !server.has_alarm("store_lost"));
}
