//! A standalone server whose disk hangs, is slow or fails.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_wire::{AlarmInfo, ErrorCode, Reply, request};

use crate::common::harness::Machine;

#[test]
fn hung_write_raises_an_alarm_until_it_ends() {
    let (mut server, client) = Machine::new().start_connected();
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
        let (mut server, client) = machine.start_connected();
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

#[test]
fn io_error_of_a_new_segment_is_not_called_a_full_disk() {
    const EIO: i32 = 5;
    let machine = Machine::new();
    machine.disk.set_prepare_error(Some(EIO));
    let refused = machine.try_start::<seriatim_net::NoBugs>().err().unwrap().to_string();
    assert!(refused.starts_with("cannot make a segment"), "{refused}");
    machine.disk.set_prepare_error(None);
    let (mut server, client) = machine.start_connected();
    machine.disk.set_prepare_error(Some(EIO));
    // Each new window of pointers takes a block of the segment.
    for _ in 0..100_000 {
        server.pass(Duration::from_secs(2));
        let id = server.send(client, |out, id| request::timestamps(out, id, 1));
        server.turn();
        let refusal = server.reply(client, id, |reply| match reply {
            Reply::Error(error) => Some((error.code, error.message.contains("os error 5"))),
            _ => None,
        });
        if let Some(refusal) = refusal.flatten() {
            assert_eq!(refusal, (ErrorCode::Overloaded, true));
            break;
        }
    }
    server.pass(Duration::from_millis(200));
    assert_eq!(server.state(client).alarms.active().collect::<Vec<_>>(), [AlarmInfo::DISK_FAILING]);
    machine.disk.set_prepare_error(None);
    server.pass(Duration::from_secs(2));
    assert_eq!(server.state(client).alarms.active().count(), 0);
    server.begin(client);
}
