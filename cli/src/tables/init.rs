//! `seriatim tables init`: creates a database, or completes or checks one.

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs, escape};
use seriatim_database::running::advise_if_locked;
use seriatim_database::stores::{DatabaseArgs, History, Place, fail_on_mismatch, open_or_create};
use seriatim_kv::replication::{PARTITIONS_DEFAULT, PARTITIONS_MAX};

/// No table server could serve a second database on the sequencer that is built into an embedded one.
const SEQUENCER_IS_TAKEN: &str = "this table server's sequencer belongs to its embedded database: give the address of \
     `seriatim serve`, or move that database to the stores with `seriatim tables move-to-stores`";

#[derive(Args)]
pub struct InitArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Number of partitions, which is permanent [default: 16, and at least one for each store]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=PARTITIONS_MAX as i64))]
    partitions: Option<u16>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    /// False if all stores were parts of this database before.
    changed: bool,
    feed: String,
    sequencer_id: Option<String>,
    registration: String,
    stores: Vec<String>,
    partitions: usize,
}

/// Runs the command.
pub fn run(args: &InitArgs) -> Outcome {
    fail_on_mismatch(init(args))
}

fn init(args: &InitArgs) -> Outcome {
    let db = match args.database.place_to_create()? {
        Place::Embedded(data) => open_or_create(data, &History::Maintained.options(), None, false)
            .map_err(|error| advise_if_locked(error, data))?,
        Place::Served(stores, target) => {
            let client = target.connect()?;
            // Of the sequencers behind a table server, only a built-in one offers no queues.
            let is_built_in = client.is_via_tables() && !client.has_queues();
            let db = stores.open(client)?;
            if is_built_in && db.feed_report().is_err() {
                return Err(SEQUENCER_IS_TAKEN.into());
            }
            db
        }
        running @ Place::Running(_) => running.open(History::Maintained)?,
    };
    let changed = db.feed_report().is_err();
    let partitions = args.partitions.unwrap_or(PARTITIONS_DEFAULT as u16);
    let identity = db.init_logged_with(partitions)?;
    db.warn_of_risks();
    let report = Report {
        changed,
        feed: identity.feed.to_string(),
        sequencer_id: identity.sequencer.map(|id| id.to_string()),
        registration: identity.registration.to_string(),
        stores: identity.shards.iter().map(ToString::to_string).collect(),
        partitions: db.feed_report()?.stores.iter().map(|store| store.partitions.len()).sum(),
    };
    if let Some(asked) = args.partitions.filter(|asked| usize::from(*asked) != report.partitions) {
        let has = report.partitions;
        tracing::warn!("--partitions {asked} has no effect: the database has {has}, and that number is permanent");
    }
    args.output.finish(&report, |Report { changed, feed, stores, partitions, .. }, out| {
        let done = if *changed { "created" } else { "nothing was done: there is already" };
        let stores = stores.join(", ");
        writeln!(out, "{done} a database with feed {feed} and {partitions} partitions in {}", escape(&stores))
    })
}
