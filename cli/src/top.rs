//! `seriatim top`: a server, live in a terminal. It shows what the page at the admin port shows, from the same numbers.

mod reading;
mod screen;
mod source;

use std::error::Error;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};

use reading::{Reading, Status};
use screen::Screen;
use seriatim_console::output::{Outcome, escape, stdout_result};
use seriatim_console::target::TargetArgs;
use source::Source;

/// The ports that are tried, in this order, if none is given.
const ADMIN_DEFAULT: &str = "127.0.0.1:7601";
const ADDR_DEFAULT: &str = "127.0.0.1:7600";

/// Watch a server, live
///
/// Shows rates, latencies, syncs, what is open and for how long, and what somebody has to look after. `q` ends it. Where the output
/// is no terminal, a line is printed for each look.
///
/// Latencies, syncs and conflicts come from the admin port only. Without --addr and --admin it tries 127.0.0.1:7601, then
/// 127.0.0.1:7600.
#[derive(Args)]
#[command(mut_arg("addr", |addr| addr.default_value("").hide_default_value(true)))]
pub struct TopArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The server's admin port, HOST:PORT, in place of --addr: adds latencies, syncs and conflicts. `seriatim serve` prints it
    #[arg(long, value_name = "ADDR")]
    admin: Option<String>,
    /// Seconds between two looks
    #[arg(long, value_name = "S", default_value_t = 1.0, value_parser = seconds)]
    every_secs: f64,
    /// End after so many looks
    #[arg(long, value_name = "N")]
    looks: Option<u64>,
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.1..=3600.0).contains(&seconds) => Ok(seconds),
        _ => Err("a number of seconds from 0.1 to 3600".to_owned()),
    }
}

/// The source that the arguments name, and its first sample.
fn open(args: &TopArgs) -> Result<(Source<'_>, Status), String> {
    fn sampled(mut source: Source<'_>) -> Result<(Source<'_>, Status), String> {
        source.look().map(|(status, _)| (source, status))
    }
    match (&args.admin, args.target.server.addr.as_str()) {
        (Some(admin), _) => sampled(Source::admin(admin)).map_err(|error| {
            format!("{error}; is this the admin port that `seriatim serve` prints? The client address goes with --addr")
        }),
        (None, "") => {
            sampled(Source::admin(ADMIN_DEFAULT)).or_else(|_| sampled(Source::client(ADDR_DEFAULT, &args.target)))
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
    let (mut screen, mut before, mut looks) = (Screen::new(source.address), (first, Instant::now()), 0);
    // The first one has nothing to be compared with: the next comes soon.
    let mut due = Instant::now() + every.min(Duration::from_millis(300));
    loop {
        terminal.draw(|frame| screen.draw(frame))?;
        if args.looks.is_some_and(|max| looks >= max) {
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
        looks += 1;
        match source.look() {
            Ok((told, oldest)) => {
                let at = Instant::now();
                screen.show(Reading::between(&before.0, &told, at - before.1), &told, oldest);
                before = (told, at);
            }
            Err(error) => screen.miss(error),
        }
    }
}

fn print_lines(args: &TopArgs, source: &mut Source<'_>, first: Status, every: Duration) -> Result<(), Box<dyn Error>> {
    let (mut before, mut at) = (first, Instant::now());
    for _ in 0..args.looks.unwrap_or(u64::MAX) {
        std::thread::sleep(every);
        let (told, _) = source.look()?;
        let reading = Reading::between(&before, &told, at.elapsed());
        (before, at) = (told, Instant::now());
        if let Err(error) = writeln!(io::stdout(), "{}", escape(&reading.line(&before))) {
            return stdout_result(Err(error));
        }
    }
    Ok(())
}
