//! Text output of a run: the progress line and the result table.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use seriatim_console::output::{escape, write_stderr};
use seriatim_load::{Kind, Latency, Moment, Phase, Report};

/// A progress line on the terminal, redrawn every second.
pub struct Progress {
    is_shown: bool,
    /// Number of this run and the total, in a sweep.
    run: Option<(usize, usize)>,
    last: (Duration, u64),
}

impl Default for Progress {
    fn default() -> Progress {
        Progress::new()
    }
}

impl Progress {
    pub fn new() -> Progress {
        Progress { is_shown: io::stderr().is_terminal(), run: None, last: (Duration::ZERO, 0) }
    }

    /// Progress of one run of a sweep.
    pub fn of(run: usize, runs: usize) -> Progress {
        Progress { run: Some((run, runs)), ..Progress::new() }
    }

    pub fn show(&mut self, moment: &Moment) {
        let (elapsed, commits) = self.last;
        self.last = (moment.elapsed, moment.commits);
        if !self.is_shown {
            return;
        }
        let percent = (100.0 * moment.elapsed.as_secs_f64() / moment.planned.as_secs_f64().max(1e-9)).min(100.0);
        let rate = (moment.commits - commits) as f64 / (moment.elapsed - elapsed).as_secs_f64();
        let phase = match moment.phase {
            Phase::WarmUp => "  warming up",
            Phase::Measured => "",
            Phase::Draining => "  draining",
        };
        let elapsed = moment.elapsed.as_secs();
        let rate = thousands(rate as u64);
        let (conflicts, errors) = (moment.conflicts, moment.errors);
        let slow = moment.p99_us.map(|us| format!("p99 {us:.0} us  ")).unwrap_or_default();
        let run = self.run.map(|(run, runs)| format!("run {run} of {runs}  ")).unwrap_or_default();
        write_stderr(&format!(
            "\r\x1b[K{run}{elapsed:4} s {percent:3.0} %  {rate}/s  {slow}{conflicts} conflicts  {errors} errors{phase}"
        ));
    }

    pub fn clear(&self) {
        if self.is_shown && self.last.0 > Duration::ZERO {
            write_stderr("\r\x1b[K");
        }
    }
}

/// Writes the result table.
pub fn write_text(report: &Report, out: &mut dyn Write) -> io::Result<()> {
    let Report { measured_secs, server, .. } = report;
    let durable = if report.durable { "durable" } else { "NOT durable" };
    let broken_off = if report.complete { "" } else { ", ended early" };
    writeln!(out, "{}", describe_load(report))?;
    writeln!(
        out,
        "seriatim {}, {}, {durable}; {measured_secs:.2} s measured{broken_off}",
        escape(&server.version),
        escape(&server.storage)
    )?;
    for reason in &report.invalid_because {
        writeln!(out, "NOT VALID: {reason}")?;
    }
    writeln!(out)?;
    let what = match report.kind {
        Kind::Tx => "transactions",
        Kind::Begin => "begins",
        Kind::Tso => "blocks",
    };
    writeln!(out, "  {what:<14} {:>13} /s", thousands(report.tx_per_s as u64))?;
    if report.kind == Kind::Tso {
        let timestamps = report.tx_per_s * f64::from(report.block);
        writeln!(out, "  {:<14} {:>13} /s", "timestamps", thousands(timestamps as u64))?;
    }
    let tried = report.commits + report.begins + report.conflicts + report.errors.values().sum::<u64>();
    let counts = match report.kind {
        Kind::Tx => [("commits", report.commits), ("conflicts", report.conflicts)].to_vec(),
        Kind::Begin | Kind::Tso => [(what, report.begins)].to_vec(),
    };
    for (name, count) in counts {
        writeln!(out, "  {name:<14} {:>13}  {:.3} %", thousands(count), percent(count, tried))?;
    }
    for (kind, count) in &report.errors {
        writeln!(out, "  {kind:<14} {:>13}  {:.3} %", thousands(*count), percent(*count, tried))?;
    }
    if report.not_started > 0 {
        let not_started = thousands(report.not_started);
        writeln!(out, "  {:<14} {not_started:>13}  the server did not keep up with the rate", "not started")?;
    }
    writeln!(out)?;
    let names = ["p50", "p90", "p99", "p99.9", "p99.99", "max"].map(|name| format!(" {name:>9}")).concat();
    writeln!(out, "  latency, us   {names}")?;
    // A closed loop has no schedule, so service time equals total time.
    let (service, late) = (report.service_us.filter(|_| report.rate.is_some()), report.late_us);
    let (commit, begin) = (report.commit_us, report.begin_us);
    for (name, latency) in
        [("begin", begin), ("commit", commit), ("whole", report.tx_us), ("service", service), ("late", late)]
    {
        if let Some(Latency { p50, p90, p99, p999, p9999, max, .. }) = latency {
            let values = [p50, p90, p99, p999, p9999, max].map(|us| format!(" {us:>9.1}")).concat();
            writeln!(out, "  {name:<14}{values}")?;
        }
    }
    writeln!(out)?;
    let costs = [
        ("reply bytes", report.bytes_per_begin, "begin"),
        ("client CPU, us", report.client_cpu_us_per_tx, "operation"),
        ("server CPU, us", report.server_cpu_us_per_tx, "operation"),
    ];
    for (name, cost, of) in costs {
        if let Some(cost) = cost {
            writeln!(out, "  {name:<14} {cost:>13.2}  per {of}")?;
        }
    }
    Ok(())
}

/// The load in one line.
fn describe_load(report: &Report) -> String {
    let Report { connections, depth, writes, keys, seed, .. } = report;
    let mut asked = match report.rate {
        None => format!("{connections} connections x {depth} in flight"),
        Some(rate) => format!("{rate} a second, {:?} arrivals, over {connections} connections", report.arrival),
    };
    match report.kind {
        Kind::Tx => asked.push_str(&format!(", {writes} of {keys} keys each")),
        Kind::Begin => asked.push_str(", begins only"),
        Kind::Tso => asked.push_str(&format!(", blocks of {} timestamps", report.block)),
    }
    let extras = [("held open", report.held), ("rolling", report.rolling), ("invalid", report.invalidated)];
    for (name, count) in extras.into_iter().filter(|(_, count)| *count > 0) {
        asked.push_str(&format!(", {count} {name}"));
    }
    if report.recorded > 0 {
        asked.push_str(&format!(", atomic batches of {} bytes", report.recorded));
    }
    asked.push_str(&format!(", seed {seed}"));
    asked
}

fn percent(part: u64, of: u64) -> f64 {
    100.0 * part as f64 / of.max(1) as f64
}

/// Formats a number with spaces as thousands separators.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() * 4 / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(' ');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_separated() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(thousands), ["0", "999", "1 000", "1 234 567"]);
    }
}
