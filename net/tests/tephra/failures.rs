//! The gateway under lost replies, crashes, changes of leader and bad input.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_net::Clock;
use seriatim_wire::Hello;

use super::client::{Answer, Value};
use super::*;

#[test]
fn repeated_commit_succeeds_only_on_another_connection() {
    let (mut server, client) = gateway(&Machine::new());
    let (tx, other) = (server.committed(client, &["k"]), server.open_tephra());
    server.committed(client, &["k"]);
    assert_eq!(server.commit_or_throw(client, tx).thrown(), NOT_IN_PROGRESS);
    // The server need not have seen the first connection close.
    assert_eq!(server.commit_or_throw(other, tx), Answer::Void);
    assert_eq!(server.commit_or_throw(other, tx).thrown(), NOT_IN_PROGRESS);
    assert_eq!(server.check(other, tx, &[]).thrown(), NOT_IN_PROGRESS);
    let invalid = server.invalidated(client);
    assert_eq!([invalid, tx + 999].map(|tx| server.commit_or_throw(other, tx).thrown()), [NOT_IN_PROGRESS; 2]);
}

#[test]
fn commit_repeated_during_its_sync_waits_for_the_disk() {
    let (mut server, client) = gateway(&Machine::new());
    let (tx, other) = (server.checked(client, &["k"]), server.open_tephra());
    server.stall_disk(true);
    for client in [client, other] {
        server.send_call(client, "commitOrThrow", &[Value::I64(tx)]);
        server.settle_down();
        assert_eq!(server.answer(client), None);
    }
    server.disconnect(client);
    server.stall_disk(false);
    assert_eq!(server.await_answer(other), Answer::Void);
}

#[test]
fn repeated_commit_succeeds_after_its_outcome_is_forgotten() {
    let mut machine = Machine::new();
    machine.options.outcomes_max = 16;
    let (mut server, busy) = gateway(&machine);
    let [closed, silent, again] = [(); 3].map(|()| server.open_tephra());
    let lost = [closed, silent].map(|client| server.committed(client, &[]));
    server.disconnect(closed);
    (0..64).for_each(|_| _ = server.committed(busy, &[]));
    let text = Value::text(&format!("transaction {} is not in progress: Forgotten", lost[0]));
    assert_eq!(server.check(busy, lost[0], &[]), Answer::Thrown(NOT_IN_PROGRESS, Value::fields(&[text])));
    assert_eq!(lost.map(|tx| server.commit_or_throw(again, tx)), [Answer::Void, Answer::Void]);
}

#[test]
fn commit_of_an_earlier_run_is_known_however_busy_this_one_is() {
    let mut machine = Machine::new();
    machine.options.outcomes_max = 16;
    let (mut server, client) = gateway(&machine);
    let lost = server.committed(client, &[]);
    drop(server);
    let (mut server, client) = gateway(&machine);
    (0..64).for_each(|_| _ = server.committed(client, &[]));
    assert_eq!(server.commit_or_throw(client, lost), Answer::Void);
}

#[test]
fn full_disk_refuses_new_work_but_confirms_a_commit() {
    let machine = Machine::new();
    let (mut server, client) = gateway(&machine);
    let (lost, open) = (server.committed(client, &[]), server.checked(client, &[]));
    machine.disk.set_capacity_bytes(machine.disk.used_bytes());
    let refusal = (0..10_000).find_map(|_| match server.call(client, "startLong", &[]) {
        Answer::Returned(long) => server.commit_or_throw(client, id(&long)).ne(&Answer::Void).then_some(()),
        _ => Some(()),
    });
    assert!(refusal.is_some());
    let again = server.open_tephra();
    assert!(server.commit_or_throw(again, open).failed().contains("the disk is full"));
    assert_eq!(server.commit_or_throw(again, lost), Answer::Void);
}

#[test]
fn burst_of_large_starts_waits_for_buffer_space() {
    let mut machine = Machine::new();
    (machine.options.limits.open_max, machine.limits.waiting_bytes_max) = (1 << 15, 200_000);
    let (mut server, _) = gateway(&machine);
    let native = server.connect(1);
    server.begin_many(native, 10_000);
    let clients = [(); 20].map(|()| server.open_tephra());
    for client in clients {
        server.block(client, true);
        server.send_call(client, "startShort", &[]);
    }
    server.pass(Duration::from_millis(500));
    assert_eq!(server.pipeline.counts().begun.get(), 10_003, "each reply has 80 kB");
    clients.into_iter().for_each(|client| server.block(client, false));
    let listed = clients.map(|client| server.await_answer(client).value().numbers(IN_PROGRESS).len());
    assert!(listed.into_iter().eq(10_000..10_020), "{listed:?}");
}

#[test]
fn crash_keeps_commits_and_refuses_lost_checks() {
    let machine = Machine::new();
    let (mut server, client) = gateway(&machine);
    let (committed, checked) = (server.committed(client, &["a"]), server.checked(client, &["b"]));
    let (started, long) = (id(&server.start_short(client)), id(&server.call(client, "startLong", &[]).value()));
    drop(server);
    let (mut server, client) = gateway(&machine);
    assert_eq!(server.commit_or_throw(client, committed), Answer::Void);
    assert_eq!(server.commit_or_throw(client, checked).thrown(), CONFLICT);
    let reader = server.start_short(client);
    assert_eq!((reader.numbers(INVALID), reader.numbers(IN_PROGRESS)), (vec![], vec![checked, started, long]));
    assert_eq!(server.check(client, started, &["c"]), Answer::Void);
    assert_eq!([started, long].map(|tx| server.commit_or_throw(client, tx)), [Answer::Void, Answer::Void]);
}

#[test]
fn start_after_a_crash_waits_until_the_clock_agrees() {
    let machine = Machine::new();
    let (mut server, _) = gateway(&machine);
    server.pass(Duration::from_secs(20));
    drop(server);
    let crashed_ms = machine.clock.wall_ms();
    let (mut server, client) = gateway(&machine);
    let started_ms = WritePointer(id(&server.start_short(client)) as u64).ms_since_epoch();
    assert!((crashed_ms + 1_000..=machine.clock.wall_ms()).contains(&started_ms));
    assert!(machine.clock.wall_ms() <= crashed_ms + 2_100, "an idle gateway keeps its window short");
}

#[test]
fn long_clock_wait_is_reported_and_a_wrong_clock_is_not_awaited() {
    let machine = Machine::new();
    machine.start().pass(Duration::from_secs(6));
    let (mut server, client) = gateway(&machine);
    assert!(server.call(client, "startShort", &[]).failed().contains("when the clock reaches"));
    assert_eq!(server.call(client, "invalidTxSize", &[]).value(), Value::I32(0));
    drop(server);
    machine.clock.step_wall_ms(-3_600_000);
    let (mut server, client) = gateway(&machine);
    assert!(
        WritePointer(id(&server.start_short(client)) as u64).ms_since_epoch() > machine.clock.wall_ms() + 3_600_000
    );
}

#[test]
fn overload_is_an_exception_that_the_client_repeats() {
    let mut machine = Machine::new();
    machine.options.limits.open_max = 1;
    let (mut server, client) = gateway(&machine);
    let tx = id(&server.start_short(client));
    assert_eq!(server.call(client, "startShort", &[]).failed(), "overloaded: too many transactions are open");
    assert_eq!(server.commit_or_throw(client, tx), Answer::Void);
    server.start_short(client);
}

#[test]
fn failed_write_answers_no_call() {
    let machine = Machine::new();
    let (mut server, client) = gateway(&machine);
    let tx = server.checked(client, &["k"]);
    machine.broken.store(true, Ordering::Relaxed);
    server.send_call(client, "commitOrThrow", &[Value::I64(tx)]);
    assert!((0..3).any(|_| server.try_turn().is_err()));
    assert_eq!(server.answer(client), None);
}

#[test]
fn transactions_outlive_connections_which_never_time_out() {
    let (mut server, client) = gateway(&Machine::new());
    let (tx, idle) = (server.checked(client, &["k"]), server.open_tephra());
    server.disconnect(client);
    server.pass(Duration::from_secs(20));
    assert_eq!(server.commit_or_throw(idle, tx), Answer::Void);
}

#[test]
fn pipelined_calls_are_answered_in_order() {
    let (mut server, client) = gateway(&Machine::new());
    server.stall_disk(true);
    for method in ["startShort", "status", "nope", "startLong", "invalidTxSize"] {
        server.send_call(client, method, &[]);
    }
    server.shut(client);
    server.settle_down();
    assert_eq!((server.answer(client), server.waits() > Some(Duration::ZERO)), (None, true));
    server.stall_disk(false);
    let [short, status, unknown, long, size] = [(); 5].map(|()| server.await_answer(client));
    assert_eq!(long.value().numbers(IN_PROGRESS), [id(&short.value())]);
    assert_eq!((status.value(), size.value()), (Value::text("OK"), Value::I32(0)));
    assert_eq!(unknown.failed(), "Invalid method name: 'nope'");
    server.settle_down();
    assert!(server.is_closed(client));
}

#[test]
fn other_protocols_are_closed_and_bad_arguments_answered() {
    let (mut server, client) = gateway(&Machine::new());
    let mut hello = Vec::new();
    Hello::new(1).encode(&mut hello, 1);
    for bytes in [b"GET / HTTP/1.1\r\n\r\n".as_slice(), &hello, &[0; 4], &[0xff; 4]] {
        let sender = server.open_tephra();
        server.send(sender, |out, _| out.extend(bytes));
        server.settle_down();
        assert!(server.is_closed(sender) && server.answer(sender).is_none(), "{bytes:?}");
    }
    assert_eq!(server.call(client, "commitOrThrow", &[]).failed(), "the call lacks its transaction ID");
    server.committed(client, &["k"]);
}

#[test]
fn native_commit_conflicts_with_a_tephra_client() {
    let (mut server, client) = gateway(&Machine::new());
    let (tx, native) = (server.checked(client, &["k"]), server.connect(1));
    let (winner, _) = server.begin(native);
    server.send_commit(native, winner, &["k"]);
    server.settle_down();
    assert_eq!(server.commit_or_throw(client, tx).thrown(), CONFLICT);
}

#[cfg(feature = "cluster")]
#[test]
fn only_the_leader_serves_and_its_successor_knows_all() {
    let mut cluster = crate::common::cluster::Cluster::of_three();
    cluster.members.iter_mut().for_each(|member| member.pipeline.serve_tephra(&options()));
    // The cluster was founded without the gateway, and so with a long pointer window.
    cluster.pass_ms(30_000);
    let ask = |cluster: &mut crate::common::cluster::Cluster, place: usize, method, arguments: &[Value]| {
        let client = cluster.members[place].open_tephra();
        cluster.members[place].send_call(client, method, arguments);
        let answer = (0..300).find_map(|_| {
            cluster.pass_ms(10);
            cluster.members[place].answer(client)
        });
        answer.expect("a reply")
    };
    assert_eq!(ask(&mut cluster, 1, "status", &[]).value(), Value::text("NOTOK"));
    assert!(ask(&mut cluster, 1, "startShort", &[]).failed().contains("not the leader"));
    let [committed, checked] = ["a", "b"].map(|key| {
        let tx = id(&ask(&mut cluster, 0, "startShort", &[]).value());
        assert_eq!(ask(&mut cluster, 0, "canCommitOrThrow", &[Value::I64(tx), keys(&[key])]), Answer::Void);
        tx
    });
    assert_eq!(ask(&mut cluster, 0, "commitOrThrow", &[Value::I64(committed)]), Answer::Void);
    let pooled = cluster.members[0].open_tephra();
    cluster.transfer_to(1);
    assert!(cluster.members[0].is_closed(pooled) && cluster.members[0].answer(pooled).is_none());
    assert_eq!(ask(&mut cluster, 1, "commitOrThrow", &[Value::I64(committed)]), Answer::Void);
    assert_eq!(ask(&mut cluster, 1, "commitOrThrow", &[Value::I64(checked)]).thrown(), CONFLICT);
    assert_eq!(ask(&mut cluster, 1, "startShort", &[]).value().numbers(IN_PROGRESS), [checked]);
    // A leader that is cut off must not hand out a snapshot: its successor may have committed more.
    let cut_off = cluster.id(1);
    cluster.links.lock().unwrap().cut(cut_off);
    let client = cluster.members[1].open_tephra();
    cluster.members[1].send_call(client, "startShort", &[]);
    cluster.pass_ms(4_000);
    assert!(cluster.members[1].is_closed(client) && cluster.members[1].answer(client).is_none());
}

#[test]
fn cleaning_other_stores_never_forgets_tephras_invalid() {
    let machine = Machine::new();
    let (mut server, client) = gateway(&machine);
    let native = server.connect(7);
    server.ask_store(native, seriatim_wire::StoreRequest::Register { name: "by hand" });
    let other = server.begin_registered(native, seriatim_core::BeginOptions::default());
    server.settle_down();
    server.clock_only(Duration::from_millis(5));
    let tx = WritePointer(server.invalidated(client) as u64);
    let invalid_after_cleaning = |server: &mut Harness| {
        let native = server.connect(7);
        server.clock_only(Duration::from_secs(400));
        server.settle_down();
        server.clean(native, "by hand");
        let invalid = server.snapshot(native).invalid.clone();
        (invalid.contains(other), invalid.contains(tx))
    };
    assert_eq!(invalid_after_cleaning(&mut server), (false, true));
    drop(server);
    // Without the listener.
    let mut server = machine.start();
    assert_eq!(invalid_after_cleaning(&mut server), (false, true));
    let operator = server.connect(8);
    server.ask_store(operator, seriatim_wire::StoreRequest::Remove { name: "tephra clients" });
    assert_eq!(server.pruning(operator).invalid, 0);
}
