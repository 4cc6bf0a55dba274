//! The store host: a separate process that serves a store over a Unix socket.
//!
//! Checks kill sequencers and clients, never the store. The host owns a fjall store, in which [`HostedStore`] opens a
//! logged or a direct database. For a direct database the host also tracks the most recently written versions, so that an
//! auditor finds the newest rows with one request.
//!
//! ```text
//!  client process ── HostedStore ──┐   length-prefixed frames, one reply to each request
//!  client process ── HostedStore ──┼── Unix socket ── serve: a thread per connection ── FjallStore
//!  auditor        ── HostedStore ──┘
//! ```

mod client;
mod protocol;
mod recent;
mod server;

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use seriatim_console::output::Outcome;
use seriatim_kit::Process;
use seriatim_kv::{Durability, FjallStore};

pub use self::client::HostedStore;
use super::child_process;
use super::server::open_log;
use crate::error::{CheckError, doing};

/// The line that the host prints once it listens.
const READY: &str = "ready";

/// Arguments of the store host, which checks start themselves.
#[derive(Clone, Debug, clap::Args)]
pub struct StoreHostArgs {
    /// Path of the socket to create.
    #[arg(long)]
    socket: PathBuf,
    /// Where the store keeps its files.
    #[arg(long)]
    dir: PathBuf,
}

/// Serves the store until an error occurs.
pub fn run(args: &StoreHostArgs) -> Outcome {
    // This process is never killed during a run, so it need not sync.
    let store = FjallStore::open(&args.dir, Durability::Process)?;
    let listener = UnixListener::bind(&args.socket)?;
    writeln!(std::io::stdout(), "{READY}")?;
    Err(server::serve(&listener, store).into())
}

/// The path of the host's socket in a run's directory.
pub fn socket(directory: &Path) -> PathBuf {
    directory.join("store.sock")
}

/// Starts the store host and waits until it listens.
pub fn start(directory: &Path) -> Result<Process, CheckError> {
    let log = open_log(&directory.join("store.log"))?;
    let started = child_process::start(|command| {
        command
            .args(["check", "store-host", "--socket"])
            .arg(socket(directory))
            .arg("--dir")
            .arg(directory.join("store"));
        command.stdout(Stdio::piped()).stderr(log)
    });
    let mut host = started.map_err(doing("start the store host"))?;
    let output = host.stdout.take().expect("the stream is piped");
    let mut line = String::new();
    BufReader::new(output).read_line(&mut line).map_err(doing("read from the store host"))?;
    if line.trim_end() == READY { Ok(host) } else { Err(CheckError::HostSilent) }
}
