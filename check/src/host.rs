//! A store in a process of its own, reached over a Unix socket.
//!
//! The check kills sequencers and clients, never the store: this process owns a fjall store, outlives them all, and
//! gives them [`seriatim_kv::Store`] through [`HostedStore`]. It also remembers which versions were put last, so that an
//! auditor finds the newest rows in one question.
//!
//! ```text
//!  client process ── HostedStore ──┐   length-prefixed frames, one answer to each question
//!  client process ── HostedStore ──┼── Unix socket ── serve: a thread per connection ── FjallStore
//!  auditor        ── HostedStore ──┘
//! ```

mod client;
mod protocol;
mod recent;
mod server;

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use seriatim_kv::{Durability, FjallStore};

pub use self::client::HostedStore;
use self::server::StoreHost;
use super::children::Owned;
use super::error::{CheckError, doing};
use super::server::open_log;

/// What the store's host says on its standard output when it listens.
const READY: &str = "ready";

/// A store in a process of its own; started by checks.
#[derive(Clone, Debug, clap::Args)]
pub struct StoreHostArgs {
    /// The socket to make.
    #[arg(long)]
    socket: PathBuf,
    /// Where the store keeps its files.
    #[arg(long)]
    dir: PathBuf,
}

/// Is the store's host, until it fails.
pub fn run(args: &StoreHostArgs) -> Result<(), Box<dyn std::error::Error>> {
    // Nobody kills this process, so what the operating system has is safe.
    let store = FjallStore::open(&args.dir, Durability::Process)?;
    let host = StoreHost::bind(&args.socket, store)?;
    writeln!(std::io::stdout(), "{READY}")?;
    Ok(host.serve()?)
}

/// Where the host in the directory of a run listens.
pub fn socket(directory: &Path) -> PathBuf {
    directory.join("store.sock")
}

/// Starts the store's host and waits until it listens.
pub fn start(directory: &Path) -> Result<Owned, CheckError> {
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    let (socket, store) = (text(socket(directory)), text(directory.join("store")));
    let arguments = ["check", "store-host", "--socket", &socket, "--dir", &store];
    let log = open_log(&directory.join("store.log"))?;
    let started = Owned::start(arguments, |command| command.stdout(Stdio::piped()).stderr(log));
    let mut host = started.map_err(doing("start the store's host"))?;
    let words = host.pipes().stdout.take().expect("asked for above");
    let mut line = String::new();
    BufReader::new(words).read_line(&mut line).map_err(doing("hear from the store's host"))?;
    if line.trim_end() == READY { Ok(host) } else { Err(CheckError::HostSilent) }
}
