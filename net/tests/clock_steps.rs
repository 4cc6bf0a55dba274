//! Steps of the clocks, while a server serves, when it stops and when it starts: pointers never go back, and nobody waits.

use std::time::Duration;

use crate::common::harness::{FakeClock, House, Machine};
use seriatim_core::WritePointer;
use seriatim_net::{Clock, STEP_MS_MAX, StartError};
use seriatim_wire::{Reply, request};

const MS: Duration = Duration::from_millis(1);
const HOUR_MS: i64 = 3_600_000;
const YEARS_10_MS: i64 = 3_652 * 24 * HOUR_MS;
/// Nobody waits longer for anything.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// What the wall clock does.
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
fn serve(house: &mut House, greatest: &mut WritePointer) {
    let client = house.connect(7);
    for _ in 0..20 {
        let asked = house.now();
        let (tx, _) = house.begin(client);
        assert!(tx > *greatest, "{tx} after {greatest}");
        *greatest = tx;
        house.commit(client, tx, &["k"]).expect("nobody else writes");
        assert!(house.now() - asked < WAIT_MAX);
        house.pass(90 * MS);
    }
}

/// A clock that is years ahead is refused at the start. Then somebody sets it right.
fn start(machine: &Machine, wall: Wall) -> House {
    match (machine.try_start(), wall) {
        (Ok(house), _) => house,
        (Err(StartError::ClockAhead { ahead_days: 3_652 }), Wall::Steps(YEARS_10_MS)) => {
            machine.clock.step_wall_ms(-YEARS_10_MS);
            machine.start()
        }
        (Err(error), _) => panic!("{error}"),
    }
}

#[test]
fn a_server_that_serves_follows_no_step_back_and_no_large_step_forward() {
    for wall in WALLS {
        let machine = Machine::new();
        let (mut house, mut greatest) = (machine.start(), WritePointer(0));
        serve(&mut house, &mut greatest);
        let (before, since) = (greatest, house.now());
        wall.happen(&machine.clock);
        serve(&mut house, &mut greatest);
        let went_ms = greatest.ms_since_epoch() - before.ms_since_epoch();
        let passed_ms = (house.now() - since).as_millis() as u64;
        match wall {
            Wall::Steps(ms) if ms > STEP_MS_MAX as i64 => assert!(went_ms <= 2 * passed_ms, "{went_ms} ms"),
            Wall::Steps(ms) if ms > 0 => assert!(went_ms >= ms as u64 && went_ms <= ms as u64 + passed_ms),
            _ => assert!(went_ms <= passed_ms, "{went_ms} ms"),
        }
    }
}

#[test]
fn a_clock_that_steps_at_a_stop_brings_no_old_pointer() {
    for wall in WALLS {
        let machine = Machine::new();
        let (mut house, mut greatest) = (machine.start(), WritePointer(0));
        serve(&mut house, &mut greatest);
        wall.happen(&machine.clock);
        let asked = house.now();
        house.pipeline.stop().expect("stops");
        assert!(house.now() - asked < WAIT_MAX);
        drop(house);
        serve(&mut start(&machine, wall), &mut greatest);
    }
}

#[test]
fn a_clock_that_stepped_before_a_start_brings_no_old_pointer() {
    for wall in WALLS {
        for is_clean in [true, false] {
            let machine = Machine::new();
            let (mut house, mut greatest) = (machine.start(), WritePointer(0));
            serve(&mut house, &mut greatest);
            if is_clean {
                house.pipeline.stop().expect("stops");
            }
            drop(house);
            wall.happen(&machine.clock);
            serve(&mut start(&machine, wall), &mut greatest);
        }
    }
}

#[test]
fn a_clock_far_ahead_at_the_start_is_refused_unless_it_is_accepted() {
    let mut machine = Machine::new();
    let mut house = machine.start();
    house.pipeline.stop().unwrap();
    drop(house);
    machine.clock.step_wall_ms(8 * 24 * HOUR_MS);
    match machine.try_start::<seriatim_net::Honest>().map(|_| ()) {
        Err(StartError::ClockAhead { ahead_days: 8 }) => {}
        other => panic!("{other:?}"),
    }
    machine.options.accept_clock = true;
    let mut house = machine.start();
    let client = house.connect(7);
    assert!(house.begin(client).0.ms_since_epoch() >= machine.clock.wall_ms());
}

#[test]
fn corrected_clock_is_accepted_after_a_run_8_days_behind() {
    let (machine, mut greatest) = (Machine::new(), WritePointer(0));
    for days in [0, -8, 8] {
        machine.clock.step_wall_ms(days * 24 * HOUR_MS);
        let mut house = machine.start();
        serve(&mut house, &mut greatest);
        house.pipeline.stop().expect("stops");
    }
}

/// Some virtual machines are moved so, and a difference of two times must not be the end of a server.
#[test]
fn a_monotonic_clock_that_steps_back_ends_no_server_and_keeps_nobody_waiting() {
    let machine = Machine::new();
    let (mut house, mut greatest) = (machine.start(), WritePointer(0));
    for back_ns in [1, 1_000, 1_000_000, 1_000_000_000, 5_000_000_000] {
        serve(&mut house, &mut greatest);
        machine.clock.step_monotonic_ns(-back_ns);
    }
    house.pipeline.stop().expect("stops");
    drop(house);
    serve(&mut machine.start(), &mut greatest);
}

/// More than a millisecond has numbers for: they run ahead of the clock, and none comes twice.
#[test]
fn a_million_pointers_and_more_in_one_millisecond_are_all_different() {
    const BLOCK_MAX: u64 = 1 << 20;
    let machine = Machine::new();
    let mut house = machine.start();
    let clients = [1, 2, 3, 4].map(|session| house.connect(session));
    let small = (0..BLOCK_MAX / 1_024).map(|n| (clients[n as usize % 4], 1_024));
    let asked: Vec<_> = small
        .chain([(clients[0], BLOCK_MAX)])
        .map(|(client, count)| (client, house.send(client, |out, id| request::timestamps(out, id, count))))
        .collect();
    house.turn();
    let mut blocks: Vec<(u64, u64)> = asked
        .into_iter()
        .map(|(client, id)| {
            let block = house.reply(client, id, |reply| match reply {
                Reply::Timestamps(Ok(block)) => (block.first.0, block.count),
                other => panic!("{other:?}"),
            });
            block.expect("timestamps wait for nothing")
        })
        .collect();
    assert_eq!(blocks.iter().map(|(_, count)| count).sum::<u64>(), 2 * BLOCK_MAX);
    blocks.sort_unstable();
    assert!(blocks.windows(2).all(|pair| pair[0].0 + pair[0].1 <= pair[1].0), "two blocks have pointers in common");
}
