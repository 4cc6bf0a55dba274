//! `seriatim top`: a terminal dashboard with the same data as the admin port's live page.
//!
//! | file | job |
//! |---|---|
//! | `top/source.rs` | takes samples from an admin port or a client port, of a sequencer or a table server |
//! | `top/reading.rs` | a sample, and the rates between two |
//! | `top/tables.rs` | the further reports of a table server, as lists |
//! | `top/screen.rs`, `top/panels.rs` | draw the screen, and those lists |

mod panels;
mod reading;
mod screen;
mod source;
pub mod tables;

use std::error::Error;
use std::io::{self, IsTerminal, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};

use reading::{Reading, Status};
use screen::Screen;
use seriatim_console::output::{Outcome, escape, stdout_result};
use seriatim_console::target::{TABLE_SERVER_ADDRESS, TargetArgs};
use source::Source;

/// The ports that are tried, in this order, if none is given.
const ADMIN_DEFAULTS: [&str; 2] = ["127.0.0.1:7601", "127.0.0.1:7651"];
const ADDR_DEFAULTS: [&str; 2] = ["127.0.0.1:7600", TABLE_SERVER_ADDRESS];

/// Monitor a server in the terminal
///
/// Shows rates, latencies, the oldest open transactions and alarms. For a table server it also shows the tables, the most
/// contended keys, the consumers, the stores and the last backup; names need an admin token if the server has tokens.
/// Press `q` to quit. If the output is not a terminal, it prints one line per sample.
///
/// A sequencer reports latencies, syncs and conflicts only on its admin port. Without --addr and --admin it tries the
/// default ports on 127.0.0.1: the admin ports 7601 and 7651, and then 7600 and 7650.
#[derive(Args)]
#[command(mut_arg("addr", |addr| addr.default_value("").hide_default_value(true)))]
pub struct TopArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The server's admin port, HOST:PORT, in place of --addr. The server prints it at its start. It gets a token only on loopback
    #[arg(long, value_name = "ADDR")]
    admin: Option<String>,
    /// Seconds between samples
    #[arg(long, value_name = "S", default_value_t = 1.0, value_parser = seconds)]
    every_secs: f64,
    /// Exit after N samples [default: run until interrupted]
    #[arg(long, value_name = "N")]
    samples: Option<u64>,
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.1..=3600.0).contains(&seconds) => Ok(seconds),
        _ => Err("expected a number of seconds from 0.1 to 3600".to_owned()),
    }
}

/// The source that the arguments name, and its first sample.
fn open(args: &TopArgs) -> Result<(Source<'_>, Status), String> {
    fn sampled(mut source: Source<'_>) -> Result<(Source<'_>, Status), String> {
        source.sample().map(|(status, _)| (source, status))
    }
    // A token file that cannot be read is a mistake, whichever port answers.
    args.target.server.credentials().map_err(|error| error.to_string())?;
    match (&args.admin, args.target.server.addr.as_str()) {
        (Some(admin), _) => sampled(Source::admin(admin, &args.target)).map_err(|error| {
            format!("{error}; is this the admin port that the server prints? The client address goes with --addr")
        }),
        (None, "") => {
            let admin_ports = ADMIN_DEFAULTS.map(|address| Source::admin(address, &args.target));
            if let Some(found) = admin_ports.into_iter().find_map(|source| sampled(source).ok()) {
                return Ok(found);
            }
            let [sequencer, tables] = ADDR_DEFAULTS;
            let is_listening = |address: &str| TcpStream::connect(address).is_ok();
            match [sequencer, tables].into_iter().find(|address| is_listening(address)) {
                Some(address) => sampled(Source::client(address, &args.target)),
                None => Err(format!(
                    "no server is listening at {sequencer} or {tables}: start a server with `seriatim tables serve` or \
                     `seriatim serve`, or give its address with --addr"
                )),
            }
        }
        (None, address) => sampled(Source::client(address, &args.target)),
    }
}

/// Runs the command.
pub fn run(args: &TopArgs) -> Outcome {
    let (mut source, first) = open(args)?;
    let every = Duration::from_secs_f64(args.every_secs);
    match io::stdout().is_terminal() {
        true => ratatui::run(|terminal| watch(args, &mut source, first, every, terminal))?,
        false => print_lines(args, &mut source, first, every)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn watch(
    args: &TopArgs,
    source: &mut Source<'_>,
    first: Status,
    every: Duration,
    terminal: &mut ratatui::DefaultTerminal,
) -> io::Result<()> {
    let (mut screen, mut before, mut samples) = (Screen::new(source.address), (first, Instant::now()), 0);
    // Rates need two samples, so take the second one early.
    let mut due = Instant::now() + every.min(Duration::from_millis(300));
    loop {
        terminal.draw(|frame| screen.draw(frame))?;
        if args.samples.is_some_and(|max| samples >= max) {
            return Ok(());
        }
        if event::poll(due.saturating_duration_since(Instant::now()))? {
            match event::read()? {
                Event::Key(key) if matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) => return Ok(()),
                Event::Key(key) if key.code == KeyCode::Char('c') && key.modifiers == KeyModifiers::CONTROL => {
                    return Ok(());
                }
                _ => continue,
            }
        }
        due = Instant::now() + every;
        samples += 1;
        match source.sample() {
            Ok((status, oldest)) => {
                let at = Instant::now();
                screen.show(Reading::between(&before.0, &status, at - before.1), &status, oldest);
                before = (status, at);
            }
            Err(error) => screen.miss(error),
        }
    }
}

fn print_lines(args: &TopArgs, source: &mut Source<'_>, first: Status, every: Duration) -> Result<(), Box<dyn Error>> {
    let (mut before, mut at) = (first, Instant::now());
    for _ in 0..args.samples.unwrap_or(u64::MAX) {
        std::thread::sleep(every);
        let (status, _) = source.sample()?;
        let reading = Reading::between(&before, &status, at.elapsed());
        (before, at) = (status, Instant::now());
        if let Err(error) = writeln!(io::stdout(), "{}", escape(&reading.line(&before))) {
            return stdout_result(Err(error));
        }
    }
    Ok(())
}
