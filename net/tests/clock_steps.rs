//! Clock steps while a server runs, stops and starts: pointers never go back, and no request is delayed.

use std::time::Duration;

use crate::common::expecting;
use crate::common::harness::{FakeClock, Harness, Machine};
use seriatim_core::WritePointer;
use seriatim_net::{Clock, STEP_MS_MAX};
use seriatim_wire::{Reply, request};

const MS: Duration = Duration::from_millis(1);
const HOUR_MS: i64 = 3_600_000;
const YEARS_10_MS: i64 = 3_652 * 24 * HOUR_MS;
/// Maximum latency of any request.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A fault of the wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wall {
    Steps(i64),
    StandsStill,
}

const WALLS: [Wall; 7] = [
    Wall::Steps(-1_000),
    Wall::Steps(-HOUR_MS),
    Wall::Steps(-YEARS_10_MS),
    Wall::StandsStill,
    Wall::Steps(1_000),
    Wall::Steps(HOUR_MS),
    Wall::Steps(YEARS_10_MS),
];

impl Wall {
    fn happen(self, clock: &FakeClock) {
        println!("{self:?}");
        match self {
            Wall::Steps(ms) => clock.step_wall_ms(ms),
            Wall::StandsStill => clock.freeze_wall(true),
        }
    }
}

/// Begins and commits for two seconds: every pointer is greater than all before it, and every answer comes in time.
fn serve(harness: &mut Harness, greatest: &mut WritePointer) {
    let client = harness.connect(7);
    for _ in 0..20 {
        let asked = harness.now();
        let (tx, _) = harness.begin(client);
        assert!(tx > *greatest, "{tx} after {greatest}");
        *greatest = tx;
        harness.commit(client, tx, &["k"]).expect("there is no other writer");
        assert!(harness.now() - asked < WAIT_MAX);
        harness.pass(90 * MS);
    }
}

#[test]
fn pointers_follow_no_backward_or_large_forward_step() {
    for wall in WALLS {
        let machine = Machine::new();
        let (mut harness, mut greatest) = (machine.start(), WritePointer(0));
        serve(&mut harness, &mut greatest);
        let (before, since) = (greatest, harness.now());
        wall.happen(&machine.clock);
        serve(&mut harness, &mut greatest);
        let went_ms = greatest.ms_since_epoch() - before.ms_since_epoch();
        let passed_ms = (harness.now() - since).as_millis() as u64;
        match wall {
            Wall::Steps(ms) if ms > STEP_MS_MAX as i64 => {
                assert!(went_ms <= passed_ms + passed_ms / 100 + 1, "{went_ms} ms")
            }
            Wall::Steps(ms) if ms > 0 => assert!(went_ms >= ms as u64 && went_ms <= ms as u64 + passed_ms),
            _ => assert!(went_ms <= passed_ms, "{went_ms} ms"),
        }
    }
}

#[test]
fn clock_step_at_stop_reuses_no_pointer() {
    for wall in WALLS {
        let machine = Machine::new();
        let (mut harness, mut greatest) = (machine.start(), WritePointer(0));
        serve(&mut harness, &mut greatest);
        wall.happen(&machine.clock);
        let asked = harness.now();
        harness.pipeline.stop().expect("stops");
        assert!(harness.now() - asked < WAIT_MAX);
        drop(harness);
        serve(&mut machine.start(), &mut greatest);
    }
}

#[test]
fn clock_step_before_start_reuses_no_pointer() {
    for wall in WALLS {
        for is_clean in [true, false] {
            let machine = Machine::new();
            let (mut harness, mut greatest) = (machine.start(), WritePointer(0));
            serve(&mut harness, &mut greatest);
            if is_clean {
                harness.pipeline.stop().expect("stops");
            }
            drop(harness);
            wall.happen(&machine.clock);
            serve(&mut machine.start(), &mut greatest);
        }
    }
}

/// Starts the server, and stops it after one begin. Returns how far that pointer was behind the clock, in ms.
fn lag_of_a_run(machine: &Machine) -> i64 {
    let (mut harness, client) = machine.start_connected();
    let lag_ms = machine.clock.wall_ms() as i64 - harness.begin(client).0.ms_since_epoch() as i64;
    harness.pipeline.stop().expect("stops");
    lag_ms
}

#[test]
fn start_after_a_pause_follows_the_clock() {
    let machine = Machine::new();
    for days in [0, 8, 60, 299] {
        machine.clock.step_wall_ms(days * 24 * HOUR_MS);
        assert!(lag_of_a_run(&machine).abs() < 5_000, "{days} days");
    }
}

#[test]
fn start_with_a_clock_years_ahead_leaves_no_trace() {
    for ahead_ms in [365 * 24 * HOUR_MS, YEARS_10_MS] {
        let machine = Machine::new();
        lag_of_a_run(&machine);
        machine.clock.step_wall_ms(ahead_ms);
        for _ in 0..2 {
            assert!(lag_of_a_run(&machine) > ahead_ms - 5_000);
        }
        machine.clock.step_wall_ms(-ahead_ms);
        assert!(lag_of_a_run(&machine).abs() < 5_000);
    }
}

#[test]
fn clock_years_ahead_is_followed_once_it_is_accepted() {
    let mut machine = Machine::new();
    lag_of_a_run(&machine);
    machine.clock.step_wall_ms(YEARS_10_MS);
    lag_of_a_run(&machine);
    for accepts in [true, false] {
        machine.options.accept_clock = accepts;
        assert!(lag_of_a_run(&machine).abs() < 5_000);
    }
}

#[test]
fn corrected_clock_is_accepted_after_a_run_8_days_behind() {
    let (machine, mut greatest) = (Machine::new(), WritePointer(0));
    for days in [0, -8, 8] {
        machine.clock.step_wall_ms(days * 24 * HOUR_MS);
        let mut harness = machine.start();
        serve(&mut harness, &mut greatest);
        harness.pipeline.stop().expect("stops");
    }
}

/// This happens when some virtual machines migrate. A negative time difference must not crash the server.
#[test]
fn monotonic_step_back_causes_no_crash_or_delay() {
    let machine = Machine::new();
    let (mut harness, mut greatest) = (machine.start(), WritePointer(0));
    for back_ns in [1, 1_000, 1_000_000, 1_000_000_000, 5_000_000_000] {
        serve(&mut harness, &mut greatest);
        machine.clock.step_monotonic_ns(-back_ns);
    }
    harness.pipeline.stop().expect("stops");
    drop(harness);
    serve(&mut machine.start(), &mut greatest);
}

/// When a millisecond's pointers are used up, pointers run ahead of the clock.
#[test]
fn two_million_pointers_in_one_millisecond_are_unique() {
    const BLOCK_MAX: u64 = 1 << 20;
    let mut harness = Machine::new().start();
    let clients = [1, 2, 3, 4].map(|session| harness.connect(session));
    let small = (0..BLOCK_MAX / 1_024).map(|n| (clients[n as usize % 4], 1_024));
    let asked: Vec<_> = small
        .chain([(clients[0], BLOCK_MAX)])
        .map(|(client, count)| (client, harness.send(client, |out, id| request::timestamps(out, id, count))))
        .collect();
    harness.turn();
    let mut blocks: Vec<(u64, u64)> = asked
        .into_iter()
        .map(|(client, id)| {
            let block =
                harness.reply(client, id, expecting!(Reply::Timestamps(Ok(block)) => (block.first.0, block.count)));
            block.expect("timestamps wait for nothing")
        })
        .collect();
    assert_eq!(blocks.iter().map(|(_, count)| count).sum::<u64>(), 2 * BLOCK_MAX);
    blocks.sort_unstable();
    assert!(blocks.windows(2).all(|pair| pair[0].0 + pair[0].1 <= pair[1].0), "two blocks have pointers in common");
}
