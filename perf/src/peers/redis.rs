//! Redis: `INCR` of one key, driven by `redis-benchmark`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::child::{self, Running as Child};
use super::{Measured, Pair, Running, Shape, one_write, timestamps};
use crate::error::Error;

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
    let pair = |theirs, ours, load, start| Pair { theirs, ours, load, start };
    vec![
        pair("INCR, in memory", "timestamp, never again", timestamps(), || Redis::start(false)),
        pair("INCR, synced each time", "timestamp, never again", timestamps(), || Redis::start(true)),
        pair("INCR, synced each time", "begin + durable commit", one_write(), || Redis::start(true)),
    ]
}

struct Redis {
    child: Child,
    /// The shape and throughput of the last run.
    last: Option<(Shape, f64)>,
}

impl Redis {
    fn start(durable: bool) -> Result<Box<dyn Running>, Error> {
        let child = Child::start(SERVER, |directory: &Path, [port]: [u16; 1]| {
            let directory = directory.to_string_lossy();
            let port = port.to_string();
            // No RDB snapshots. The append-only file, if enabled, is synced before each reply.
            let settings = ["--port", &port, "--bind", "127.0.0.1", "--dir", &directory, "--save", ""];
            let log = if durable { ["--appendonly", "yes"] } else { ["--appendonly", "no"] };
            settings.into_iter().chain(log).chain(["--appendfsync", "always"]).map(str::to_owned).collect()
        })?;
        Ok(Box::new(Redis { child, last: None }))
    }

    fn run(&self, shape: Shape, operations: u64) -> Result<Measured, Error> {
        let failed = |source| Error::Program { program: BENCHMARK, source };
        let [port, connections, depth, operations] =
            [u64::from(self.child.port), u64::from(shape.connections), u64::from(shape.depth), operations]
                .map(|number| number.to_string());
        let mut command = Command::new(BENCHMARK);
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
