//! A standalone server whose disk hangs or is slow.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_wire::AlarmInfo;

use crate::common::house::Machine;

#[test]
fn hung_write_raises_an_alarm_until_it_ends() {
    let machine = Machine::new();
    let mut server = machine.start();
    let client = server.connect(7);
    let (tx, _) = server.begin(client);
    server.stall_disk(true);
    server.send_commit(client, tx, &["k"]);
    for (hangs, ms, is_raised) in [(true, 900, false), (true, 200, true), (true, 20_000, true), (false, 200, false)] {
        server.stall_disk(hangs);
        server.pass(Duration::from_millis(ms));
        assert_eq!(server.state(client).alarms.contains(AlarmInfo::DISK_STALLED), is_raised, "{hangs} for {ms} ms");
    }
}

#[test]
fn no_begin_is_refused_while_every_sync_takes_seconds() {
    for tenths in [8, 20, 50] {
        let machine = Machine::new();
        let mut server = machine.start();
        let client = server.connect(7);
        for sync in 0..20 {
            server.stall_disk(true);
            for _ in 0..tenths {
                server.pass(Duration::from_millis(100));
                // Two syncs show that the disk is slow, and a third carries the longer window.
                if sync > 3 {
                    server.begin(client);
                } else {
                    server.state(client);
                }
            }
            server.stall_disk(false);
            machine.stalls_after_next.store(true, Ordering::Relaxed);
            server.turn();
        }
    }
}
