//! The store host: a separate process that serves a store over a Unix socket.
//!
//! Checks kill sequencers and clients, never the store. The host owns an embedded store, in which [`open`] opens a database.
//!
//! ```text
//!  client process ──┐   length-prefixed frames, one reply to each call
//!  client process ──┼── Unix socket ── a thread for each connection ── FjallStore
//!  auditor        ──┘
//! ```

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Mutex;
use std::thread;

use seriatim_console::output::Outcome;
use seriatim_kit::Process;
use seriatim_kv::rebuild::outlast_losses;
use seriatim_kv::testing::relay;
use seriatim_kv::{BoxError, Coordinator, Db, Durability, FjallStore};

use super::child_process;
use super::server::open_log;
use super::threads::lock;
use crate::error::{CheckError, asking, doing};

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
    writeln!(io::stdout(), "{READY}")?;
    thread::scope(|scope| {
        loop {
            let (mut stream, store) = (listener.accept()?.0, &store);
            // A broken connection affects only its client, which sees the error itself.
            scope.spawn(move || while answer_next_call(store, &mut stream).is_ok() {});
        }
    })
}

fn answer_next_call(store: &FjallStore, stream: &mut UnixStream) -> Result<(), BoxError> {
    let answer = relay::answer(store, &read_frame(stream)?)?;
    Ok(write_frame(stream, &answer)?)
}

/// Opens the database in the store behind this socket, as `tables serve` would. Each call in progress has a connection of its
/// own, and idle ones are kept for the next.
pub fn open(socket: &Path, sequencer: impl Coordinator) -> Result<Db, CheckError> {
    let (socket, idle) = (socket.to_owned(), Mutex::new(Vec::new()));
    let store = relay::connect(move |call| {
        let kept = lock(&idle).pop();
        let mut stream = kept.map_or_else(|| UnixStream::connect(&socket), Ok)?;
        write_frame(&mut stream, call)?;
        let answer = read_frame(&mut stream)?;
        lock(&idle).push(stream);
        Ok(answer)
    });
    let db = Db::new(store.map_err(asking("reach the store host"))?, sequencer);
    outlast_losses(&db);
    Ok(db)
}

/// Frames have no limit, since the rows of the checks are a few bytes long.
fn read_frame(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut body = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut body).map(|()| body)
}

fn write_frame(stream: &mut UnixStream, body: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(body.len() as u32).to_le_bytes(), body].concat())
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
