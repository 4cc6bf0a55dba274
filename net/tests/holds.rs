//! Cleaning registered stores never forgets a transaction that may have written to another, and forgets all the rest.

use std::time::Duration;

use seriatim_core::{BeginOptions, ChangeId, StoreName, UNREGISTERED_PARTICIPANTS, WritePointer};
use seriatim_net::{ConnectionId, Embedded, Options};
use seriatim_wire::StoreRefusal::Unknown;
use seriatim_wire::{AlarmInfo, Op, StoreReply, StoreRequest};

use crate::common::harness::{Harness, Machine};
use crate::common::{small, timeout};

const TABLES: &str = "tables/01/a";
const HOLD: &str = "unregistered writers";
const SECOND: Duration = Duration::from_secs(1);

fn with_tables(machine: &Machine) -> (Harness, ConnectionId) {
    let (mut server, client) = machine.start_connected();
    server.ask_store(client, StoreRequest::Register { name: TABLES });
    (server, client)
}

fn plain_invalid(server: &mut Harness, client: ConnectionId) -> WritePointer {
    let (tx, _) = server.begin(client);
    server.invalidate(client, tx)
}

fn registered_invalid(server: &mut Harness, client: ConnectionId) -> WritePointer {
    let tx = server.begin_registered(client, BeginOptions::default());
    server.invalidate(client, tx)
}

/// Waits out the default timeout and write delay, cleans a store, and returns the names of the stores and holds.
fn clean_late(server: &mut Harness, client: ConnectionId, name: &str) -> Vec<String> {
    server.clock_only(331 * SECOND);
    server.settle_down();
    server.clean(client, name);
    server.pruning(client).stores.iter().map(|(name, _)| name.to_string()).collect()
}

fn is_invalid(server: &mut Harness, client: ConnectionId, tx: WritePointer) -> bool {
    server.snapshot(client).invalid.contains(tx)
}

#[test]
fn plain_transaction_is_held_until_it_is_released() {
    let (mut server, client) = with_tables(&Machine::new());
    let (before, plain) = (registered_invalid(&mut server, client), plain_invalid(&mut server, client));
    assert_eq!(clean_late(&mut server, client, TABLES), [TABLES, HOLD]);
    assert_eq!([before, plain].map(|tx| is_invalid(&mut server, client, tx)), [false, true]);
    server.pipeline.save_image_now();
    server.settle_down();
    server.stop();
    let (mut server, client) = server.restart();
    assert_eq!(clean_late(&mut server, client, TABLES), [TABLES, HOLD]);
    assert_eq!(server.ask_store(client, StoreRequest::Remove { name: HOLD }), StoreReply::Removed(true));
    assert_eq!(server.pruning(client).invalid, 0);
    assert_eq!(server.ask_store(client, StoreRequest::Remove { name: HOLD }), StoreReply::Removed(false));
    let next = plain_invalid(&mut server, client);
    assert_eq!(clean_late(&mut server, client, TABLES), [TABLES, HOLD]);
    assert!(is_invalid(&mut server, client, next), "a release is not for later transactions");
}

#[test]
fn no_registered_store_covers_plain_writers() {
    let (mut server, client) = Machine::new().start_connected();
    let plain = plain_invalid(&mut server, client);
    for name in ["orders", TABLES, UNREGISTERED_PARTICIPANTS] {
        assert!(clean_late(&mut server, client, name).contains(&name.to_owned()));
        assert!(is_invalid(&mut server, client, plain), "{name}");
    }
    assert_eq!(server.ask_store(client, StoreRequest::Remove { name: "orders" }), StoreReply::Removed(true));
    assert!(clean_late(&mut server, client, "orders").contains(&HOLD.to_owned()));
}

#[test]
fn store_without_its_bookmark_gets_it_in_the_next_run() {
    let (mut server, client) = Machine::new().start_connected();
    let alias = StoreName::new("orders").unwrap().alias_bookmark();
    server.ask_store(client, StoreRequest::Register { name: "orders" });
    assert_eq!(server.ask_store(client, StoreRequest::Remove { name: alias.as_str() }), StoreReply::Removed(true));
    let pruned = plain_invalid(&mut server, client);
    assert_eq!(clean_late(&mut server, client, "orders"), ["orders"]);
    server.stop();
    let (mut server, client) = server.restart();
    let held = plain_invalid(&mut server, client);
    assert_eq!(clean_late(&mut server, client, "orders"), ["orders", HOLD]);
    assert_eq!([pruned, held].map(|tx| is_invalid(&mut server, client, tx)), [false, true], "replay prunes as before");
}

#[test]
fn plain_transactions_that_leave_nothing_hold_nothing() {
    let (mut server, client) = with_tables(&Machine::new());
    let (committed, _) = server.begin(client);
    registered_invalid(&mut server, client);
    let (deferred, _) = server.begin_as(client, BeginOptions { deferred: true, ..BeginOptions::default() });
    server.invalidate(client, deferred);
    let rolled_back = plain_invalid(&mut server, client);
    registered_invalid(&mut server, client);
    server.commit(client, committed, &[]).unwrap();
    server.status_by(client, Op::Abort, rolled_back);
    assert_eq!(clean_late(&mut server, client, TABLES), [TABLES]);
    assert_eq!(server.pruning(client).invalid, 0);
    server.pass(3 * SECOND);
    let (mut server, client) = server.restart();
    assert_eq!(clean_late(&mut server, client, TABLES), [TABLES], "plain begins had ended before the crash");
    assert_eq!(server.pruning(client).invalid, 0);
}

#[test]
fn tables_alone_resume_pruning_after_a_crash() {
    let (mut server, client) = Machine::new().start_connected();
    // A database registers in its first transaction, which survives the crash.
    server.begin_registered(client, BeginOptions::default());
    server.ask_store(client, StoreRequest::Register { name: TABLES });
    server.stall_disk(true);
    let lost = server.begin_registered(client, BeginOptions::default());
    let (mut server, client) = server.restart();
    server.finish(client, &[]);
    assert!(is_invalid(&mut server, client, lost));
    assert_eq!(clean_late(&mut server, client, TABLES), [TABLES]);
    assert_eq!(server.pruning(client).invalid, 0);
}

#[test]
fn registered_store_resumes_pruning_after_a_crash() {
    for has_plain_begin in [false, true] {
        let (mut server, client) = Machine::new().start_connected();
        server.ask_store(client, StoreRequest::Register { name: "orders" });
        if has_plain_begin {
            server.finish(client, &[]);
            server.pass(3 * SECOND);
        }
        registered_invalid(&mut server, client);
        let (mut server, client) = server.restart();
        assert_eq!(clean_late(&mut server, client, "orders"), ["orders"]);
        assert_eq!(server.pruning(client).invalid, 0);
    }
}

#[test]
fn crash_is_held_if_it_may_have_lost_a_plain_begin() {
    let (mut server, client) = with_tables(&Machine::new());
    server.stall_disk(true);
    let first = server.send_begin(client, BeginOptions::default(), 1);
    server.settle_down();
    assert!(!server.has_reply(client, first), "the log does not allow for it yet");
    server.stall_disk(false);
    server.settle_down();
    let first = server.begun(client, first).unwrap();
    server.commit(client, first, &[]).unwrap();
    server.stall_disk(true);
    server.clock_only(Duration::from_millis(20));
    let (lost, _) = server.begin(client);
    let (mut server, client) = server.restart();
    assert_eq!(clean_late(&mut server, client, TABLES), [TABLES, HOLD]);
    assert!(is_invalid(&mut server, client, lost));
}

#[test]
fn log_of_an_earlier_release_is_held() {
    let machine = crate::upgrade::machine(true);
    let (mut server, client) = with_tables(&machine);
    server.clock_only(2 * 24 * 3600 * SECOND);
    server.settle_down();
    let invalid = server.pruning(client).invalid;
    assert_eq!(clean_late(&mut server, client, TABLES), [TABLES, HOLD]);
    assert!(invalid > 0 && server.pruning(client).invalid == invalid);
    assert_eq!(server.ask_store(client, StoreRequest::Remove { name: HOLD }), StoreReply::Removed(true));
    assert_eq!(server.pruning(client).invalid, 0);
}

#[cfg(feature = "cluster")]
#[test]
fn next_leader_holds_only_the_plain_transaction() {
    let mut cluster = crate::common::cluster::Cluster::of_three();
    let ask = |cluster: &mut crate::common::cluster::Cluster, asked: StoreRequest<'_>| {
        let client = cluster.leader().connect(1);
        cluster.leader().send(client, |out, id| seriatim_wire::request::store(out, id, asked));
        cluster.pass_ms(30);
    };
    let first_held = |cluster: &mut crate::common::cluster::Cluster| {
        let (_, published, _) = cluster.leader().pipeline.inspect_member().unwrap();
        assert!(!published.invalid().is_empty());
        published.first_held(seriatim_core::Unregistered::Plain, |_| false)
    };
    ask(&mut cluster, StoreRequest::Register { name: TABLES });
    cluster.transfer_to(1);
    assert_eq!(first_held(&mut cluster), None);
    let client = cluster.leader().connect(1);
    let id = cluster.leader().send_begin(client, BeginOptions::default(), 1);
    cluster.pass_ms(30);
    let plain = cluster.leader().begun(client, id).unwrap();
    cluster.leader().send_pointers(client, Op::Invalidate, plain);
    cluster.pass_ms(3_000);
    cluster.transfer_to(2);
    assert_eq!(first_held(&mut cluster), Some(plain));
}

#[test]
fn embedded_sequencer_holds_only_the_plain_transaction() {
    let sequencer = Embedded::in_memory(&Options { write_delay_ms: 0, ..small() }).unwrap();
    let (tables, brief) = (StoreName::new(TABLES).unwrap(), timeout(1));
    sequencer.register_store(&tables).unwrap();
    sequencer.begin_registered(&brief, None, None).unwrap();
    sequencer.begin_registered(&brief, None, Some(ChangeId(1))).unwrap();
    let plain = sequencer.begin_queued(&brief, None, ChangeId(2)).unwrap().first;
    sequencer.abort_after_rollback(sequencer.begin(&BeginOptions::default()).unwrap().first).unwrap();
    while sequencer.clean_bound().unwrap().clean < plain {
        std::thread::yield_now();
    }
    sequencer.store_cleaned(&tables, sequencer.clean_bound().unwrap().clean).unwrap();
    assert_eq!(Vec::from_iter(sequencer.snapshot().invalid.pointers.iter()), [plain]);
    assert!(sequencer.remove_store(&StoreName::new(HOLD).unwrap()).unwrap());
    assert!(sequencer.snapshot().invalid.is_empty());
}

#[test]
fn clients_cannot_change_the_sequencers_bookmarks() {
    let (mut server, client) = with_tables(&Machine::new());
    let (name, bound) = ("\0server/plain/until", WritePointer(1));
    assert_eq!(server.ask_store(client, StoreRequest::Register { name }), StoreReply::Registered(Err(Unknown)));
    assert_eq!(server.ask_store(client, StoreRequest::Cleaned { name, bound }), StoreReply::Cleaned(Err(Unknown)));
    assert_eq!(server.ask_store(client, StoreRequest::Remove { name }), StoreReply::Removed(false));
}

#[test]
fn alarms_follow_stores_bounds_and_invalid_transactions() {
    let (mut server, client) = Machine::new().start_connected();
    let mut thresholds = seriatim_net::CleaningAlarms::default();
    (thresholds.after, thresholds.invalid_max) = (600 * SECOND, 1);
    server.pipeline.set_cleaning_alarms(thresholds);
    let alarms_after = |server: &mut Harness, seconds: u32| {
        (0..seconds).for_each(|_| server.clock_only(SECOND));
        server.state(client).alarms.active().collect::<Vec<_>>()
    };
    registered_invalid(&mut server, client);
    assert_eq!(alarms_after(&mut server, 2), []);
    registered_invalid(&mut server, client);
    assert_eq!(alarms_after(&mut server, 2), [AlarmInfo::INVALID_PILE_UP]);
    clean_late(&mut server, client, TABLES);
    assert_eq!(alarms_after(&mut server, 700), [], "an idle store needs no cleaning");
    let tx = server.begin_registered(client, BeginOptions::default());
    server.commit(client, tx, &["a"]).unwrap();
    assert_eq!(alarms_after(&mut server, 590), []);
    assert_eq!(alarms_after(&mut server, 20), [AlarmInfo::STORE_NOT_CLEANED]);
    server.ask_store(client, StoreRequest::Cleaned { name: TABLES, bound: WritePointer(1) });
    assert_eq!(alarms_after(&mut server, 2), [AlarmInfo::STORE_NOT_CLEANED], "a report without progress");
    server.begin_registered(client, timeout(3_000_000));
    server.clean(client, TABLES);
    assert_eq!(alarms_after(&mut server, 600), []);
    assert_eq!(alarms_after(&mut server, 310), [AlarmInfo::CLEANING_HELD_BACK]);
}
