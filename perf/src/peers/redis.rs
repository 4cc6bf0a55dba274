//! Redis: `INCR` of one key, driven by `redis-benchmark`, and transactions in Lua.

mod lua;

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use seriatim_load::error::Error;

use self::lua::Lua;
use super::child::{self, Running as Child};
use super::{Measured, ONE_ID, ONE_ID_CHAINED, Pair, Running, Shape, TEN_IDS_CHAINED, TIMESTAMP};

const SERVER: &str = "redis-server";
const BENCHMARK: &str = "redis-benchmark";
const PACKAGE: &str = "redis-server";
/// Length of the calibration run, as a multiple of the operations in flight.
const PROBE_TURNS: u64 = 50;

pub(super) fn version() -> Result<String, Error> {
    child::version(BENCHMARK, "redis-tools")?;
    child::version(SERVER, PACKAGE)
}

pub(super) fn pairs() -> Vec<Pair> {
    vec![
        Pair {
            title: "Redis INCR, in memory",
            theirs: "INCR, in memory",
            ours: &[TIMESTAMP],
            start: || Redis::start(false),
        },
        Pair {
            title: "Redis INCR, synced",
            theirs: "INCR, synced each time",
            ours: &[TIMESTAMP, ONE_ID, ONE_ID_CHAINED],
            start: || Redis::start(true),
        },
        Pair {
            title: "Redis Lua, synced",
            theirs: "Lua chained begin + commit, 10 keys, synced",
            ours: &[TEN_IDS_CHAINED],
            start: || Ok(Box::new(Lua::load(serve(true)?)?)),
        },
    ]
}

/// Starts a server. If it is durable, it syncs its append-only file before each reply.
pub(super) fn serve(durable: bool) -> Result<Child, Error> {
    Child::start(SERVER, |directory: &Path, [port]: [u16; 1]| {
        let (directory, port) = (directory.to_string_lossy(), port.to_string());
        let settings = [
            ["--port", &port],
            ["--bind", "127.0.0.1"],
            ["--dir", &directory],
            ["--appendonly", if durable { "yes" } else { "no" }],
            ["--appendfsync", "always"],
            // A snapshot or rewrite forks a process, which would run on during Seriatim's round.
            ["--save", ""],
            ["--auto-aof-rewrite-percentage", "0"],
        ];
        settings.into_iter().flatten().map(str::to_owned).collect()
    })
}

struct Redis {
    child: Child,
    /// The shape and throughput of the last run.
    last: Option<(Shape, f64)>,
}

impl Redis {
    fn start(durable: bool) -> Result<Box<dyn Running>, Error> {
        Ok(Box::new(Redis { child: serve(durable)?, last: None }))
    }

    fn run(&self, shape: Shape, operations: u64) -> Result<Measured, Error> {
        let failed = |source| Error::Program { program: BENCHMARK, source };
        let [port, connections, depth, operations] =
            [u64::from(self.child.port), u64::from(shape.connections), u64::from(shape.depth), operations]
                .map(|number| number.to_string());
        let mut command = child::command(BENCHMARK);
        command.args(["-h", "127.0.0.1", "-p", &port, "-c", &connections, "-P", &depth, "-n", &operations]);
        command.args(["-t", "incr", "--csv"]).stdin(Stdio::null());
        let output = command.output().map_err(failed)?;
        let text = String::from_utf8_lossy(&output.stdout);
        measured(&text).ok_or_else(|| {
            let said = format!("{}: {text}{}", output.status, String::from_utf8_lossy(&output.stderr));
            failed(std::io::Error::other(format!("its report cannot be read: {said}")))
        })
    }
}

impl Running for Redis {
    /// `redis-benchmark` takes a count, not a duration, so the count is estimated from the previous run.
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error> {
        let in_flight = u64::from(shape.connections) * u64::from(shape.depth);
        let per_s = match self.last {
            Some((last, per_s)) if last == shape => per_s,
            _ => self.run(shape, in_flight * PROBE_TURNS)?.per_s,
        };
        let operations = ((per_s * side.as_secs_f64()) as u64).max(2 * in_flight);
        let measured = self.run(shape, operations)?;
        self.last = Some((shape, measured.per_s));
        Ok(measured)
    }
}

/// Parses `redis-benchmark --csv`: a header line and a line of values, all quoted.
fn measured(csv: &str) -> Option<Measured> {
    let cells = |line: &str| line.split(',').map(|cell| cell.trim_matches('"').to_owned()).collect::<Vec<_>>();
    let mut lines = csv.lines().skip_while(|line| !line.starts_with("\"test\"")).map(cells);
    let (names, values) = (lines.next()?, lines.next()?);
    let value = |name: &str| values.get(names.iter().position(|have| have == name)?)?.parse::<f64>().ok();
    let us = |name: &str| value(name).map(|ms| ms * 1e3);
    Some(Measured { per_s: value("rps")?, p50_us: us("p50_latency_ms")?, p99_us: us("p99_latency_ms")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_report_is_parsed_by_column_name() {
        let names = r#""test","rps","avg_latency_ms","min_latency_ms","p50_latency_ms","p95_latency_ms","p99_latency_ms","max_latency_ms""#;
        let values = r#""INCR","75757.58","0.203","0.040","0.207","0.271","0.303","0.655""#;
        let report = measured(&format!("WARNING: something\n{names}\n{values}\n")).unwrap();
        assert_eq!((report.per_s, report.p50_us.round(), report.p99_us.round()), (75_757.58, 207.0, 303.0));
        let unreadable = format!("{names}\n\"INCR\",\"many\"\n");
        for not_one in ["", "Could not connect to Redis", names, &unreadable] {
            assert_eq!(measured(not_one), None, "{not_one}");
        }
    }
}
