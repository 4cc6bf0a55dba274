//! The stores of a database: how a command is told of them, and connects to them.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::builder::ArgPredicate;
use clap::error::ErrorKind;
use clap::{Arg, Args};
use seriatim_client::Client;
use seriatim_console::output::{EXIT_FAILED, Outcome, chain, escape, print_error};
use seriatim_console::small_file;
pub use seriatim_console::target::TABLE_SERVER_ADDRESS;
use seriatim_console::target::TargetArgs;
use seriatim_core::feed::{FeedReply, FeedRequest};
use seriatim_kv::salvage::MOVED_STORES_FILE;
use seriatim_kv::{AnyStore, Db, Durability, FjallStore, Mismatch, StoreError, StoreName, stores_file};
use seriatim_net::machine::Machine;
use seriatim_net::{Embedded, Options};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::running;
use seriatim_backup::paths::{check_empty_except, refuse_unfinished_restore};

/// Exit code of work that a signal ended.
pub const EXIT_INTERRUPTED: u8 = 130;

/// A file beside the log of a table server whose rows are in external stores. Without it, that directory would look like
/// an embedded database whose creation was cut off.
pub const EXTERNAL_STORES_MARK: &str = "external-stores";

/// Where `serve` listens by default.
pub const SEQUENCER_ADDRESS: &str = "127.0.0.1:7600";

/// The stores of one database.
#[derive(Args)]
#[command(group = clap::ArgGroup::new("which").required(true).multiple(true))]
pub struct StoresArgs {
    /// A store, under the name that clients give it: NAME=redis://HOST:PORT or NAME=postgres://USER@HOST/DATABASE; may be
    /// repeated. Arguments show in the process list, so use --stores for a URL with a password
    #[arg(long = "store", value_name = "NAME=URL", group = "which")]
    given: Vec<String>,
    /// TOML file with one store per line, such as bern = "redis://127.0.0.1:6379"
    #[arg(long = "stores", value_name = "FILE", group = "which")]
    file: Option<PathBuf>,
    #[command(flatten)]
    durability: DurabilityArgs,
}

#[derive(Args, Clone, Copy)]
pub struct DurabilityArgs {
    /// Accept stores that may lose acknowledged writes in a power failure
    #[arg(long)]
    pub accept_volatile: bool,
}

/// One database: that of a running table server, an embedded one, or stores and their sequencer.
#[derive(Args)]
#[command(mut_group("which", |which| which.required(false)), mut_arg("addr", table_server_by_default))]
pub struct DatabaseArgs {
    #[command(flatten)]
    stores: StoresArgs,
    /// Directory of an embedded database that no server or program has open
    #[arg(long, value_name = "DIR", group = "which", conflicts_with_all = ["given", "file", "addr"])]
    data: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

/// Makes `--addr` the address of a table server, unless the command line names stores.
fn table_server_by_default(addr: Arg) -> Arg {
    addr.default_value(TABLE_SERVER_ADDRESS)
        .default_value_if("given", ArgPredicate::IsPresent, SEQUENCER_ADDRESS)
        .default_value_if("file", ArgPredicate::IsPresent, SEQUENCER_ADDRESS)
        .help(
            "The running table server: HOST:PORT or unix:PATH, or several with commas. If you name the \
             stores, this is their sequencer, which is at 127.0.0.1:7600 by default",
        )
}

/// Names and addresses, in the order of the names.
pub struct Stores {
    all: Vec<(StoreName, String)>,
    durability: Durability,
    /// The file that has them, or some of them.
    file: Option<PathBuf>,
}

/// Where a database is.
pub enum Place<'a> {
    Embedded(&'a Path),
    Served(Stores, &'a TargetArgs),
    /// In a running table server, through whose port the command reaches both the sequencer and the stores.
    Running(&'a TargetArgs),
}

/// A database that is open for reading.
pub struct Reading {
    pub db: Db,
    /// The client of its sequencer. `None` for an embedded database, which no other process has open or cleans.
    pub client: Option<Client>,
}

/// The sequencer of a database.
pub enum Sequencer {
    Embedded(Arc<Embedded>),
    Served(Client),
}

/// What a command may do to the history of an embedded database's feed.
#[derive(Clone, Copy)]
pub enum History {
    /// Leave it as it is. Maintaining a history on a nearly full disk would delete its entries.
    ReadOnly,
    /// Begin, write and expire it as a server does. Commands that write rows need this.
    Maintained,
}

impl History {
    /// For a command that writes rows unless it makes a dry run.
    pub fn unless_dry_run(is_dry_run: bool) -> History {
        if is_dry_run { History::ReadOnly } else { History::Maintained }
    }

    pub fn options(self) -> Options {
        let usual = Machine::with_directory(None).options_beside_tables();
        Options { read_only_history: matches!(self, History::ReadOnly), ..usual }
    }
}

impl StoresArgs {
    /// Reads the file. A usage error exits the process.
    pub fn read(&self) -> Result<Stores, Box<dyn Error>> {
        // Not a value parser: clap would quote the value, and with it a password.
        let given: Result<Vec<_>, _> = self.given.iter().map(|text| parse(text)).collect();
        let mut all = given
            .unwrap_or_else(|why| clap::Error::raw(ErrorKind::ValueValidation, format!("--store: {why}\n")).exit());
        if let Some(file) = &self.file {
            all.extend(stores_in(file)?);
        }
        if all.iter().map(|(name, _)| name).collect::<BTreeSet<_>>().len() < all.len() {
            let why = "two stores have the same name: store names must be unique\n";
            clap::Error::raw(ErrorKind::ArgumentConflict, why).exit();
        }
        Ok(Stores::new(all, self.file.clone(), self.durability))
    }
}

impl DatabaseArgs {
    pub fn place(&self) -> Result<Place<'_>, Box<dyn Error>> {
        self.data.as_deref().map_or_else(|| self.place_to_create(), Place::embedded)
    }

    /// As [`DatabaseArgs::place`], for a database that need not exist.
    pub fn place_to_create(&self) -> Result<Place<'_>, Box<dyn Error>> {
        match &self.data {
            Some(data) => Ok(Place::Embedded(data)),
            None if self.stores.given.is_empty() && self.stores.file.is_none() => Ok(Place::Running(&self.target)),
            None => Ok(Place::Served(self.stores.read()?, &self.target)),
        }
    }
}

/// Refuses empty stores: their address is probably wrong, and a command that went on would register a database in them.
pub fn require_database(db: &Db) -> Result<(), Box<dyn Error>> {
    match db.exists()? {
        true => Ok(()),
        false => Err("the stores hold no database: check their addresses, or let a program write to them first".into()),
    }
}

/// Opens the halves of an embedded database without comparing them. A missing log is created.
pub fn open_halves(data: &Path, history: History) -> Result<(Db, Sequencer), Box<dyn Error>> {
    let store = FjallStore::open(data.join("store"), Durability::Sync)?;
    let embedded = Arc::new(Embedded::open(data.join("log"), &history.options())?);
    Ok((Db::new(store, Arc::clone(&embedded)).with_moved_stores(data), Sequencer::Embedded(embedded)))
}

/// Refuses a directory that holds anything but an embedded database.
pub fn check_embedded(data: &Path) -> Result<(), Box<dyn Error>> {
    refuse_unfinished_restore(data)?;
    if data.join("store").is_dir() {
        Ok(())
    } else if let Some(database) = enclosing_database(data) {
        Err(format!("{} is a part of a database: give its directory, {}", data.display(), database.display()).into())
    } else if data.join("identity").is_file() || data.join(EXTERNAL_STORES_MARK).exists() {
        let next = "choose a new directory, or serve it with `seriatim tables serve --data DIR --stores FILE`";
        Err(format!("{} is the data directory of a sequencer, and has no tables: {next}", data.display()).into())
    } else {
        // A database that has moved to external stores, wholly or partly, can lose its folder `store` too.
        let has_log = data.join("log/identity").is_file();
        check_empty_except(data, |name| ["log", "panicked"].contains(&name) || (has_log && name == MOVED_STORES_FILE))
    }
}

/// The directory of the embedded database whose log or store is `folder`.
fn enclosing_database(folder: &Path) -> Option<PathBuf> {
    let folder = folder.canonicalize().ok()?;
    let database = folder.parent()?;
    let is_half = folder.ends_with("log") || folder.ends_with("store");
    let is_database = database.join("store").is_dir() && database.join("log/identity").is_file();
    (is_half && is_database).then(|| database.to_owned())
}

/// Opens an embedded database, which may be new. It registers the database again if the sequencer has lost its entry.
/// With `outlasts_losses`, the database also opens if its store has lost partitions or is gone.
pub fn open_or_create(
    data: &Path,
    options: &Options,
    store_cache_bytes: Option<u64>,
    outlasts_losses: bool,
) -> Result<Db, Box<dyn Error>> {
    check_embedded(data)?;
    let open = || Db::open_embedded(data, options, store_cache_bytes, outlasts_losses);
    match open() {
        Err(error) if matches!(error.mismatch(), Some(Mismatch::NoFeed { .. } | Mismatch::Unregistered { .. })) => {
            open_halves(data, History::Maintained)?.0.init_logged().map_err(|_| error)?;
            Ok(open()?)
        }
        opened => Ok(opened?),
    }
}

/// Whether stores and sequencer do not belong together.
pub fn is_mismatch(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref().and_then(seriatim_kv::Error::mismatch).is_some()
}

/// Gives a mismatch the exit code of a failed check.
pub fn fail_on_mismatch(outcome: Outcome) -> Outcome {
    match outcome {
        Err(error) if is_mismatch(error.as_ref()) => {
            print_error(error.as_ref());
            Ok(ExitCode::from(EXIT_FAILED))
        }
        outcome => outcome,
    }
}

impl Place<'_> {
    /// An embedded database that exists. Opening any other directory would create one.
    pub fn embedded(data: &Path) -> Result<Place<'_>, Box<dyn Error>> {
        refuse_unfinished_restore(data)?;
        match data.join("store").is_dir() {
            true => Ok(Place::Embedded(data)),
            false if data.join("log/identity").is_file() => Err(format!(
                "the database in {} has no directory `store`: put it back, or use `seriatim tables rebuild`",
                data.display()
            )
            .into()),
            false => {
                Err(format!("there is no embedded database in {}: it has no directory `store`", data.display()).into())
            }
        }
    }

    /// Opens the database as a program does.
    pub fn open(&self, history: History) -> Result<Db, Box<dyn Error>> {
        match self {
            Place::Embedded(data) => {
                Db::open_with(data, &history.options()).map_err(|error| running::advise_if_locked(error.into(), data))
            }
            Place::Served(..) | Place::Running(_) => Ok(self.open_unchecked(history)?.0),
        }
    }

    /// Opens it whether or not its parts belong together.
    pub fn open_unchecked(&self, history: History) -> Result<(Db, Sequencer), Box<dyn Error>> {
        match self {
            Place::Embedded(data) => {
                // Only the log can tell a store's damaged end from a torn one, which opening the store alone would cut off.
                if let Err(error) = Db::open_with(data, &history.options())
                    && error.mismatch().is_none()
                {
                    return Err(running::advise_if_locked(error.into(), data));
                }
                open_halves(data, history)
            }
            Place::Served(stores, target) => {
                let client = target.connect()?;
                Ok((stores.open(client.clone())?, Sequencer::Served(client)))
            }
            Place::Running(target) => {
                let server = running::connect(target)?;
                Ok((server.open()?, Sequencer::Served(server.sequencer)))
            }
        }
    }

    /// A client of the database's sequencer. `None` for an embedded database.
    pub fn connect_to_sequencer(&self) -> Result<Option<Client>, Box<dyn Error>> {
        Ok(match self {
            Place::Embedded(_) => None,
            Place::Served(_, target) | Place::Running(target) => Some(target.connect()?),
        })
    }

    /// Opens the database for a command that only reads rows, and so accepts stores that are not durable.
    pub fn open_for_reading(self) -> Result<Reading, Box<dyn Error>> {
        let place = match self {
            Place::Embedded(_) => return Ok(Reading { db: self.open(History::ReadOnly)?, client: None }),
            Place::Served(stores, target) => Place::Served(stores.for_reading(), target),
            running @ Place::Running(_) => running,
        };
        let (db, sequencer) = place.open_unchecked(History::ReadOnly)?;
        let client = match sequencer {
            Sequencer::Served(client) => Some(client),
            Sequencer::Embedded(_) => None,
        };
        Ok(Reading { db, client })
    }
}

impl Sequencer {
    pub fn id(&self) -> String {
        match self {
            Sequencer::Embedded(embedded) => embedded.sequencer_id().to_string(),
            Sequencer::Served(client) => client.hello().store.to_string(),
        }
    }

    pub fn feed(&self, request: FeedRequest) -> Result<FeedReply, Box<dyn Error>> {
        match self {
            Sequencer::Embedded(embedded) => Ok(embedded.feed(request)?),
            Sequencer::Served(client) => Ok(client.feed(&request)?),
        }
    }
}

impl Stores {
    fn new(
        mut all: Vec<(StoreName, String)>,
        file: Option<PathBuf>,
        DurabilityArgs { accept_volatile }: DurabilityArgs,
    ) -> Stores {
        all.sort();
        Stores { all, file, durability: if accept_volatile { Durability::Process } else { Durability::Sync } }
    }

    pub fn in_file(file: &Path, durability: DurabilityArgs) -> Result<Stores, Box<dyn Error>> {
        Ok(Stores::new(stores_in(file)?, Some(file.to_owned()), durability))
    }

    /// A reader relies on no durability.
    pub fn for_reading(self) -> Stores {
        Stores { durability: Durability::Process, ..self }
    }

    pub fn durability(&self) -> Durability {
        self.durability
    }

    pub fn names(&self) -> impl ExactSizeIterator<Item = &StoreName> {
        self.all.iter().map(|(name, _)| name)
    }

    /// The name and the address of each store. An address may contain a password.
    pub fn addresses(&self) -> impl Iterator<Item = (&StoreName, &str)> {
        self.all.iter().map(|(name, address)| (name, address.as_str()))
    }

    pub fn accepts_volatile(&self) -> bool {
        matches!(self.durability, Durability::Process)
    }

    /// Connects to one store after the other.
    pub fn connect_each(
        &self,
        connect: fn(&str, Durability) -> Result<AnyStore, StoreError>,
    ) -> impl Iterator<Item = Result<(StoreName, AnyStore), String>> {
        self.all.iter().map(move |(name, address)| match connect(address, self.durability) {
            Ok(store) => Ok((name.clone(), store)),
            // Omit the address: it may contain a password.
            Err(error) => Err(escape(&format!("store {name}: {}", chain(&error))).into_owned()),
        })
    }

    /// The database. It finds a store that is added later in the file.
    pub fn open(&self, client: Client) -> Result<Db, String> {
        Ok(self.open_with(self.connect()?, client))
    }

    /// As [`Stores::open`], with those of the stores that are connected.
    pub fn open_with(&self, connected: Vec<(StoreName, AnyStore)>, client: Client) -> Db {
        self.file.iter().fold(Db::sharded(connected, client), |db, file| db.with_stores_file(file, self.durability))
    }

    /// Connects to all stores, or fails. That writes nothing.
    pub fn connect(&self) -> Result<Vec<(StoreName, AnyStore)>, String> {
        self.connect_each(AnyStore::connect).collect()
    }
}

/// Parses a value of `--store`.
fn parse(text: &str) -> Result<(StoreName, String), String> {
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
    Ok(stores_file::parse(file, &text)?)
}

/// A flag that SIGINT and SIGTERM set, so that a command can finish its call to a store.
pub fn stop_on_signals() -> io::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    Ok(stop)
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    fn parsed(flags: &[&str]) -> DatabaseArgs {
        let command = DatabaseArgs::augment_args(Command::new("status").no_binary_name(true));
        DatabaseArgs::from_arg_matches(&command.try_get_matches_from(flags).unwrap()).unwrap()
    }

    #[test]
    fn default_address_is_a_sequencer_only_beside_stores() {
        assert!(
            matches!(parsed(&[]).place(), Ok(Place::Running(target)) if target.server.addr == TABLE_SERVER_ADDRESS)
        );
        assert_eq!(parsed(&["--stores", "bank.toml"]).target.server.addr, SEQUENCER_ADDRESS);
        assert_eq!(parsed(&["--store", "bern=redis://bern"]).target.server.addr, SEQUENCER_ADDRESS);
        assert_eq!(parsed(&["--stores", "bank.toml", "--addr", "db:1"]).target.server.addr, "db:1");
    }
}
