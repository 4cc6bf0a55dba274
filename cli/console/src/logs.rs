//! Logging to stderr: text on a terminal, JSON for log collectors.

mod queue;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt};

use queue::LogQueue;

/// The variable with the log filter, such as `warn` or `info,seriatim_net=debug`.
const FILTER_VARIABLE: &str = "SERIATIM_LOG";

static AS_JSON: AtomicBool = AtomicBool::new(false);
static QUEUE: OnceLock<&LogQueue> = OnceLock::new();

/// How long a process that exits waits for stderr to take its last lines.
const DRAIN_WITHIN: Duration = Duration::from_secs(1);

/// Moves writes to stderr to a background thread, so that logging never blocks. Call [`drain`] before the process
/// exits.
pub fn write_in_background() -> io::Result<()> {
    // Duplicate the descriptor, so that a blocked write does not hold the lock of `io::stderr`.
    let out = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let queue: &LogQueue = Box::leak(Box::default());
    let report = |dropped| tracing::warn!(dropped, "log lines were dropped because stderr did not take them");
    std::thread::Builder::new().name("stderr".to_owned()).spawn(move || queue.write_to(out, report))?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Writes a line to stderr, in order with the log. A stderr that fails has no way to report that.
pub fn write_line(line: &str) {
    let _ = stderr().write_all(format!("{line}\n").as_bytes());
}

fn stderr() -> Box<dyn Write> {
    match QUEUE.get() {
        Some(queue) => Box::new(*queue),
        None => Box::new(io::stderr()),
    }
}

/// Waits briefly until queued lines are written.
pub fn drain() {
    QUEUE.get().inspect(|queue| queue.drain(DRAIN_WITHIN));
}

/// Lines that stderr did not take.
pub fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped())
}

/// True if log lines are JSON objects.
pub fn as_json() -> bool {
    AS_JSON.load(Ordering::Relaxed)
}

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum LogFormat {
    /// Text on a terminal, JSON elsewhere
    #[default]
    Auto,
    /// Human-readable text
    Text,
    /// One JSON object on each line
    Json,
}

/// Starts logging at `level` and above, unless `SERIATIM_LOG` sets another filter.
pub fn start(level: &str, format: LogFormat) {
    let asked = std::env::var(FILTER_VARIABLE).ok();
    // A bare word must be a level. The parser would take any other word for a module and silence the log.
    let is_clear =
        |asked: &&str| asked.split(',').all(|part| part.contains('=') || part.parse::<LevelFilter>().is_ok());
    let filter = asked.as_deref().filter(is_clear).and_then(|asked| asked.parse::<Targets>().ok());
    let is_unread = asked.is_some() && filter.is_none();
    // That library logs every failed attempt, without a rate limit. The announcer reports them instead.
    // The embedded store would report each of its files.
    // Its library would also call a compaction failed that has only given way. The store reports real failures itself.
    let default = format!("{level},zookeeper_client=error,fjall=warn,lsm_tree=warn,lsm_tree::compaction::worker=off");
    let filter = filter.unwrap_or_else(|| default.parse().expect("a valid default level"));
    let is_terminal = io::stderr().is_terminal();
    let as_json = format == LogFormat::Json || (format == LogFormat::Auto && !is_terminal);
    AS_JSON.store(as_json, Ordering::Relaxed);
    // Its own report of a failed write would go to the same stderr, and panic there.
    let lines = fmt::layer().log_internal_errors(false).with_writer(stderr);
    let layer = match as_json {
        true => lines.json().flatten_event(true).with_span_list(false).with_current_span(false).boxed(),
        // Honour the NO_COLOR convention.
        false => lines.with_ansi(is_terminal && std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty())).boxed(),
    };
    tracing_subscriber::registry().with(layer.with_filter(filter)).init();
    if is_unread {
        tracing::warn!(
            "{FILTER_VARIABLE} is invalid and ignored: use a filter such as `debug` or `info,seriatim_net=debug`"
        );
    }
}
