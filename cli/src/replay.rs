//! `seriatim replay`: applies writes that were recorded with their commit and left by those who recorded them.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use seriatim_client::Client;
use seriatim_core::WritePointer;
use seriatim_kv::{AnyStore, Db, Durability, Replayed, StoreName};
use seriatim_wire::BatchInfo;
use signal_hook::consts::{SIGINT, SIGTERM};

use seriatim_console::output::{Outcome, OutputArgs, chain, escape};
use seriatim_console::small_file;
use seriatim_console::target::TargetArgs;

/// How long it waits when there is nothing to do, or nobody to ask.
const PAUSE: Duration = Duration::from_millis(500);
/// Longer than what was recorded last is left to whoever did.
const QUIET: Duration = Duration::from_secs(10);
/// Between two attempts to reach a store that was down.
const REACH_AGAIN: Duration = Duration::from_secs(10);
/// Batches that are looked through in the end.
const LIST_MAX: u32 = 1_000;

/// Which stores, and for how long.
#[derive(Args)]
#[command(group = clap::ArgGroup::new("which").required(true).multiple(true))]
pub struct ReplayArgs {
    /// A store and the name under which batches write to it: NAME=redis://HOST:PORT or NAME=postgres://USER@HOST/DATABASE. Name those
    /// that are to be written to. Whoever may list processes sees it: an address with a password belongs into a file (--stores)
    #[arg(long = "store", value_name = "NAME=URL", group = "which")]
    given: Vec<String>,
    /// A TOML file that names stores, each in a line like bern = "redis://127.0.0.1:6379"
    #[arg(long = "stores", value_name = "FILE", group = "which")]
    file: Option<PathBuf>,
    /// End when nothing was handed out for 10 s, in place of waiting for more
    #[arg(long)]
    once: bool,
    /// Take stores that may forget in a power cut what they have acknowledged
    #[arg(long)]
    accept_volatile: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Default, Serialize)]
struct Report {
    committed: u64,
    /// Attempts that a store did not take.
    failed: u64,
}

/// A store as it is named on the command line.
pub fn store(text: &str) -> Result<(StoreName, String), String> {
    let (name, address) = text
        .split_once('=')
        .filter(|(name, _)| !name.contains("://"))
        .ok_or("a store is given as NAME=URL, as in bern=redis://127.0.0.1:6379")?;
    Ok((StoreName::new(name).map_err(|error| error.to_string())?, address.to_owned()))
}

/// The stores that a file names. What is wrong with it is said without its text: that may hold a password.
fn stores_in(file: &Path) -> Result<Vec<(StoreName, String)>, Box<dyn Error>> {
    let text =
        small_file::read_text(file).map_err(|error| format!("read the stores in {}: {error}", file.display()))?;
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let line = error.span().and_then(|span| text.get(..span.start)).map_or(1, |before| before.split('\n').count());
        format!("the stores in {}, line {line}: {}", file.display(), error.message())
    })?;
    if table.is_empty() {
        return Err(format!("{} names no store", file.display()).into());
    }
    let store = |(name, address): (String, toml::Value)| match (StoreName::new(&name), address) {
        (Ok(name), toml::Value::String(address)) => Ok((name, address)),
        (Err(error), _) => Err(format!("{}: {error}", file.display()).into()),
        (Ok(_), _) => {
            let like = format!("{} = \"redis://127.0.0.1:6379\"", escape(&name));
            Err(format!("{}: a store is a name and its address, as in {like}", file.display()).into())
        }
    };
    table.into_iter().map(store).collect()
}

/// Applies what there is, until it is told to end.
pub fn run(args: &ReplayArgs) -> Outcome {
    // Not a value parser: clap would quote the value, and with it a password.
    let given: Result<Vec<_>, _> = args.given.iter().map(|text| store(text)).collect();
    let mut stores = given.unwrap_or_else(|why| {
        clap::Error::raw(clap::error::ErrorKind::ValueValidation, format!("--store: {why}\n")).exit()
    });
    if let Some(file) = &args.file {
        stores.extend(stores_in(file)?);
    }
    let names: BTreeSet<&StoreName> = stores.iter().map(|(name, _)| name).collect();
    if names.len() < stores.len() {
        let why = "two stores have the same name, and a batch is for one of them\n";
        clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, why).exit();
    }
    let ended = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, ended.clone())?;
    }
    let client = args.target.connect()?;
    let mut db = reach(&stores, args, &client)?;
    let (mut report, mut busy_at, mut reached_at) = (Report::default(), Instant::now(), Instant::now());
    while !ended.load(Ordering::Relaxed) {
        if db.1 < stores.len() && reached_at.elapsed() >= REACH_AGAIN {
            (db, reached_at) = (reach(&stores, args, &client).unwrap_or(db), Instant::now());
        }
        let replayed = match db.0.replay() {
            Ok(replayed) => replayed,
            Err(error) if args.once => return Err(error.into()),
            Err(error) => {
                tracing::warn!("{}", escape(&chain(&error)));
                Replayed::default()
            }
        };
        report.committed += replayed.committed;
        report.failed += replayed.failed;
        if replayed != Replayed::default() {
            busy_at = Instant::now();
            continue;
        }
        if args.once && busy_at.elapsed() >= QUIET {
            break;
        }
        thread::sleep(PAUSE);
    }
    args.output.print(&report, |report, out| {
        writeln!(out, "{} batches applied, {} attempts failed", report.committed, report.failed)
    })?;
    if args.once && (report.failed > 0 || db.1 < stores.len()) {
        let is_left = |batch: &BatchInfo| batch.parts.iter().any(|part| names.contains(&part.store));
        let left = client.list_batches(WritePointer(0), LIST_MAX, false)?.iter().filter(|batch| is_left(batch)).count();
        if left > 0 {
            return Err(format!("{left} batches for these stores are left: see `seriatim batch ls`").into());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A database over the stores that answer, and how many do. Batches for the others wait, and for no others.
fn reach(stores: &[(StoreName, String)], args: &ReplayArgs, client: &Client) -> Result<(Db, usize), Box<dyn Error>> {
    let durability = if args.accept_volatile { Durability::Process } else { Durability::Sync };
    let (mut reached, mut failed) = (Vec::new(), None);
    for (name, address) in stores {
        match AnyStore::connect(address, durability) {
            Ok(store) => reached.push((name.clone(), store)),
            Err(error) => {
                // Its address may hold a password.
                let why = escape(&format!("store {name}: {}", chain(&error))).into_owned();
                tracing::warn!("{why}");
                failed = Some(why);
            }
        }
    }
    match failed {
        Some(why) if reached.is_empty() => Err(why.into()),
        _ => {
            let count = reached.len();
            Ok((Db::sharded(reached, client.clone()), count))
        }
    }
}
