//! `seriatim feed follow`: prints the transactions of a database, and acknowledges those that were delivered.
//!
//! It handles no signal: an acknowledgement always comes after the delivery, so a kill at any moment only repeats lines.

use std::error::Error;
use std::io;
use std::mem::replace;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use seriatim_console::output::{EXIT_FAILED, Outcome, chain, escape, print_error, quoted, stdout_result};
use seriatim_core::feed::FeedError;
use seriatim_database::stores::{DatabaseArgs, History};
use seriatim_kv::{FeedPosition, FollowOptions, Follower, StoreName};

use super::delivery::Delivery;
use super::line::Line;

/// The interval of acknowledgements, and of attempts while the sequencer is down.
const CHECK_EVERY: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct FollowArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Start after this position, from an earlier line [default: the holder's position, or the end of the feed]
    #[arg(long, value_name = "POSITION")]
    from: Option<FeedPosition>,
    /// Have the sequencer keep the entries under this name until they are acknowledged, within its limits for consumers.
    /// A line is acknowledged once it is synced to a file, or a second after a pipe's reader has taken it
    #[arg(long, value_name = "NAME", value_parser = holder_name)]
    holder: Option<StoreName>,
    /// Acknowledge only the position of --from; the consumer runs `seriatim feed ack` for later ones
    #[arg(long, requires = "holder")]
    manual_ack: bool,
    /// Exit at the end of the feed, instead of waiting for more
    #[arg(long)]
    once: bool,
    /// Print all keys, values and payloads in hexadecimal, not only those that are not text
    #[arg(long)]
    hex: bool,
    /// Seconds without a transaction after which a progress line is printed
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    progress_secs: u32,
    /// Output format
    #[arg(short = 'o', long = "output", value_name = "FORMAT", value_parser = ["json"], default_value = "json")]
    _format: String,
}

fn holder_name(text: &str) -> Result<StoreName, String> {
    crate::store::name(text).map_err(|why| why.replace("a store name", "a holder's name"))
}

/// Runs the command.
pub fn run(args: &FollowArgs) -> Outcome {
    let db = args.database.place()?.open(History::ReadOnly)?;
    let options = FollowOptions { holder: args.holder.clone(), after: args.from, limits: None };
    let followed = || {
        let mut follower = db.follow(options)?.accept_drops();
        let end = args.once.then(|| db.follow(FollowOptions::default())).transpose()?.map(|it| it.position());
        follow(args, &mut follower, end)
    };
    let Err(error) = followed() else { return Ok(ExitCode::SUCCESS) };
    match error.downcast::<io::Error>() {
        Ok(error) => stdout_result(Err(*error)).map(|()| ExitCode::SUCCESS),
        Err(error) if let Some(next) = after_gap(error.as_ref()) => {
            print_error(Box::<dyn Error>::from(format!("{}: {next}", chain(error.as_ref()))).as_ref());
            Ok(ExitCode::from(EXIT_FAILED))
        }
        Err(error) => match error.downcast_ref() {
            Some(seriatim_kv::Error::Feed(FeedError::WrongKind(name))) => {
                Err(format!("{} is the name of a store: choose another for --holder", quoted(name.as_str())).into())
            }
            _ => Err(error),
        },
    }
}

/// The next step, if the feed cannot go on from the consumer's position.
fn after_gap(error: &(dyn Error + 'static)) -> Option<&'static str> {
    let Some(seriatim_kv::Error::Feed(error)) = error.downcast_ref() else { return None };
    Some(match error {
        FeedError::BeforeTail { .. } => "copy the tables again, or accept the gap and pass that position to --from",
        FeedError::Dropped { .. } => {
            "pass your own last position to --from, unless it is before that one; otherwise run `seriatim feed \
             remove-consumer` and copy the tables again, or accept the gap and pass that position to --from"
        }
        FeedError::Forked { .. } => {
            "undo the effects after that position and pass it to --from, or copy the tables again"
        }
        FeedError::Restored { .. } => "copy the tables again, or accept that and pass that position to --from",
        FeedError::Ahead { .. } | FeedError::UnknownTimeline(_) => {
            "check the position, the stores and the sequencer. After `seriatim tables restore`, copy the tables again"
        }
        _ => return None,
    })
}

/// Prints the transactions up to `end`, or for ever.
fn follow(args: &FollowArgs, follower: &mut Follower, end: Option<FeedPosition>) -> Result<(), Box<dyn Error>> {
    // The first poll shows whether the position is valid, before anything is printed or acknowledged.
    let (mut out, start) = (Delivery::to_stdout()?, follower.position());
    let mut batch = follower.poll(Duration::ZERO)?;
    args.from.map(|from| follower.acknowledge(from)).transpose()?;
    out.write([Line::progress(start)], None)?;
    // Progress lines count too: entries that print nothing would otherwise age until the holder is dropped.
    let (acknowledges, mut newest) = (args.holder.is_some() && !args.manual_ack, start);
    let mut to_acknowledge =
        |position| (acknowledges && replace(&mut newest, position) != position).then_some(position);
    let (mut printed, mut checked, mut delivered) = (Instant::now(), Instant::now(), None);
    loop {
        if let Some(last) = batch.last() {
            let lines = batch.iter().map(|committed| Line::transaction(committed, args.hex));
            out.write(lines, to_acknowledge(last.position))?;
            printed = Instant::now();
        } else if printed.elapsed().as_secs() >= args.progress_secs.into() {
            out.write([Line::progress(follower.position())], to_acknowledge(follower.position()))?;
            printed = Instant::now();
        }
        if end.is_some_and(|end| batch.is_empty() || follower.position().csn >= end.csn) {
            break;
        }
        if checked.elapsed() >= CHECK_EVERY {
            (delivered, checked) = (out.check()?.or(delivered), Instant::now());
            if let Some(position) = delivered
                && outlast(args, follower.acknowledge(position))?.is_some()
            {
                delivered = None;
            }
        }
        let wait = if args.once { Duration::ZERO } else { CHECK_EVERY.saturating_sub(checked.elapsed()) };
        batch = outlast(args, follower.poll(wait))?.unwrap_or_default();
    }
    out.write([Line::progress(follower.position())], to_acknowledge(follower.position()))?;
    // A pipe's reader gets its full time since the last check.
    let mut pause = if out.is_file() { Duration::ZERO } else { CHECK_EVERY.saturating_sub(checked.elapsed()) };
    while !out.is_complete() {
        thread::sleep(replace(&mut pause, CHECK_EVERY));
        out.check()?.map(|position| follower.acknowledge(position)).transpose()?;
    }
    Ok(())
}

/// `None`, after a warning and a pause, for an error that a command which keeps running waits out.
fn outlast<T>(args: &FollowArgs, result: Result<T, seriatim_kv::Error>) -> Result<Option<T>, seriatim_kv::Error> {
    match result {
        Err(error) if error.is_retryable() && !args.once => {
            tracing::warn!("following the feed failed and will be tried again: {}", escape(&chain(&error)));
            thread::sleep(CHECK_EVERY);
            Ok(None)
        }
        result => result.map(Some),
    }
}
