//! `seriatim tables serve`: a table server in the foreground.
//!
//! | file | job |
//! |---|---|
//! | `serve.rs` | the order of the start |
//! | `serve/flags.rs` | the flags, and the settings that they make |
//! | `serve/database.rs` | opening or creating the database, and reaching its sequencer |
//! | `serve/built_in.rs` | the sequencer of a server with `--stores` and a data directory, alone or in a cluster |
//! | `serve/log_directory.rs` | where that sequencer's log is, and what it holds |
//! | `serve/member_list.rs` | the value of `--members`, and this server's entry in it |
//! | `serve/founding.rs` | whether a new member joins its cluster or creates it |
//! | `serve/waiting.rs` | what a member waits for before it serves |
//! | `serve/lifecycle.rs` | stopping the tables and the sequencer; the service manager's watchdog |
//! | `serve/monitoring.rs` | the flags for warnings and alarms |
//! | `serve/running.rs` | the parts that run beside the open database, and their end |
//! | `serve/started.rs` | the start message |
//! | `serve/temporary.rs` | the throw-away server of `--temporary` |

mod backup;
mod built_in;
mod database;
mod flags;
mod founding;
mod lifecycle;
mod log_directory;
mod member_list;
mod monitoring;
mod running;
mod started;
mod temporary;
mod waiting;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use seriatim_console::output::{Outcome, chain};
use seriatim_kv::Mismatch;
use seriatim_net::port::Port;
use seriatim_net::{Admin, ServerOptions, StorageKind};
use seriatim_server::entry;
use seriatim_server::serve::listeners::not_started;
use seriatim_server::serve::panics;
use seriatim_server::serve::process::handle_signals;
use seriatim_server::serve::reload::Reload;
use seriatim_server::serve::sizes::{EMBEDDED_VOLUME_MIB_MIN, SEQUENCER_VOLUME_MIB_MIN};
use seriatim_server::serve::trust::{PortName, Trusted};
use seriatim_server::settings::{Settings, TABLES_PREFIX};
use seriatim_wire::SequencerId;

use self::built_in::{BuiltIn, OwnSequencer};
use self::database::Database;
use self::flags::Mode;
pub use self::flags::{ADDRESS, TableServerArgs};
use self::lifecycle::Lifecycle;
use self::log_directory::LogDirectory;
pub use self::member_list::MemberList;
use self::running::Running;
use self::waiting::Waiting;
use super::stores::{Stores, check_embedded, fail_on_mismatch};

pub const SETTINGS: Settings = Settings {
    serve: "tables serve",
    config: "config tables",
    prefix: TABLES_PREFIX,
    flags: TableServerArgs::augment_args,
};

pub const EXAMPLES: &str = "Examples:
  seriatim tables serve                             serve the tables in the directory seriatim-tables
  seriatim tables serve --temporary                 serve a throw-away database until standard input ends
  seriatim tables serve --stores bank.toml --data bank
  seriatim tables serve --stores bank.toml --addr a:7600,b:7600,c:7600
  seriatim tables serve -c /etc/seriatim/tables.toml";

/// The settings of a table server, with the contents of the files that they name.
struct Checked<'a> {
    /// The options of the tables' port.
    options: ServerOptions,
    trusted: Trusted,
    stores: Option<Stores>,
    built_in: Option<BuiltIn<'a>>,
}

impl TableServerArgs {
    /// Reads the files and checks all settings, but starts nothing. `log_in` finds the log of a built-in sequencer.
    fn read(
        &self,
        reload: &mut Reload,
        log_in: impl FnOnce(&Path) -> Result<LogDirectory, Box<dyn Error>>,
    ) -> Result<Checked<'_>, Box<dyn Error>> {
        self.refuse_ignored()?;
        if self.mode() == Mode::BuiltInSequencer && self.built_in.is_in_memory() {
            return Err(
                "the stores would outlive a sequencer in memory: leave out --storage, or use --dev alone".into()
            );
        }
        let mut options = ServerOptions::new(StorageKind::Memory);
        self.listeners.describe(&mut options, reload)?;
        options.pipeline.panicked_ms = self.directory().map_or(0, panics::last_panic_ms);
        self.backup.check(&self.data)?;
        self.sequencer.server.credentials()?;
        let stores = self.stores.as_deref().map(|file| Stores::in_file(file, self.durability)).transpose()?;
        let mut built_in = match self.mode() {
            Mode::BuiltInSequencer => Some(BuiltIn::read(self, log_in(&self.data)?, &options, reload)?),
            _ => None,
        };
        let of_built_in = built_in.as_ref().map(BuiltIn::exposed_ports).transpose()?;
        let trusted = self.listeners.trusted(&options, of_built_in.unwrap_or_default())?;
        options.trust_network = trusted.ports(PortName::Clients);
        if let Some(built_in) = &mut built_in {
            built_in.trust(&trusted)?;
        }
        Ok(Checked { options, trusted, stores, built_in })
    }

    /// Checks the settings and the files that they name. It does not open the data directory, which may be in use.
    pub fn check(&self) -> Result<(), Box<dyn Error>> {
        self.read(&mut Reload::default(), |data| Ok(LogDirectory::new_in(data))).map(drop)
    }
}

/// Runs the command.
pub fn run(args: &mut TableServerArgs) -> Outcome {
    if args.temporary {
        return temporary::run(args);
    }
    entry::start_server_log(args.log_format)?;
    fail_on_mismatch(serve(args))
}

fn serve(args: &TableServerArgs) -> Outcome {
    crate::allocator::refuse_unasked_huge_pages();
    crate::allocator::fit_to(args.sizes().machine.memory_bytes);
    let (directory, mut reload) = (args.directory(), Reload::default());
    if args.mode() == Mode::Embedded {
        check_embedded(&args.data)?;
    }
    let volume_mib_min = if args.mode() == Mode::Embedded { EMBEDDED_VOLUME_MIB_MIN } else { SEQUENCER_VOLUME_MIB_MIN };
    args.sizes().check(directory, volume_mib_min)?;
    panics::exit_on_panic(directory.map(Path::to_owned));
    let Checked { mut options, trusted, stores, built_in } = args.read(&mut reload, LogDirectory::inspect)?;
    options.limits.connections_max = args.connections_max()?;
    args.sizes().fit_waiting_bytes(&mut options.limits);
    // A trial, so that an address in use leaves no new database behind. Keeping the port would make clients wait during a recovery.
    let admin = args.listeners.bind_admin(&trusted, directory);
    Port::listen(&options, SequencerId(0)).map_err(|error| not_started(error, "--listen"))?;
    let admin = admin?;

    let lifecycle = Lifecycle::default();
    let signalled = lifecycle.clone();
    if args.temporary {
        handle_signals(move || signalled.stop_tables_once_started(), reload)?;
        temporary::stop_at_end_of_input(lifecycle.clone())?;
    } else {
        handle_signals(move || signalled.begin_shutdown(), reload)?;
    }
    let opened = match (&stores, built_in) {
        (Some(stores), Some(built_in)) => open_with_built_in(args, built_in, stores, admin.as_ref(), &lifecycle),
        (Some(stores), None) => {
            let client = args.sequencer.connect_patiently(trusted.has(PortName::Sequencer))?;
            Ok((Database::connect(stores, client, args)?, None))
        }
        (None, _) => Ok((Database::embedded(args)?, None)),
    };
    let served = opened.and_then(|(database, own_sequencer)| {
        Running { args, options, stores, database, own_sequencer, admin, lifecycle: &lifecycle }.serve()
    });
    // Also after a failure, so that a leader hands over.
    lifecycle.stop_sequencer();
    if let Err(error) = &served
        && args.mode() == Mode::BuiltInSequencer
    {
        warn_of_unfinished_move(error.as_ref(), &args.data);
    }
    served?;
    tracing::info!("stopped; everything acknowledged is {}", if args.is_durable() { "kept" } else { "discarded" });
    Ok(ExitCode::SUCCESS)
}

/// Starts the built-in sequencer, and opens the database in the stores.
fn open_with_built_in(
    args: &TableServerArgs,
    built_in: BuiltIn<'_>,
    stores: &Stores,
    admin: Option<&Admin>,
    lifecycle: &Lifecycle,
) -> Result<(Database, Option<OwnSequencer>), Box<dyn Error>> {
    let waiting = Waiting::default();
    if !built_in.is_member {
        let (own, client) = built_in.start(stores, lifecycle, &waiting)?;
        return Ok((Database::connect(stores, client, args)?, Some(own)));
    }
    // The wait may last until the operator has started the next machine, so the service manager must not wait with it.
    lifecycle.report_to_supervisor()?;
    let shown = waiting.clone();
    let _probes = admin.map(|admin| admin.serve_while_starting(move || shown.obstacle())).transpose()?;
    let (own, client) = built_in.start(stores, lifecycle, &waiting)?;
    // The other members need this one's vote, and the commands that repair a store need the cluster. So a member
    // outlasts any trouble with the stores.
    let connect = || Database::connect(stores, client.clone(), args).map_err(|error| chain(error.as_ref()));
    Ok((waiting.until(connect), Some(own)))
}

/// Explains why a table server could not start on the directory `data` with external stores alone, if a move may still
/// have left partitions in the directory's embedded store.
fn warn_of_unfinished_move(error: &(dyn Error + 'static), data: &Path) {
    let mismatch = error.downcast_ref().and_then(seriatim_kv::Error::mismatch);
    if matches!(mismatch, Some(Mismatch::Unlisted { .. })) && data.join("store").is_dir() {
        tracing::warn!(
            "the move to the external stores may be unfinished: start the server with its earlier settings, and repeat \
             `seriatim tables move-to-stores`"
        );
    }
}
