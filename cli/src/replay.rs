//! `seriatim replay`: an applier for atomic batches that their clients left unfinished.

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

use crate::args::CommonArgs;
use seriatim_console::output::{Outcome, chain, escape};
use seriatim_console::small_file;

/// Pause when there is no work, or the server is unreachable.
const PAUSE: Duration = Duration::from_millis(500);
/// Idle time that ends `--once`. It exceeds the time for which a new batch is reserved for its own client.
const IDLE_EXIT: Duration = Duration::from_secs(10);
/// Interval between attempts to reconnect to a store.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(10);
/// At most 1000 batches are examined for the final count of unapplied ones.
const LIST_MAX: u32 = 1_000;

#[derive(Args)]
#[command(group = clap::ArgGroup::new("which").required(true).multiple(true))]
pub struct ReplayArgs {
    /// Store to apply batches to, with the name that batches use: NAME=redis://HOST:PORT or
    /// NAME=postgres://USER@HOST/DATABASE; may be repeated. Arguments show in the process list, so use --stores for a
    /// URL with a password
    #[arg(long = "store", value_name = "NAME=URL", group = "which")]
    given: Vec<String>,
    /// TOML file with one store per line, such as bern = "redis://127.0.0.1:6379"
    #[arg(long = "stores", value_name = "FILE", group = "which")]
    file: Option<PathBuf>,
    /// Exit after 10 s without a batch to apply, instead of waiting for more
    #[arg(long)]
    once: bool,
    /// Accept stores that may lose acknowledged writes in a power failure
    #[arg(long)]
    accept_volatile: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Default, Serialize)]
struct Report {
    committed: u64,
    /// Attempts that failed at a store.
    failed: u64,
}

/// Parses a value of `--store`.
pub fn store(text: &str) -> Result<(StoreName, String), String> {
    let (name, address) = text
        .split_once('=')
        .filter(|(name, _)| !name.contains("://"))
        .ok_or("a store is given as NAME=URL, as in bern=redis://127.0.0.1:6379")?;
    Ok((StoreName::new(name).map_err(|error| error.to_string())?, address.to_owned()))
}

/// Reads the file of `--stores`. Errors do not quote it, because it may contain a password.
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

/// Applies batches until a signal arrives or, with `--once`, until none is left.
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
        let why = "two stores have the same name: store names must be unique\n";
        clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, why).exit();
    }
    let ended = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, ended.clone())?;
    }
    let client = args.common.target.connect()?;
    let mut db = connect_stores(&stores, args, &client)?;
    let (mut report, mut busy_at, mut reached_at) = (Report::default(), Instant::now(), Instant::now());
    while !ended.load(Ordering::Relaxed) {
        if db.1 < stores.len() && reached_at.elapsed() >= RECONNECT_INTERVAL {
            (db, reached_at) = (connect_stores(&stores, args, &client).unwrap_or(db), Instant::now());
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
        if args.once && busy_at.elapsed() >= IDLE_EXIT {
            break;
        }
        thread::sleep(PAUSE);
    }
    args.common.output.print(&report, |report, out| {
        writeln!(out, "{} batches applied, {} attempts failed", report.committed, report.failed)
    })?;
    if args.once && (report.failed > 0 || db.1 < stores.len()) {
        let is_left = |batch: &BatchInfo| batch.parts.iter().any(|part| names.contains(&part.store));
        let left = client.list_batches(WritePointer(0), LIST_MAX, false)?.iter().filter(|batch| is_left(batch)).count();
        if left > 0 {
            return Err(format!("{left} batches for these stores are still pending: see `seriatim batch ls`").into());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// A database over the reachable stores, and their number. Only batches for the other stores have to wait.
fn connect_stores(
    stores: &[(StoreName, String)],
    args: &ReplayArgs,
    client: &Client,
) -> Result<(Db, usize), Box<dyn Error>> {
    let durability = if args.accept_volatile { Durability::Process } else { Durability::Sync };
    let (mut reached, mut failed) = (Vec::new(), None);
    for (name, address) in stores {
        match AnyStore::connect(address, durability) {
            Ok(store) => reached.push((name.clone(), store)),
            Err(error) => {
                // Omit the address: it may contain a password.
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
