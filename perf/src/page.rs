//! A self-contained HTML report of runs: latency against throughput, percentiles, the effect of open and invalid
//! transactions, a time series and a table.

mod chart;

use chart::{Chart, Line, XScale, YScale};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use seriatim_core::text::escape;
use seriatim_load::load::Kind;
use seriatim_load::report::{Latency, Report};

/// A chart has no more lines than this, so that they can be told apart.
const LINES_MAX: usize = 12;

/// The reason why a page could not be rendered.
#[derive(Debug, thiserror::Error)]
pub enum PageError {
    /// There is nothing to show.
    #[error("there is no run to show")]
    NoRuns,
    /// A chart was not drawn.
    #[error("draw a chart: {0}")]
    Drawing(String),
}

/// Renders the runs as HTML.
///
/// # Errors
/// See [`PageError`].
pub fn page(runs: &[Report]) -> Result<String, PageError> {
    let first = runs.first().ok_or(PageError::NoRuns)?;
    let mut pictures = Vec::new();
    for chart in charts(runs) {
        let lines = chart.lines.len();
        let left_out =
            (lines > LINES_MAX).then(|| format!("{LINES_MAX} of {lines} lines are shown; the table has all of them."));
        let chart = chart.few(LINES_MAX);
        pictures.push((chart.svg()?, chart, left_out));
    }
    let machine = &first.run.machine;
    let body = html! {
        h1 { "Seriatim under load" }
        p {
            (runs.len()) " runs, " (escape(&first.server.storage)) ". Seriatim " (escape(&first.server.version))
            @if !first.run.commit.is_empty() { ", built from " (escape(&first.run.commit)) }
            ", on " (machine.processors) " processors (" (escape(&machine.processor)) "), " (escape(&machine.kernel)) "."
        }
        @for (svg, chart, left_out) in &pictures {
            figure {
                (PreEscaped(svg))
                figcaption {
                    @if chart.lines.len() > 1 {
                        @for (color, name) in chart.legend() {
                            span.line { span style={ "background:" (color) } {} (name) } " "
                        }
                    }
                    @if let Some(left_out) = left_out { (left_out) }
                }
            }
        }
        (table(runs))
        h2 { "Commands to reproduce" }
        @for report in runs { pre { (escape(&report.run.command.join(" "))) } }
    };
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Seriatim under load" }
                style { (PreEscaped(STYLE)) }
            }
            body { (body) }
        }
    };
    Ok(page.into_string())
}

const STYLE: &str = "
body { font-family: sans-serif; max-width: 62rem; margin: 2rem auto; padding: 0 1rem; color: #222; background: #fff; }
figure { margin: 1.5rem 0; } svg { max-width: 100%; height: auto; } figcaption { color: #444; font-size: .9rem; }
.line { margin-right: 1rem; white-space: nowrap; }
.line span { display: inline-block; width: 1rem; height: .25rem; margin-right: .4rem; vertical-align: middle; }
.wide { overflow-x: auto; } table { border-collapse: collapse; font-size: .9rem; }
th, td { padding: .25rem .6rem; text-align: right; border-bottom: 1px solid #ddd; white-space: nowrap; }
th:first-child, td:first-child { text-align: left; }
.not-valid { color: #a00; } pre { white-space: pre-wrap; font-size: .8rem; background: #f6f6f6; padding: .5rem; }
";

/// The settings that distinguish a run from the others, without `except`; `None` if there are none.
fn distinction(run: &Report, runs: &[Report], except: &str) -> Option<String> {
    let all: Vec<_> = runs.iter().map(settings).collect();
    let differs = |own: &(&str, String)| own.0 != except && all.iter().any(|other| !other.contains(own));
    let own: Vec<String> =
        settings(run).into_iter().filter(differs).map(|(name, value)| format!("{name} {value}")).collect();
    (!own.is_empty()).then(|| own.join(", "))
}

/// Each run with its name.
fn named(runs: &[Report]) -> impl Iterator<Item = (String, &Report)> {
    let name = |number, run| distinction(run, runs, "").unwrap_or_else(|| format!("run {number}"));
    runs.iter().zip(1..).map(move |(run, number)| (name(number, run), run))
}

/// Name and value of every setting, in words.
fn settings(report: &Report) -> Vec<(&'static str, String)> {
    let kind = match report.kind {
        Kind::Tx => "transactions",
        Kind::Begin => "begins",
        Kind::Tso => "timestamps",
    };
    vec![
        ("load", kind.to_owned()),
        ("connections", report.connections.to_string()),
        ("depth", report.depth.to_string()),
        ("rate", report.rate.map_or("closed".to_owned(), |rate| rate.to_string())),
        ("writes", report.writes.to_string()),
        ("block", report.block.to_string()),
        ("zipf", report.zipf.map_or("none".to_owned(), |zipf| zipf.to_string())),
        ("read-only", report.read_only.to_string()),
        ("think ms", report.think_ms.to_string()),
        ("open", (report.held + report.rolling).to_string()),
        ("invalid", report.invalidated.to_string()),
        ("version", escape(&report.server.version).into_owned()),
        ("commit", escape(&report.run.commit).into_owned()),
        ("seed", report.seed.to_string()),
    ]
}

/// Returns a run's number of preloaded transactions of one kind.
type CountOf = fn(&Report) -> u32;

/// All charts for which the runs have enough data.
fn charts(runs: &[Report]) -> Vec<Chart> {
    const RATE: &str = "operations per second";
    let latency = |title: &str, x: &str, x_scale, lines| {
        let (title, x) = (title.to_owned(), x.to_owned());
        Chart { title, x, y: "latency, us".to_owned(), x_scale, y_scale: YScale::Logarithmic, lines }
    };
    // A closed loop sweeps the depth, an open loop the rate.
    let along = if runs.iter().any(|run| run.rate.is_some()) { "rate" } else { "depth" };
    let by_rate = |of: fn(Latency) -> f64| lines(runs, along, |run| Some((run.tx_per_s, of(run.tx_us?))));
    let mut charts = vec![
        latency("Median latency by throughput", RATE, XScale::Linear, by_rate(|of| of.p50)),
        latency("p99 by throughput", RATE, XScale::Linear, by_rate(|of| of.p99)),
        latency("Percentiles", "percentile", XScale::Percentiles, named(runs).map(percentiles).collect()),
    ];
    let counts: [(&str, CountOf); 2] = [("open", |run| run.held + run.rolling), ("invalid", |run| run.invalidated)];
    for (what, count) in counts {
        if runs.iter().all(|run| count(run) == count(&runs[0])) {
            continue;
        }
        // A logarithmic axis has no zero, so 0 is plotted at 1.
        let at = |run: &Report| f64::from(count(run).max(1));
        let (by, x) = (format!("by number of {what} transactions"), format!("transactions {what} beforehand"));
        let rates = lines(runs, what, |run| Some((at(run), run.tx_per_s)));
        let (title, y) = (format!("Throughput {by}"), RATE.to_owned());
        charts.push(Chart { title, x: x.clone(), y, x_scale: XScale::Counts, y_scale: YScale::Linear, lines: rates });
        let tails = lines(runs, what, |run| Some((at(run), run.tx_us?.p99)));
        charts.push(latency(&format!("p99 {by}"), &x, XScale::Counts, tails));
    }
    let seconds = named(runs).map(seconds).collect();
    charts.push(latency("p99 of each second", "seconds of the measured time", XScale::Linear, seconds));
    // A chart needs at least two points.
    charts.retain(|chart| chart.lines.iter().map(|line| line.points.len()).sum::<usize>() > 1);
    charts
}

/// The runs as lines, along one setting. The other settings name the lines.
fn lines(runs: &[Report], along: &str, point: impl Fn(&Report) -> Option<(f64, f64)>) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for run in runs {
        let Some(point) = point(run) else { continue };
        let name = distinction(run, runs, along).unwrap_or_else(|| "all".to_owned());
        match lines.iter_mut().find(|line| line.name == name) {
            Some(line) => line.points.push(point),
            None => lines.push(Line { name, points: vec![point] }),
        }
    }
    lines
}

/// Latency against 1 / (1 - quantile): 2 is the median, 10 is p90, 100 is p99.
fn percentiles((name, run): (String, &Report)) -> Line {
    let curve = run.tx_us_curve.iter().filter(|(quantile, _)| *quantile < 1.0);
    Line { name, points: curve.map(|(quantile, us)| (1.0 / (1.0 - quantile), *us)).collect() }
}

fn seconds((name, run): (String, &Report)) -> Line {
    Line { name, points: run.series.iter().filter_map(|second| Some((second.ended_after, second.p99_us?))).collect() }
}

fn table(runs: &[Report]) -> Markup {
    let us = |latency: Option<Latency>, of: fn(&Latency) -> f64| {
        latency.as_ref().map_or("".to_owned(), |latency| format!("{:.0}", of(latency)))
    };
    let cost = |cost: Option<f64>| cost.map_or("".to_owned(), |us| format!("{us:.2}"));
    html! {
        h2 { "Every run" }
        div.wide {
            table {
                tr {
                    @for name in [
                        "run", "connections", "depth", "rate", "open", "invalid", "operations/s", "conflicts", "errors",
                        "p50 us", "p99", "p99.9", "p99.99", "max", "client CPU us", "server CPU us",
                    ] { th { (name) } }
                }
                @for (name, report) in named(runs) {
                    tr.not-valid[!report.valid] title=[(!report.valid).then(|| escape(&report.invalid_because.join("; ")).into_owned())] {
                        td { (name) @if !report.valid { " (not valid)" } @if !report.complete { " (incomplete)" } }
                        td { (report.connections) }
                        td { (report.depth) }
                        td { @if let Some(rate) = report.rate { (rate) } }
                        td { (report.held + report.rolling) }
                        td { (report.invalidated) }
                        td { (format!("{:.0}", report.tx_per_s)) }
                        td { (report.conflicts) }
                        td { (report.errors.values().sum::<u64>()) }
                        td { (us(report.tx_us, |of| of.p50)) }
                        td { (us(report.tx_us, |of| of.p99)) }
                        td { (us(report.tx_us, |of| of.p999)) }
                        td { (us(report.tx_us, |of| of.p9999)) }
                        td { (us(report.tx_us, |of| of.max)) }
                        td { (cost(report.client_cpu_us_per_tx)) }
                        td { (cost(report.server_cpu_us_per_tx)) }
                    }
                }
            }
        }
    }
}
