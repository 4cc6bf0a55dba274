//! Moments of a backup under wrong clocks, and their restore into Redis.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use seriatim_kit::installed;
use seriatim_kv::Table;
use seriatim_net::{Clock, SystemClock};

use super::backups::{RESTORED, killing_proxy, serve_restored};
use super::{Site, contents, write};
use crate::common::shop::{DAY_MS, HOUR_MS, Shop, assert_deadlines, commit, end};
use crate::common::{BINARY, Ended};

impl Shop {
    /// Runs a command whose clock is off by an `offset` such as `-1h`.
    fn run_with_clock(&self, offset: &str, line: &str) -> Ended {
        let mut faked = Command::new(installed("faketime", "faketime"));
        faked.args(["-m", "--exclude-monotonic", "-f", offset, BINARY, "tables"]).args(line.split(' '));
        Ended::after(faked.current_dir(&self.home).stdout(Stdio::piped()).stderr(Stdio::piped()))
    }
}

#[test]
fn backup_counts_the_time_after_the_last_commit() {
    let now_ms = SystemClock::default().wall_ms();
    let shop = Shop::dated(now_ms + DAY_MS);
    commit(&shop.open("shop"), |tx| {
        tx.put_expiring(&Table::new("codes"), b"short", b"v", Duration::from_secs(3_600))?;
        tx.put_expiring(&Table::new("codes"), b"long", b"v", Duration::from_secs(3 * 3_600))
    });
    // Two hours of the database's time pass without a write.
    shop.run_with_clock("+26h", "export --data shop").prints(0, "long");
    shop.back_up();
    assert_deadlines(shop.run("export --backup backup"), &[now_ms + 3_600_000]);
    shop.run("restore backup --to restored -o json").ok();
    assert_deadlines(shop.run("export --data restored"), &[now_ms + 3_600_000]);
}

#[test]
fn deadlines_need_the_right_clock_if_the_clocks_disagree() {
    let in_two_hours = SystemClock::default().wall_ms() + 2 * HOUR_MS;
    for (offset, by_machine) in [("-1h", in_two_hours - HOUR_MS), ("+1h", in_two_hours + HOUR_MS)] {
        let shop = Shop::new();
        let served = shop.serve("shop");
        fs::write(shop.path("rows.csv"), format!("table,key,value,expires_ms\ncodes,a,v,{in_two_hours}\n")).unwrap();
        let an_hour_off = |line: &str| shop.run_with_clock(offset, &format!("{line} --addr {}", served.address));
        fs::write(shop.path("plain.csv"), "table,key,value\nplain,a,v\n").unwrap();
        an_hour_off("import plain.csv -o json").ok();
        an_hour_off("export").prints(0, "plain");
        an_hour_off("import rows.csv").fails(1, "--clock sequencer");
        an_hour_off("import rows.csv --clock sequencer -o json").ok();
        fs::write(shop.path("rows.csv"), format!("table,key,value,expires_ms\ncodes,b,v,{by_machine}\n")).unwrap();
        an_hour_off("import rows.csv --clock machine -o json").ok();
        an_hour_off("export").fails(1, "--clock sequencer");
        assert_deadlines(an_hour_off("export --table codes --clock sequencer"), &[in_two_hours; 2]);
        assert_deadlines(an_hour_off("export --table codes --clock machine"), &[by_machine; 2]);

        an_hour_off("backup --to backup -o json").ok();
        shop.run("export --backup backup").fails(1, "--clock sequencer");
        assert_deadlines(shop.run("export --backup backup --table codes --clock sequencer"), &[in_two_hours; 2]);
        assert_deadlines(shop.run("export --backup backup --table codes --clock machine"), &[by_machine; 2]);
    }
}

#[test]
fn restore_counts_idle_time_under_a_clock_that_was_ahead() {
    let now_ms = SystemClock::default().wall_ms();
    let shop = Shop::new();
    let deadline_ms = now_ms + 27 * HOUR_MS;
    fs::write(shop.path("rows.csv"), format!("table,key,value,expires_ms\ncodes,a,v,{deadline_ms}\n")).unwrap();
    shop.run_with_clock("+24h", "import rows.csv --data shop -o json").ok();
    shop.run_with_clock("+26h", "backup --data shop --to backup -o json").ok();
    shop.run("restore backup --to restored -o json").ok();
    assert_deadlines(shop.run("export --data restored"), &[now_ms + HOUR_MS]);
}

#[test]
fn backup_with_a_lead_gives_other_databases_real_deadlines() {
    let now_ms = SystemClock::default().wall_ms();
    let shop = Shop::dated(now_ms + DAY_MS);
    let three_hours = Duration::from_secs(3 * 3_600);
    commit(&shop.open("shop"), |tx| tx.put_expiring(&Table::new("codes"), b"k", b"v", three_hours));
    shop.back_up();

    shop.run_with_clock("+2h", "restore backup --to restored -o json").ok();
    assert_deadlines(shop.run_with_clock("+2h", "export --data restored"), &[now_ms + 3 * HOUR_MS]);

    shop.open("other").init_logged().unwrap();
    let moment = end(&shop.open("shop"));
    shop.run(&format!("put-back --backup backup --at {moment} --table codes --data other --other-database -o json"))
        .ok();
    assert_deadlines(shop.run("export --data other"), &[now_ms + 3 * HOUR_MS]);
}

#[test]
fn killed_restore_into_other_stores_is_repeated() {
    let site = Site::start();
    let shop = Shop::new();
    let db = shop.open("shop");
    write(&db, 1);
    let before = contents(&db);
    drop(db);
    shop.back_up();
    fs::rename(shop.path("backup"), site.path("later")).unwrap();

    let attempt = killing_proxy(&site);
    let killed = (20..).step_by(40).take_while(|requests| attempt(*requests).code == -1).count();
    assert!(killed > 0);
    let served = serve_restored(&site);
    assert_eq!(contents(&site.db(RESTORED, &served)), before);
}
