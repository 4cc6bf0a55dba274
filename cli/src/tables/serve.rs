//! `seriatim tables serve`: a table server in the foreground.
//!
//! | file | job |
//! |---|---|
//! | `serve.rs` | the order of the start |
//! | `serve/flags.rs` | the flags, and the settings that they make |
//! | `serve/database.rs` | opening or creating the database, and reaching its sequencer |
//! | `serve/running.rs` | the parts that run beside the open database, and their end |
//! | `serve/started.rs` | the start message |

mod database;
mod flags;
mod running;
mod started;

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use seriatim_console::output::Outcome;
use seriatim_net::port::Port;
use seriatim_server::entry;
use seriatim_server::serve::listeners::not_started;
use seriatim_server::serve::panics;
use seriatim_server::serve::reload::Reload;
use seriatim_server::settings::{Settings, TABLES_PREFIX};
use seriatim_wire::SequencerId;

use self::database::Database;
pub use self::flags::{ADDRESS, TableServerArgs};
use self::running::Running;
use super::stores::{check_embedded, fail_on_mismatch};

pub const SETTINGS: Settings = Settings {
    serve: "tables serve",
    config: "config tables",
    prefix: TABLES_PREFIX,
    flags: TableServerArgs::augment_args,
};

pub const EXAMPLES: &str = "Examples:
  seriatim tables serve                             serve the tables in the directory seriatim-tables
  seriatim tables serve --stores bank.toml --addr a:7600,b:7600,c:7600
  seriatim tables serve -c /etc/seriatim/tables.toml";

/// Runs the command.
pub fn run(args: &TableServerArgs) -> Outcome {
    entry::start_server_log(&SETTINGS, args.log_format)?;
    fail_on_mismatch(serve(args))
}

fn serve(args: &TableServerArgs) -> Outcome {
    crate::allocator::refuse_unasked_huge_pages();
    let (directory, mut reload) = (args.directory(), Reload::default());
    directory.map_or(Ok(()), check_embedded)?;
    panics::exit_on_panic(directory.map(Path::to_owned));
    let (mut options, stores) = args.read(&mut reload)?;
    options.pipeline.panicked_ms = directory.map_or(0, panics::last_panic_ms);
    options.limits.connections_max = args.connections_max();
    // A trial, so that an address in use leaves no new database behind. Keeping the port would make clients wait during a recovery.
    let admin = args.listeners.bind_admin();
    Port::listen(&options, SequencerId(0)).map_err(|error| not_started(error, "--listen"))?;
    let admin = admin?;

    let database = Database::open(args, stores.as_ref())?;
    Running { args, options, stores, database, admin, reload }.serve()?;
    tracing::info!("stopped; everything acknowledged is {}", if args.dev { "discarded" } else { "kept" });
    Ok(ExitCode::SUCCESS)
}
