//! A self-contained HTML report of runs: latency against throughput, percentiles, the effect of open and invalid
//! transactions, a time series and a table.

mod chart;

use std::collections::BTreeMap;

use maud::{DOCTYPE, Markup, PreEscaped, html};
use seriatim_core::text::escape;

use crate::load::Kind;
use crate::report::{Latency, Report};
use chart::{Chart, Line, XScale, YScale};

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
    let named = Named::all(runs);
    let mut pictures = Vec::new();
    for chart in charts(&named) {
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
        (table(&named))
        h2 { "Commands to reproduce" }
        @for run in &named { pre { (escape(&run.report.run.command.join(" "))) } }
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

/// A run, named by the settings that distinguish it from the others.
struct Named<'r> {
    report: &'r Report,
    /// Name and value of every setting, in words.
    settings: Vec<(&'static str, String)>,
    name: String,
}

impl<'r> Named<'r> {
    fn all(runs: &'r [Report]) -> Vec<Named<'r>> {
        let settings: Vec<_> = runs.iter().map(settings).collect();
        let differs = |place: usize| settings.iter().any(|other| other[place] != settings[0][place]);
        let name = |index: usize, own: &[(&str, String)]| {
            let distinct = own.iter().enumerate().filter(|(place, _)| differs(*place)).map(|(_, setting)| setting);
            let distinct: Vec<String> = distinct.map(|(name, value)| format!("{name} {value}")).collect();
            if distinct.is_empty() { format!("run {}", index + 1) } else { distinct.join(", ") }
        };
        let names: Vec<String> = settings.iter().enumerate().map(|(index, own)| name(index, own)).collect();
        let parts = runs.iter().zip(settings).zip(names);
        parts.map(|((report, settings), name)| Named { report, settings, name }).collect()
    }

    /// The name of the run's chart line: its distinguishing settings other than `along`.
    fn line(&self, along: &str, all: &[Named<'_>]) -> String {
        let differs = |place: usize| all.iter().any(|other| other.settings[place] != self.settings[place]);
        let own = self.settings.iter().enumerate().filter(|(place, (name, _))| *name != along && differs(*place));
        let own: Vec<String> = own.map(|(_, (name, value))| format!("{name} {value}")).collect();
        if own.is_empty() { "all".to_owned() } else { own.join(", ") }
    }
}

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
fn charts(runs: &[Named<'_>]) -> Vec<Chart> {
    // A closed loop sweeps the depth, an open loop the rate.
    let along = if runs.iter().any(|run| run.report.rate.is_some()) { "rate" } else { "depth" };
    let latency = |of: fn(&Latency) -> f64| {
        move |report: &Report| report.tx_us.as_ref().map(|latency| (report.tx_per_s, of(latency)))
    };
    let against = |title: &str, of: fn(&Latency) -> f64| Chart {
        title: title.to_owned(),
        x: "operations per second".to_owned(),
        y: "latency, us".to_owned(),
        x_scale: XScale::Linear,
        y_scale: YScale::Logarithmic,
        lines: lines(runs, along, latency(of)),
    };
    let mut charts =
        vec![against("Median latency by throughput", |of| of.p50), against("p99 by throughput", |of| of.p99)];
    charts.push(Chart {
        title: "Percentiles".to_owned(),
        x: "percentile".to_owned(),
        y: "latency, us".to_owned(),
        x_scale: XScale::Percentiles,
        y_scale: YScale::Logarithmic,
        lines: runs.iter().map(percentiles).collect(),
    });
    let counts: [(&str, CountOf); 2] =
        [("open", |report| report.held + report.rolling), ("invalid", |report| report.invalidated)];
    for (what, count) in counts {
        if runs.iter().all(|run| count(run.report) == count(runs[0].report)) {
            continue;
        }
        // A logarithmic axis has no zero, so 0 is plotted at 1.
        let at = move |report: &Report| f64::from(count(report).max(1));
        let chart = |title: String, y: &str, y_scale, lines| {
            let x = format!("transactions {what} beforehand");
            Chart { title, x, y: y.to_owned(), x_scale: XScale::Counts, y_scale, lines }
        };
        let rates = lines(runs, what, move |report| Some((at(report), report.tx_per_s)));
        charts.push(chart(
            format!("Throughput by number of {what} transactions"),
            "operations per second",
            YScale::Linear,
            rates,
        ));
        let tails = lines(runs, what, move |report| report.tx_us.map(|latency| (at(report), latency.p99)));
        charts.push(chart(format!("p99 by number of {what} transactions"), "latency, us", YScale::Logarithmic, tails));
    }
    charts.push(Chart {
        title: "p99 of each second".to_owned(),
        x: "seconds of the measured time".to_owned(),
        y: "latency, us".to_owned(),
        x_scale: XScale::Linear,
        y_scale: YScale::Logarithmic,
        lines: runs.iter().map(seconds).collect(),
    });
    // A chart needs at least two points.
    charts.retain(|chart| chart.lines.iter().map(|line| line.points.len()).sum::<usize>() > 1);
    charts
}

/// The runs as lines, along one setting.
fn lines(runs: &[Named<'_>], along: &str, point: impl Fn(&Report) -> Option<(f64, f64)>) -> Vec<Line> {
    let mut lines: BTreeMap<String, Vec<(f64, f64)>> = BTreeMap::new();
    let mut order = Vec::new();
    for run in runs {
        let Some(point) = point(run.report) else { continue };
        let name = run.line(along, runs);
        if !lines.contains_key(&name) {
            order.push(name.clone());
        }
        lines.entry(name).or_default().push(point);
    }
    order.into_iter().map(|name| Line { points: lines.remove(&name).unwrap_or_default(), name }).collect()
}

/// Latency against 1 / (1 - quantile): 2 is the median, 10 is p90, 100 is p99.
fn percentiles(run: &Named<'_>) -> Line {
    let curve = run.report.tx_us_curve.iter().filter(|(quantile, _)| *quantile < 1.0);
    Line { name: run.name.clone(), points: curve.map(|(quantile, us)| (1.0 / (1.0 - quantile), *us)).collect() }
}

fn seconds(run: &Named<'_>) -> Line {
    let seconds = run.report.series.iter();
    let points = seconds.filter_map(|second| Some((second.ended_after, second.p99_us?)));
    Line { name: run.name.clone(), points: points.collect() }
}

fn table(runs: &[Named<'_>]) -> Markup {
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
                @for Named { report, name, .. } in runs {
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
