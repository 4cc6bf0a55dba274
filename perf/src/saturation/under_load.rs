//! The situations in which servers have as much load as they can take, or more.

use std::path::Path;
use std::thread;
use std::time::Duration;

use seriatim_load::error::Error;
use seriatim_load::load::Load;

use super::Run;
use super::callers::{Callee, Callers, Latencies};
use super::generator::{FRESH_KEYS, Side, WARM_UP};
use super::results::{Point, Target};
use super::servers::{Servers, Setup};
use crate::spread::Spread;

/// The loads of the curve, as multiples of the closed-loop rate.
const OFFERED: [f64; 8] = [0.1, 0.25, 0.5, 0.75, 1.0, 1.5, 2.0, 3.0];
/// The stall's place in its load, and its length. The last three seconds of the load are judged.
const STALL_AFTER: Duration = Duration::from_millis(2_400);
const STALL: Duration = Duration::from_millis(500);
const STALLED_LOAD_SECS: usize = 9;
/// A client that makes five transactions a second.
const RARE_CALLER: Callers = Callers { pause: Duration::from_millis(200), ..Callers::LONE };

const VARIANTS: [(&str, Setup); 3] =
    [("", Setup::OneServer), (", three members", Setup::ThreeMembers), (", table server", Setup::TableServer)];

/// New servers for each release.
fn sides<'r>(run: &Run<'r>, setup: Setup) -> Result<Vec<Side<'r>>, Error> {
    let start = |release| {
        Ok(Side { servers: Servers::start(release, setup, Path::new("."))?.with_own_processor()?, generator: release })
    };
    run.releases.iter().map(start).collect()
}

fn closed_loop_rate(side: &Side<'_>, length: Duration) -> Result<f64, Error> {
    Ok(side.drive(&side.closed_loop(length))?.tx_per_s)
}

/// Measures a ratio for each setup.
fn for_each_variant(
    run: &mut Run<'_>,
    title: &str,
    target: Target,
    ratio: impl Fn(&Side<'_>) -> Result<f64, Error>,
) -> Result<(), Error> {
    for (variant, setup) in VARIANTS {
        let sides = sides(run, setup)?;
        // The first load of a server also fills its memory and its cache.
        sides.iter().try_for_each(|side| closed_loop_rate(side, run.options.side).map(drop))?;
        let rounds = run.in_turns(&sides, &ratio)?;
        run.results.add(format!("{title}{variant}"), target, &rounds, |ratio| *ratio);
    }
    Ok(())
}

pub(super) fn overload(run: &mut Run<'_>) -> Result<(), Error> {
    let length = run.options.side;
    for_each_variant(run, "commits at three times the closed-loop rate, of that rate", Target::AtLeast(0.8), |side| {
        let capacity = closed_loop_rate(side, length)?;
        Ok(side.drive(&side.open_loop(3.0 * capacity, length))?.tx_per_s / capacity)
    })
}

pub(super) fn stall(run: &mut Run<'_>) -> Result<(), Error> {
    let (length, load_length) = (run.options.side, Duration::from_secs(STALLED_LOAD_SECS as u64));
    for_each_variant(run, "commits 4 to 6 s after a stall, of those offered", Target::AtLeast(0.95), |side| {
        let offered = 0.6 * closed_loop_rate(side, length)?;
        let (report, ()) = side.drive_beside(&side.open_loop(offered, load_length), || {
            thread::scope(|scope| {
                let caller = scope.spawn(|| RARE_CALLER.run(Callee::Seriatim(&side.servers), load_length));
                thread::sleep(STALL_AFTER);
                side.servers.stall(STALL)?;
                caller.join().expect("a caller does not panic").map(drop)
            })
        })?;
        let judged = report.series.iter().take(STALLED_LOAD_SECS).skip(STALLED_LOAD_SECS - 3);
        Ok(Spread::of(judged.map(|second| second.tx_per_s)).map_or(0.0, |rate| rate.median / offered))
    })
}

pub(super) fn backlog(run: &mut Run<'_>) -> Result<(), Error> {
    let length = run.options.side;
    let rounds = run.in_turns(&sides(run, Setup::OneServer)?, |side| {
        let load = Load { connections: 8, depth: 8_192, keys: FRESH_KEYS, ..side.closed_loop(length) };
        let alone = side.drive(&load)?;
        let (beside, _) =
            side.drive_beside(&load, || RARE_CALLER.run(Callee::Seriatim(&side.servers), WARM_UP + length))?;
        Ok(beside.tx_per_s / alone.tx_per_s)
    })?;
    let title = "rate of a backlog beside five transactions a second, to its rate alone";
    run.results.add(title, Target::AtLeast(0.9), &rounds, |ratio| *ratio);
    Ok(())
}

pub(super) fn neighbour(run: &mut Run<'_>) -> Result<(), Error> {
    let length = run.options.side;
    let light = Callers { pause: Duration::from_micros(1_500), is_beside_generator: true, ..Callers::LONE };
    let median = |times: Latencies| (times.begin.value_at_quantile(0.5) + times.commit.value_at_quantile(0.5)) as f64;
    let rounds = run.in_turns(&sides(run, Setup::OneServer)?, |side| {
        let measure = || light.run(Callee::Seriatim(&side.servers), length).map(median);
        let alone = measure()?;
        let load = Load { depth: 1_024, keys: FRESH_KEYS, ..side.closed_loop(length + WARM_UP) };
        let (_, beside) = side.drive_beside(&load, || {
            thread::sleep(WARM_UP);
            measure()
        })?;
        Ok(beside / alone)
    })?;
    let title = "a light client's latency beside a saturating one, to its own alone";
    run.results.add(title, Target::AtMost(5.0), &rounds, |ratio| *ratio);
    Ok(())
}

/// All releases are offered the same loads, which follow from today's closed-loop rate.
pub(super) fn curve(run: &mut Run<'_>) -> Result<(), Error> {
    let (length, sides) = (run.options.side, sides(run, Setup::OneServer)?);
    let capacity = run.in_turns(&sides, |side| closed_loop_rate(side, length))?;
    let capacity = Spread::of(capacity.sides[0].iter().copied()).expect("at least one round").median;
    for share in OFFERED {
        let rounds = run.in_turns(&sides, |side| side.drive(&side.open_loop(share * capacity, length)))?;
        run.results.curve.push(Point::of(share, share * capacity, &rounds));
    }
    Ok(())
}
