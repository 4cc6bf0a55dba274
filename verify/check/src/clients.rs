//! A pool of client processes for checks: starts them, reads their reports, and kills and replaces them.
//!
//! ```text
//!  the run                                        a client process
//!  pool ── orders, on its standard input ──────▶ worker ── transactions ──▶ server, store host
//!    ▲                                              │ history recorder
//!    └── messages, on its standard output ──────────┘
//!         └──▶ the check's callback, and the history file for `seriatim check history`
//! ```

mod history_recorder;
mod messages;
pub mod record;
mod worker;

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdout, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub use self::messages::Message;
pub use self::worker::{ClientArgs, Worker};

use seriatim_history::Row;
use seriatim_kit::Process;

use self::record::HistoryFile;
use crate::error::{CheckError, doing};
use crate::harness::args::InjectedBug;
use crate::harness::child_process;
use crate::harness::run::Run;
use crate::harness::server::open_log;
use crate::harness::store_host;

/// One in this many kills happens half-way: between a commit and the writes to the stores.
const HALF_WAY_ONE_IN: u64 = 4;
/// Time for a client to reach that point; after it the client is killed anyway.
const HALF_WAY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long clients may take to end their last transactions.
const QUIT_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest interval between polls of the pool.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An event from the client with the given number.
#[derive(Debug)]
enum Event {
    /// The client has halted half-way.
    Halted(u32),
    /// The client reported a fatal error, or wrote an invalid line.
    Failed(CheckError),
    /// The client's output is closed, and all its messages were processed.
    Ended(u32),
}

/// Callback for every message, with the number of the client that sent it.
pub type OnMessage = Arc<dyn Fn(u32, &Message) + Send + Sync>;

/// Settings shared by all clients of a run.
#[derive(Clone)]
pub struct ClientSetup {
    /// The client subcommand and its arguments other than [`ClientArgs`].
    pub command: Vec<String>,
    /// Server addresses, assigned to clients round-robin.
    pub servers: Vec<String>,
    /// Its directory has the store host's socket, and gets the clients' log.
    pub run: Run,
    pub seed: u64,
    pub on_message: OnMessage,
    /// The run's history, if one is written.
    pub record: Option<Arc<HistoryFile>>,
}

/// A client process.
struct Client {
    /// Unique within a run.
    number: u32,
    /// When the client was ordered to halt.
    halting: Option<Instant>,
    /// False once its output has ended.
    is_alive: bool,
    process: Process,
    listener: Option<JoinHandle<()>>,
}

/// The clients of a run.
pub struct ClientPool {
    setup: ClientSetup,
    events: Sender<Event>,
    received: Receiver<Event>,
    clients: Vec<Client>,
    next_number: u32,
    /// Clients killed.
    pub kills: u64,
    /// Clients killed half-way through a transaction.
    pub half_way_kills: u64,
}

impl ClientPool {
    /// Starts `count` clients.
    pub fn start(setup: ClientSetup, count: u32) -> Result<ClientPool, CheckError> {
        let ((events, received), clients) = (mpsc::channel(), Vec::new());
        let mut pool = ClientPool { setup, events, received, clients, next_number: 1, kills: 0, half_way_kills: 0 };
        pool.clients = (0..count).map(|_| pool.start_one()).collect::<Result<_, _>>()?;
        Ok(pool)
    }

    fn start_one(&mut self) -> Result<Client, CheckError> {
        let number = self.next_number;
        self.next_number += 1;
        Client::start(&self.setup, number, self.events.clone())
    }

    /// Waits briefly for an event, handles all pending ones, and kills clients that did not reach their halting point in
    /// time. Fails after SIGINT or SIGTERM.
    pub fn poll(&mut self) -> Result<(), CheckError> {
        self.setup.run.check_interrupted()?;
        let mut event = self.received.recv_timeout(POLL_INTERVAL).ok();
        while let Some(received) = event {
            match received {
                Event::Failed(error) => return Err(error),
                Event::Halted(number) => {
                    if let Some(index) = self.clients.iter().position(|client| client.number == number) {
                        self.half_way_kills += 1;
                        self.replace(index)?;
                    }
                }
                // A killed client has already been replaced, so its number is not found.
                Event::Ended(number) => {
                    if let Some(client) = self.clients.iter_mut().find(|client| client.number == number) {
                        client.is_alive = false;
                    }
                }
            }
            event = self.received.try_recv().ok();
        }
        let stuck = |client: &Client| client.halting.is_some_and(|since| since.elapsed() >= HALF_WAY_TIMEOUT);
        while let Some(index) = self.clients.iter().position(stuck) {
            self.replace(index)?;
        }
        Ok(())
    }

    /// Polls for this long.
    pub fn poll_for(&mut self, time: Duration) -> Result<(), CheckError> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.poll()?;
        }
        Ok(())
    }

    /// Kills a random client, or orders it to halt half-way and be killed there.
    pub fn choose_victim(&mut self, random: &mut fastrand::Rng) -> Result<(), CheckError> {
        let candidates: Vec<usize> = (0..self.clients.len()).filter(|i| self.clients[*i].halting.is_none()).collect();
        let Some(victim) = random.choice(candidates) else { return Ok(()) };
        if !self.clients[victim].is_alive {
            let number = self.clients[victim].number;
            return Err(CheckError::Client { number, why: "it exited unexpectedly".into() });
        }
        let chosen = self.kills + self.clients.iter().filter(|client| client.halting.is_some()).count() as u64;
        if chosen.is_multiple_of(HALF_WAY_ONE_IN) {
            self.clients[victim].halting = Some(Instant::now());
            let orders = self.clients[victim].process.stdin.as_mut().expect("the stream is piped");
            orders.write_all(b"halt\n").map_err(doing("send a command to a client"))
        } else {
            self.replace(victim)
        }
    }

    fn replace(&mut self, index: usize) -> Result<(), CheckError> {
        self.clients[index].kill();
        self.kills += 1;
        self.clients[index] = self.start_one()?;
        Ok(())
    }

    /// Lets the clients finish their last transactions, and kills any that take too long.
    pub fn end(&mut self) -> Result<(), CheckError> {
        let give_up = Instant::now() + QUIT_TIMEOUT;
        while self.clients.iter().any(|client| client.is_alive) && Instant::now() < give_up {
            // A client quits when its input ends. One that halts just now is replaced, so there may be new ones.
            self.clients.iter_mut().for_each(|client| client.process.stdin = None);
            self.poll()?;
        }
        self.clients.iter_mut().for_each(Client::kill);
        Ok(())
    }
}

impl Client {
    fn start(setup: &ClientSetup, number: u32, events: Sender<Event>) -> Result<Client, CheckError> {
        let server = &setup.servers[number as usize % setup.servers.len()];
        let seed = setup.seed.wrapping_add(number.into());
        let log = open_log(&setup.run.directory.join("clients.log"))?;
        let started = child_process::start(|command| {
            command.arg("check").args(&setup.command).args(setup.record.is_some().then_some("--record"));
            command.args(setup.run.bug.map(InjectedBug::flag));
            command.args(["--server", server, "--number", &number.to_string(), "--seed", &seed.to_string()]);
            command.arg("--store").arg(store_host::socket(&setup.run.directory));
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log)
        });
        let mut process = started.map_err(doing("start a client"))?;
        let output = process.stdout.take().expect("the stream is piped");
        let setup = setup.clone();
        let listener = thread::Builder::new()
            .name(format!("client-{number}"))
            .spawn(move || listen(&setup, number, output, &events))
            .map_err(doing("start a thread"))?;
        Ok(Client { number, halting: None, is_alive: true, process, listener: Some(listener) })
    }

    /// Sends SIGKILL and waits until all messages of the client are processed.
    fn kill(&mut self) {
        self.process.end();
        if let Some(listener) = self.listener.take() {
            // The thread panics only if the callback does, and then there is nothing more to read.
            let _ = listener.join();
        }
    }
}

/// The lines of a client's output, without a last line that a kill has cut off.
fn whole_lines(output: ChildStdout) -> impl Iterator<Item = String> {
    let mut output = BufReader::new(output);
    std::iter::from_fn(move || {
        let mut line = String::new();
        output.read_line(&mut line).ok()?;
        line.pop().filter(|last| *last == '\n').map(|_| line)
    })
}

fn listen(setup: &ClientSetup, number: u32, output: ChildStdout, events: &Sender<Event>) {
    // The receiver is gone only if the run is over.
    let send = |event| drop(events.send(event));
    let mut opened = None;
    let add = |row: Option<Box<Row>>| {
        if let (Some(row), Some(record)) = (row, &setup.record) {
            record.add(*row);
        }
    };
    for line in whole_lines(output) {
        let Ok(message) = serde_json::from_str(&line) else {
            send(Event::Failed(CheckError::ClientProtocol { number, line }));
            break;
        };
        (setup.on_message)(number, &message);
        match message {
            // If the previous transaction is still open, its outcome stays unknown.
            Message::Opened(row) => add(opened.replace(row)),
            Message::Closed(row) => {
                opened = None;
                add(Some(row));
            }
            Message::Halted => send(Event::Halted(number)),
            Message::Failed(why) => send(Event::Failed(CheckError::Client { number, why })),
            _ => {}
        }
    }
    add(opened);
    send(Event::Ended(number));
}
