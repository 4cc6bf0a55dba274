//! The program that `check kills --embedded` runs and kills.
//!
//! Each thread commits numbered rows together with their count, and prints `THREAD COUNT` for what it has read or committed.

use std::fmt;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use seriatim_console::output::{Outcome, chain};
use seriatim_kv::testing::ON_APPLIED;
use seriatim_kv::{BoxError, Db, Error};
use seriatim_net::Options;

use crate::harness::args::InjectedBug;

/// Large values span many pages, and fill tables.
const VALUE_BYTES_MAX: usize = 40_000;
const BALLAST_BYTES: usize = 1 << 20;
/// The longest pause of a thread between two commits, under light load.
const LIGHT_PAUSE_MS_MAX: u64 = 100;
/// The pause before a refused commit is tried again.
const REFUSAL_PAUSE: Duration = Duration::from_millis(20);
pub(super) const READY: &str = "ready";
pub(super) const OPENED: &str = "opened";
pub(super) const APPLIED: &str = "applied";
pub(super) const REFUSED: &str = "refused";

/// What one run of the program commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Load {
    /// Rows, as fast as possible
    Full,
    /// Also large values, which fill the store's memtables
    Ballast,
    /// Rows, with pauses between them
    Light,
}

/// Arguments of the program under test.
#[derive(Clone, Debug, clap::Args)]
pub struct ProgramArgs {
    /// Directory of the database
    #[arg(long)]
    data: PathBuf,
    /// Threads that commit
    #[arg(long)]
    threads: u32,
    /// What the threads commit
    #[arg(long, value_enum, default_value_t = Load::Full)]
    load: Load,
    /// Try again after the errors of a full disk
    #[arg(long)]
    outlast_full_disk: bool,
    /// The check's injected bug
    #[arg(long, value_enum)]
    inject_bug: Option<InjectedBug>,
}

/// Opens or creates the database, with the calls that `tables serve` makes.
fn open_database(args: &ProgramArgs) -> Result<Db, BoxError> {
    if let Some(bug) = args.inject_bug {
        bug.inject_into_databases();
    }
    ON_APPLIED.get_or_init(|| |_| say(APPLIED));
    let outlasts_losses = true;
    let db = Db::open_embedded(&args.data, &Options::default(), None, outlasts_losses)?;
    Ok(db)
}

/// Runs until it is killed, or until all its threads have printed an error.
pub fn run(args: &ProgramArgs) -> Outcome {
    let mut noise = vec![0; 2 * VALUE_BYTES_MAX];
    fastrand::Rng::with_seed(0).fill(&mut noise);
    let open = || {
        let db = open_database(args)?;
        say(OPENED);
        let counts = (0..args.threads).map(|thread| verify(&db, thread, &noise)).collect::<Result<Vec<_>, _>>()?;
        say(READY);
        Ok::<_, BoxError>((db, counts))
    };
    match open() {
        Err(error) => say(chain(&*error)),
        Ok((db, counts)) => thread::scope(|scope| {
            for (thread, count) in (0..).zip(counts) {
                let (db, noise) = (&db, &noise);
                scope.spawn(move || say(chain(&commit(db, args, thread, count, noise))));
            }
            if args.load == Load::Ballast {
                say(chain(&add_ballast(&db, args)));
            }
        }),
    }
    Ok(ExitCode::FAILURE)
}

/// Prints a line in one write, so that a kill leaves no part of it.
fn say(line: impl fmt::Display) {
    std::io::stdout().write_all(format!("{line}\n").as_bytes()).ok();
}

/// The value of a row: mostly short, and never compressible.
fn value(thread: u32, number: u64, noise: &[u8]) -> &[u8] {
    let mut random = fastrand::Rng::with_seed(number << 8 | u64::from(thread));
    let bytes_max = if random.u8(..8) == 0 { VALUE_BYTES_MAX } else { 200 };
    &noise[random.usize(..VALUE_BYTES_MAX)..][..random.usize(..bytes_max)]
}

/// Checks that a thread's rows are complete and match their count, and returns it.
fn verify(db: &Db, thread: u32, noise: &[u8]) -> Result<u64, BoxError> {
    let (view, mut count) = (db.snapshot()?, 0_u64);
    for entry in view.scan(&db.table(&format!("rows-{thread}")), ..)? {
        let entry = entry?;
        if entry.key != count.to_be_bytes() || entry.value != value(thread, count, noise) {
            return Err(format!("row {count} of thread {thread} is lost or wrong").into());
        }
        count += 1;
    }
    if view.get(&db.table("counts"), &thread.to_be_bytes())? != (count > 0).then(|| count.to_be_bytes().into()) {
        return Err(format!("the {count} rows of thread {thread} do not match their count").into());
    }
    say(format_args!("{thread} {count}"));
    Ok(count)
}

/// Repeats a commit that a full disk has made fail, if the program is to outlast that.
fn outlasting(args: &ProgramArgs, mut commit: impl FnMut() -> Result<(), Error>) -> Result<(), Error> {
    loop {
        match commit() {
            Err(error)
                if args.outlast_full_disk && (matches!(error, Error::VolumeFull { .. }) || error.is_retryable()) =>
            {
                say(REFUSED);
                thread::sleep(REFUSAL_PAUSE);
            }
            result => return result,
        }
    }
}

/// Commits large values until that fails.
fn add_ballast(db: &Db, args: &ProgramArgs) -> Error {
    let (mut key, mut value) = (0_u8, vec![0; BALLAST_BYTES]);
    fastrand::fill(&mut value);
    loop {
        if let Err(error) = outlasting(args, || db.run(|tx| tx.put(&db.table("ballast"), &[key], &value))) {
            return error;
        }
        // The store gets only the last of a key's recent values.
        key = key.wrapping_add(1);
    }
}

/// Commits rows until that fails.
fn commit(db: &Db, args: &ProgramArgs, thread: u32, mut count: u64, noise: &[u8]) -> Error {
    let (rows, counts) = (db.table(&format!("rows-{thread}")), db.table("counts"));
    loop {
        let put_next_row = || {
            db.run(|tx| {
                tx.put(&rows, &count.to_be_bytes(), value(thread, count, noise))?;
                // Conflicts cause rollbacks.
                if fastrand::u8(..8) == 0 {
                    tx.put(&counts, b"contended", b"")?;
                }
                tx.put(&counts, &thread.to_be_bytes(), &(count + 1).to_be_bytes())
            })
        };
        if let Err(error) = outlasting(args, put_next_row) {
            return error;
        }
        count += 1;
        say(format_args!("{thread} {count}"));
        if args.load == Load::Light {
            thread::sleep(Duration::from_millis(fastrand::u64(..=LIGHT_PAUSE_MS_MAX)));
        }
    }
}
