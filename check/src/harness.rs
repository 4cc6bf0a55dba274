//! What most checks have in common: how they begin, what they may choose, and how they end.

use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_client::{Answer, BulkConnection, Cause, Error, ProtocolError};
use seriatim_core::{BeginError, BeginOptions, WritePointer};
use seriatim_wire::Block;

use super::error::CheckError;
use super::run_directory::RunDirectory;
use super::server::{Planted, StorageKind};
use super::servers::{Servers, ServersSetup};
use super::{interruption, say_seed, tell};
use seriatim_console::output::{Outcome, OutputArgs, parse_id};

/// Contradictions that are put into words.
const EXAMPLES_MAX: usize = 10;
/// A check in which nothing moves for so long is given up.
const STILL_MAX: Duration = Duration::from_secs(60);
/// How often it is looked whether something has come about.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// Choices that each of them offers.
#[derive(Clone, Debug, clap::Args)]
pub struct StageArgs {
    /// Members of the cluster that is checked. Where a server is killed that is the one that leads. By default 3 for the checks
    /// of clusters, and one server of its own for the others
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// Start a server with this bug: the check must fail
    #[arg(long, value_enum)]
    plant: Option<Planted>,
    /// Chooses what is left to chance; random if not given
    #[arg(long, value_name = "N", value_parser = parse_id)]
    seed: Option<u64>,
    #[command(flatten)]
    output: OutputArgs,
}

/// What a check needs.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    pub storage: StorageKind,
    /// Servers, if the user does not say.
    pub nodes: u8,
    /// They can be cut off from each other.
    pub cuts: bool,
    /// Their disks can be made to hang.
    pub hangs: bool,
    /// What they are told beside.
    pub arguments: &'static [&'static str],
}

impl Needs {
    /// One server on disk.
    pub const SERVER: Needs = Needs { storage: StorageKind::Disk, nodes: 1, cuts: false, hangs: false, arguments: &[] };
}

/// Servers that a check has for itself.
pub struct Stage {
    pub servers: Servers,
    /// For files of its own.
    pub directory: PathBuf,
    pub seed: u64,
    pub interrupted: Arc<AtomicBool>,
}

/// What a server said or did that contradicts what it had promised: how often, and the first ones in words.
#[derive(Debug, Default, Serialize)]
pub struct Contradictions {
    contradictions: u64,
    examples: Vec<String>,
}

/// What a check found. Field names are for programs and stay.
#[derive(Serialize)]
struct Report<F> {
    /// True if there is a contradiction.
    failed: bool,
    #[serde(flatten)]
    found: F,
    #[serde(flatten)]
    against: Contradictions,
    seed: u64,
}

/// Starts servers, carries a check out on them, and prints what it found.
pub fn run<F: Serialize + Display>(
    name: &str,
    args: &StageArgs,
    needs: Needs,
    check: impl FnOnce(&Stage, &mut Contradictions) -> Result<F, CheckError>,
) -> Outcome {
    tell(args.output, carry_out(name, args, needs, check), |report| report.failed)
}

fn carry_out<F>(
    name: &str,
    args: &StageArgs,
    needs: Needs,
    check: impl FnOnce(&Stage, &mut Contradictions) -> Result<F, CheckError>,
) -> Result<Report<F>, CheckError> {
    let (interrupted, seed) = (interruption()?, say_seed(args.seed));
    let directory = RunDirectory::prepare(None, name)?;
    let setup = ServersSetup {
        nodes: args.nodes.unwrap_or(needs.nodes),
        storage: needs.storage,
        plant: args.plant,
        cuts: needs.cuts,
        hangs: needs.hangs,
        arguments: needs.arguments,
    };
    let mut against = Contradictions::default();
    let result = Servers::start(directory.path(), &setup).and_then(|servers| {
        let stage = Stage { servers, directory: directory.path().into(), seed, interrupted };
        check(&stage, &mut against)
    });
    let failed = against.count() > 0;
    directory.keep_if_of_use(&result, |_| failed, args.plant.is_some());
    result.map(|found| Report { failed, found, against, seed })
}

impl Stage {
    /// Ends the check if somebody wants it to end.
    pub fn go_on(&self) -> Result<(), CheckError> {
        if self.interrupted.load(Ordering::Relaxed) { Err(CheckError::Interrupted) } else { Ok(()) }
    }

    /// Waits until something has come about; not for ever.
    pub fn wait_until(&self, nothing: &'static str, is_so: impl Fn() -> bool) -> Result<(), CheckError> {
        let give_up = Instant::now() + STILL_MAX;
        while !is_so() {
            self.go_on()?;
            if Instant::now() >= give_up {
                return Err(CheckError::Nothing(nothing));
            }
            thread::sleep(LOOK_EVERY);
        }
        Ok(())
    }

    /// Kills the server that leads with SIGKILL and starts it again.
    pub fn kill_and_restart(&self) -> Result<(), CheckError> {
        let leader = &self.servers.all()[self.servers.leader()?];
        leader.kill();
        leader.restart()
    }
}

impl Contradictions {
    /// How many there are.
    pub fn count(&self) -> u64 {
        self.contradictions
    }

    /// Enters one.
    pub fn add(&mut self, words: impl FnOnce() -> String) {
        self.contradictions += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(words());
        }
    }
}

/// Raised when this is dropped: by an error or a panic as well, so that nobody waits for ever for threads that look at it.
pub struct RaiseOnDrop<'a>(pub &'a AtomicBool);

impl Drop for RaiseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A promise that the client library saw broken, if that is why a call failed.
pub fn broken_promise(error: &Error) -> Option<&ProtocolError> {
    match error {
        Error::Lost(Cause::Protocol(broken))
        | Error::Connect { cause: Cause::Protocol(broken), .. }
        | Error::Unknown { cause: Cause::Protocol(broken), .. } => Some(broken),
        _ => None,
    }
}

/// The transactions that were asked for on this connection; asks again where the server was overloaded. Other answers that
/// come meanwhile are passed over.
pub fn next_begun(bulk: &mut BulkConnection, options: BeginOptions, count: u32) -> Result<Block, Error> {
    loop {
        match bulk.next_answer()? {
            (_, Answer::Begun(Err(BeginError::Overloaded(_)))) => {
                thread::sleep(LOOK_EVERY);
                bulk.session().begin(options, count);
            }
            (_, Answer::Begun(begun)) => return Ok(begun?.block),
            _ => {}
        }
    }
}

/// The pointers of a block.
pub fn pointers(block: &Block) -> impl Iterator<Item = WritePointer> + use<> {
    (block.first.0..block.first.0 + block.count).map(WritePointer)
}

/// Writes counts under each other.
pub fn write_counts<const N: usize>(f: &mut fmt::Formatter<'_>, counts: [(&str, u64); N]) -> fmt::Result {
    counts.iter().try_for_each(|(name, count)| writeln!(f, "{name:<42} {count:>12}"))
}

impl<F: Display> Display for Report<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { failed, found, against, seed } = self;
        write!(f, "{found}")?;
        write_counts(f, [("contradictions", against.count())])?;
        against.examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        write!(f, "{} (seed {seed})", if *failed { "FAILED" } else { "passed" })
    }
}
