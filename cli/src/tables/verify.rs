//! `seriatim tables verify`: each store of a database against its identity and the feed, and the files of an
//! embedded store against their checksums. It changes nothing, except that it replaces a damaged file.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, escape, quoted};
use seriatim_database::stores::{DatabaseArgs, History, Place};
use seriatim_kv::rebuild;
use seriatim_kv::{AnyStore, Db, MemoryStore, PartitionReport, PartitionState, StoreName, StoreReport};

use crate::feed::list::Feed;

#[derive(Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    ok: bool,
    /// The reason why the stores could not be compared with a feed.
    mismatch: Option<String>,
    /// A store lets the tail fill up, though nothing is lost.
    warning: Option<String>,
    /// The command that is changing the stores, or was cut off.
    unfinished: Option<String>,
    feed: Option<Feed>,
    stores: Vec<Store>,
    /// The ranges in which damage to the embedded store has cost rows, in words.
    damaged: Vec<String>,
}

#[derive(Serialize)]
struct Store {
    name: String,
    /// It is unreachable, wiped, or of another database.
    problem: Option<String>,
    partitions: Vec<Partition>,
}

#[derive(Serialize)]
struct Partition {
    partition: u16,
    position: Option<String>,
    state: &'static str,
    next: Option<&'static str>,
}

/// The stores that could not be connected, with the reasons.
type Unreachable = BTreeMap<StoreName, String>;

/// Runs the command.
pub fn run(args: &VerifyArgs) -> Outcome {
    let (db, mut unreachable) = open(&args.database.place()?)?;
    let damaged = Vec::from_iter(rebuild::verify_files(&db)?.iter().map(ToString::to_string));
    let report = match db.feed_report() {
        Ok(found) => Report {
            ok: found.is_sound() && damaged.is_empty(),
            damaged,
            mismatch: None,
            warning: Feed::of(&found.feed, found.history.as_ref()).warning(),
            unfinished: found.change.as_ref().map(ToString::to_string),
            feed: Some(Feed::of(&found.feed, found.history.as_ref())),
            stores: found.stores.iter().map(|store| Store::of(store, unreachable.remove(&store.name))).collect(),
        },
        // The stores that are left cannot tell which database this is.
        Err(_) if let Some((_, why)) = unreachable.pop_first() => return Err(why.into()),
        Err(error) if error.mismatch().is_some() => Report {
            ok: false,
            mismatch: Some(chain(&error)),
            warning: None,
            unfinished: None,
            feed: None,
            stores: Vec::new(),
            damaged,
        },
        Err(error) => return Err(error.into()),
    };
    args.output.print(&report, Report::text)?;
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

/// Opens the database with an empty store in place of each unreachable one, so that the others can be verified.
fn open(place: &Place<'_>) -> Result<(Db, Unreachable), Box<dyn Error>> {
    let mut unreachable = Unreachable::new();
    let Place::Served(stores, target) = place else {
        return Ok((place.open_unchecked(History::ReadOnly)?.0, unreachable));
    };
    let client = target.connect()?;
    let connected = stores.names().zip(stores.connect_each(AnyStore::connect)).map(|(name, connected)| {
        connected.unwrap_or_else(|why| {
            unreachable.insert(name.clone(), why);
            (name.clone(), MemoryStore::new().into())
        })
    });
    Ok((Db::sharded(connected.collect::<Vec<_>>(), client), unreachable))
}

impl Store {
    fn of(store: &StoreReport, unreachable: Option<String>) -> Store {
        let partitions = store.partitions.iter().filter(|_| unreachable.is_none()).map(Partition::of).collect();
        let problem = unreachable.or_else(|| store.problem.as_ref().map(|error| chain(error)));
        Store { name: store.name.to_string(), problem, partitions }
    }
}

impl Partition {
    fn of(found: &PartitionReport) -> Partition {
        let (state, next) = match found.state {
            PartitionState::Current => ("current", None),
            PartitionState::Behind => (
                "behind",
                Some(
                    "reads are right; the next program that commits, or `seriatim tables clean`, applies the rest if the store has room",
                ),
            ),
            PartitionState::Missing => (
                "missing",
                Some(
                    "its rows are gone: promote a replica that has them, or use `seriatim tables rebuild`; after a restore of the sequencer, repeat the last `add-store` or `remove-store`",
                ),
            ),
            PartitionState::BeforeTail => (
                "before the tail",
                Some(
                    "the feed no longer has what it lacks: put a newer copy of the store back, promote a newer replica, or use `seriatim tables rebuild`",
                ),
            ),
            PartitionState::Ahead => (
                "ahead",
                Some(
                    "the sequencer is an older copy: start the right one; if that is lost, use `seriatim tables salvage`",
                ),
            ),
            PartitionState::Forked => (
                "on another timeline",
                Some(
                    "it is of another database, or the sequencer went back further than it can: start the right sequencer; if that is lost, use `seriatim tables salvage`",
                ),
            ),
        };
        Partition { partition: found.partition, position: found.position.map(|at| at.to_string()), state, next }
    }
}

impl Report {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        self.feed.iter().try_for_each(|feed| feed.text(out))?;
        for Store { name, problem, partitions } in &self.stores {
            match problem.as_deref().unwrap_or("belongs to the database") {
                named if named.starts_with("store ") => writeln!(out, "{}", escape(named))?,
                state => writeln!(out, "store {}: {}", quoted(name), escape(state))?,
            }
            let mut by_state: BTreeMap<_, Vec<String>> = BTreeMap::new();
            for Partition { partition, state, next, .. } in partitions {
                by_state.entry((state, next)).or_default().push(partition.to_string());
            }
            for ((state, next), numbers) in by_state {
                writeln!(out, "  {state}: partitions {}", numbers.join(", "))?;
                next.iter().try_for_each(|next| writeln!(out, "    {next}"))?;
            }
        }
        for range in &self.damaged {
            writeln!(out, "damage to the embedded store has cost {}: use `seriatim tables rebuild`", escape(range))?;
        }
        self.warning.iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))?;
        if let Some(change) = &self.unfinished {
            writeln!(out, "note: `seriatim tables {}` has not ended; repeat it unless it is running", escape(change))?;
        }
        match &self.mismatch {
            Some(mismatch) => writeln!(out, "MISMATCH: {}", escape(mismatch)),
            None if self.ok => writeln!(
                out,
                "by their positions, the stores and the feed together hold every commit; no rows were read"
            ),
            None => writeln!(out, "FAILED: a store needs an operator"),
        }
    }
}
