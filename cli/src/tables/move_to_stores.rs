//! `seriatim tables move-to-stores`: moves the embedded database of a running table server to Redis or PostgreSQL.
//!
//! 1. The server checks the stores, and the command checks that they can hold all keys. A dry run ends here.
//! 2. The server keeps the addresses in its directory, and the stores join the database, without partitions.
//! 3. The embedded store is removed, as by `remove-store`.
//!
//! **Durability.** The command keeps no state, and each step does nothing if it was made before. The sequencer and its
//! feed stay the same, so consumers keep their place.

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{Outcome, quoted};
use seriatim_console::target::TargetArgs;
use seriatim_database::progress::Progress;
use seriatim_database::running;
use seriatim_database::stores::{DurabilityArgs, Stores, TABLE_SERVER_ADDRESS};
use seriatim_kv::BoxError;

use super::moves::{MoveOptions, Report, fail_on_difference};

const ADDRESS_HELP: &str = "The table server: HOST:PORT or unix:PATH";

#[derive(Args)]
#[command(mut_arg("addr", |addr| addr.default_value(TABLE_SERVER_ADDRESS).help(ADDRESS_HELP)))]
pub struct MoveToStoresArgs {
    /// TOML file with the empty stores, one per line, such as bern = "redis://127.0.0.1:6379". The table server
    /// connects to these addresses, and keeps them in its directory
    #[arg(long = "stores", value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    durability: DurabilityArgs,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    options: MoveOptions,
}

/// The last object that the command prints.
#[derive(Serialize)]
struct Summary {
    #[serde(flatten)]
    moves: Report,
    /// The stores of the file that are no part of the database, because it had moved before they were listed.
    unused: Vec<String>,
}

/// Runs the command.
pub fn run(args: &MoveToStoresArgs) -> Outcome {
    fail_on_difference(move_to_stores(args))
}

fn move_to_stores(args: &MoveToStoresArgs) -> Outcome {
    let options = &args.options;
    let stores = Stores::in_file(&args.file, args.durability)?;
    let server = running::connect(&args.target)?;
    let db = server.open()?;
    let offer =
        |is_dry_run| server.offer_stores(stores.addresses(), stores.durability(), is_dry_run).map_err(as_failure);
    let checked = offer(true)?;
    let plan = checked.plan(&db)?;
    if !plan.is_empty() {
        let mut progress = Progress::new();
        checked.check_keys(&db, &mut |keys| progress.bar("checking keys", keys, || None)).map_err(as_failure)?;
    }
    let mut moves = Report::planned(checked.embedded(), &plan);
    let mut unused = Vec::new();
    if !options.dry_run {
        let removal = offer(false)?.begin(&db)?;
        moves = options.make(&db, &removal, moves)?;
    }
    if moves.done {
        let members = db.verify()?.shards;
        unused = stores.names().filter(|name| !members.contains(name)).map(ToString::to_string).collect();
    }
    let summary = Summary { moves, unused };
    options.output.print(&summary, |summary, out| summary.text(options.dry_run, out))?;
    Ok(options.exit_code(&summary.moves))
}

/// The same error, in the type that commands return.
fn as_failure(error: BoxError) -> Box<dyn Error> {
    error
}

impl Summary {
    fn text(&self, is_dry_run: bool, out: &mut dyn Write) -> io::Result<()> {
        self.moves.write_moves(is_dry_run, out)?;
        if is_dry_run {
            return writeln!(out, "dry run: the table server can use these stores, and nothing was changed");
        }
        if !self.moves.done {
            return self.moves.write_interruption(out);
        }
        for store in self.unused.iter().map(|store| quoted(store)) {
            writeln!(
                out,
                "note: store {store} has no rows: give it its share with `seriatim tables add-store {store}`"
            )?;
        }
        writeln!(
            out,
            "the tables are in the external stores. Keep the server's directory: it still has the sequencer"
        )?;
        writeln!(
            out,
            "next:  to survive the loss of this machine, restart the server as the first of three members: \
             `seriatim tables setup --members HOST,HOST,HOST --stores FILE --data DIR` writes their settings"
        )
    }
}
