//! What a run allowed its clients still holds after it has ended, and no longer than they can use it.

use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{BeginOptions, ChangeId, Status, Unregistered, WritePointer};
use seriatim_net::{ConnectionId, Embedded, SavedState, Until};
use seriatim_wal::{Log, MemoryStorage};
use seriatim_wire::{BeginRequest, CleanHolder, Op, Queue, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{BEGIN, LONG, small, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// Starts a server and commits a transaction, above which the bounds do not rise.
fn start(machine: &Machine) -> (Harness, ConnectionId) {
    let (mut server, client) = machine.start_connected();
    let tx = server.begin_registered(client, BeginOptions::default());
    server.commit(client, tx, &[]).unwrap();
    (server, client)
}

/// Seconds for which late writes hold the clean bound, rounded up.
fn blocked_s(server: &mut Harness, client: ConnectionId) -> u64 {
    match server.pruning(client).holder {
        CleanHolder::Writing { remaining_ms, .. } => remaining_ms.div_ceil(1000),
        CleanHolder::Nothing => 0,
        other => panic!("{other:?}"),
    }
}

fn state_of(machine: &Machine) -> SavedState {
    let (_, recovered) = Log::open(machine.disk.fork(), machine.options.log.clone()).unwrap();
    SavedState::replay_until(&recovered, Until::End).unwrap()
}

fn restored(state: &SavedState) -> Machine {
    let machine = Machine::new();
    state.restore(machine.disk.clone(), WritePointer(0), state.written_ms).unwrap();
    machine
}

#[test]
fn crash_blocks_cleaning_for_one_timeout_and_write_delay() {
    let mut machine = Machine::new();
    drop(start(&machine));
    machine.options.limits.short_timeout_ms = 1_000;
    let (mut server, client) = start(&machine);
    assert_eq!(blocked_s(&mut server, client), 330, "the timeout is that of the run that crashed");
    server.clock_only(330 * SECOND);
    assert_eq!(blocked_s(&mut server, client), 0);
}

#[test]
fn crash_of_an_earlier_release_blocks_cleaning_for_a_day() {
    let machine = crate::upgrade::machine(true);
    drop(start(&machine));
    let mut state = state_of(&machine).published;
    let crash = WritePointer(state.invalid().intervals[0].0);
    state.apply(&seriatim_core::event::Event::TruncateBefore { bound: crash }).unwrap();
    let later = state.time().plus_ms(23 * 3_600_000);
    assert_eq!(state.first_writing_after(later).map(|writing| writing.tx), Some(crash));
}

#[cfg(feature = "cluster")]
#[test]
fn change_of_leader_blocks_cleaning_for_one_timeout() {
    let mut cluster = crate::common::cluster::Cluster::of_three();
    cluster.transfer_to(1);
    let mut state = cluster.leader().pipeline.inspect_member().unwrap().1.clone();
    assert!(state.first_writing_after(state.time().plus_ms(25_000)).is_some());
    assert_eq!(state.first_writing_after(state.time().plus_ms(30_000)), None);
}

#[test]
fn begin_with_a_long_timeout_waits_for_the_disk() {
    let patient = timeout(30_001);
    for options in [LONG, BeginOptions { timeout_ms: Some(0), ..LONG }, patient] {
        let machine = Machine::new();
        let (mut server, client) = start(&machine);
        let begin = BeginRequest { options, ..BEGIN };
        server.stall_disk(true);
        let ids = [
            server.send(client, |out, id| request::begin(out, id, &begin)),
            server.send(client, |out, id| request::chained_begin(out, id, &begin)),
            server
                .send(client, |out, id| request::queued_begin(out, id, Queue { id: ChangeId(1), wait_ms: 9 }, &begin)),
        ];
        server.settle_down();
        assert_eq!(ids.map(|id| server.has_reply(client, id)), [false; 3], "{options:?}");
        server.begin(client);
        server.stall_disk(false);
        server.settle_down();
        let begun = ids.map(|id| server.begun(client, id).unwrap());
        drop(server);
        let (mut server, client) = start(&machine);
        assert_eq!(begun.map(|tx| server.status_by(client, Op::Status, tx)), [Status::Open; 3]);
    }
}

#[test]
fn embedded_begin_with_a_long_timeout_is_durable() {
    let disk = MemoryStorage::new();
    let (sequencer, _) = Embedded::over(Box::new(disk.clone()), &small()).unwrap();
    for queue in [None, Some(ChangeId(1))] {
        let tx = sequencer.begin_registered(&LONG, None, queue).unwrap().first;
        let crashed = Machine { disk: disk.fork(), ..Machine::new() };
        assert_eq!(state_of(&crashed).published.status(tx), Status::Open);
    }
}

#[test]
fn restore_allows_a_lost_begin_the_longest_timeout() {
    let machine = Machine::new();
    let (mut server, client) = start(&machine);
    let (bulk, _) = server.begin_as(client, LONG);
    server.commit(client, bulk, &[]).unwrap();
    server.pass(3 * SECOND);
    // A later pointer is logged before the restore point, and this one after it.
    let (mut state, lost) = (state_of(&machine), WritePointer(bulk.0 + 1));
    state.published.apply(&Event::Finished { first: WritePointer(lost.0 + 1), count: 1 }).unwrap();
    let published = state_of(&restored(&state)).published;
    let writes_until = published.invalid_transaction(lost).unwrap().writes_until;
    assert_eq!(writes_until, state.published.time().plus_ms(24 * 3_600_000));
}

#[test]
fn restore_allows_for_the_clients_that_the_log_has_seen() {
    let machine = Machine::new();
    let (mut server, client) = machine.start_connected();
    server.clean(client, "tables/01/a");
    let mut early = state_of(&machine);
    let outcome = |state: &SavedState| {
        let machine = restored(state);
        let (mut server, client) = start(&machine);
        let is_held = state_of(&machine).published.first_held(Unregistered::Plain, |_| false).is_some();
        (blocked_s(&mut server, client), is_held)
    };
    assert_eq!(outcome(&early), (330, false));
    let (bulk, _) = server.begin_as(client, LONG);
    server.commit(client, bulk, &[]).unwrap();
    server.pass(3 * SECOND);
    let late = state_of(&machine);
    early.published.learn_from(Some(&late.published));
    assert_eq!([outcome(&early), outcome(&late)], [(24 * 3600 + 300, true); 2]);
}

#[test]
fn smaller_snapshot_age_waits_for_earlier_snapshots() {
    let mut machine = Machine::new();
    machine.options.snapshot_age_ms = 600_000;
    start(&machine).0.stop();
    machine.options.snapshot_age_ms = 1_000;
    // The second of these runs knows of the first one only from the log.
    start(&machine).0.stop();
    let (mut server, client) = start(&machine);
    server.pass(599 * SECOND);
    assert_eq!(server.clean_bound(client).visible, WritePointer(0));
    server.pass(4 * SECOND);
    assert_eq!(server.clean_bound(client).visible, server.state(client).read_pointer);
    server.stop();
    drop(server);
    let (mut server, client) = start(&machine);
    server.pass(3 * SECOND);
    assert_eq!(server.clean_bound(client).visible, server.state(client).read_pointer, "the old age has lapsed");
}

#[test]
fn visibility_bound_rises_through_frequent_crashes() {
    const RUN_SECS: u32 = 10;
    let machine = Machine::new();
    // For each run, the read pointer of its last snapshot.
    let mut read_pointers = Vec::new();
    for run in 0..30_usize {
        let (mut server, client) = start(&machine);
        server.pass(RUN_SECS * SECOND);
        // A crash loses the time since the last write.
        let tx = server.begin_registered(client, BeginOptions::default());
        server.commit(client, tx, &[]).unwrap();
        read_pointers.push(tx);
        let secs_ago = |secs: u32| run.checked_sub((secs / RUN_SECS) as usize).map(|earlier| read_pointers[earlier]);
        let visible = server.clean_bound(client).visible;
        assert!(visible <= secs_ago(60).unwrap_or_default(), "run {run} passes a snapshot that may be in use");
        assert!(visible >= secs_ago(90).unwrap_or_default(), "run {run} is stuck");
        assert!(state_of(&machine).published.start_samples().count() <= 6);
    }
}

#[test]
fn smaller_write_delay_waits_for_earlier_writers() {
    let mut machine = Machine::new();
    let (mut server, client) = start(&machine);
    let (survivor, _) = server.begin_as(client, timeout(200_000));
    server.stop();
    drop(server);
    machine.options.write_delay_ms = 1_000;
    let (mut server, client) = start(&machine);
    server.pass(100 * SECOND);
    server.invalidate(client, survivor);
    assert_eq!(blocked_s(&mut server, client), 400);
    server.pass(402 * SECOND);
    let (own, _) = server.begin(client);
    server.send_pointers(client, Op::Invalidate, own);
    server.clean(client, "a");
    assert_eq!(blocked_s(&mut server, client), 31);
}
