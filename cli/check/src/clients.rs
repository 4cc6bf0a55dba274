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

use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub use self::messages::Message;
pub use self::worker::{ClientArgs, Worker};

use seriatim_kit::Process;

use self::messages::{InvalidMessage, Order};
use self::record::HistoryFile;
use crate::error::{CheckError, doing};
use crate::harness::child_process;
use crate::harness::server::open_log;

/// One in this many kills happens between the two writes of a transaction.
const HALF_WAY_ONE_IN: u64 = 4;
/// Time for a client to reach that point; after it the client is killed anyway.
const HALF_WAY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long clients may take to end their last transactions.
const QUIT_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest interval between polls of the pool.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An event from the client with the given number.
#[derive(Debug)]
enum Event {
    /// The client has halted between its two writes.
    Halted(u32),
    /// The client reported a fatal error.
    Failed(u32, String),
    /// The client wrote an invalid line.
    Invalid(u32, InvalidMessage),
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
    pub store: PathBuf,
    pub log: PathBuf,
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
    orders: ChildStdin,
    listener: Option<JoinHandle<()>>,
}

/// The clients of a run.
pub struct ClientPool {
    setup: ClientSetup,
    events: Sender<Event>,
    received: Receiver<Event>,
    interrupted: Arc<AtomicBool>,
    clients: Vec<Client>,
    next_number: u32,
    /// Clients killed.
    pub kills: u64,
    /// Clients killed between their two writes.
    pub half_way_kills: u64,
}

impl ClientPool {
    /// Creates an empty pool. Polling fails once `interrupted` is set.
    pub fn new(setup: ClientSetup, interrupted: Arc<AtomicBool>) -> ClientPool {
        let (events, received) = mpsc::channel();
        let (clients, next_number) = (Vec::new(), 1);
        ClientPool { setup, events, received, interrupted, clients, next_number, kills: 0, half_way_kills: 0 }
    }

    /// Starts `count` more clients.
    pub fn start(&mut self, count: u32) -> Result<(), CheckError> {
        for _ in 0..count {
            let client = self.start_one()?;
            self.clients.push(client);
        }
        Ok(())
    }

    fn start_one(&mut self) -> Result<Client, CheckError> {
        let number = self.next_number;
        self.next_number += 1;
        Client::start(&self.setup, number, self.events.clone())
    }

    /// Waits at most `wait` for an event, then handles all pending events.
    pub fn poll(&mut self, wait: Duration) -> Result<(), CheckError> {
        if self.interrupted.load(Ordering::SeqCst) {
            return Err(CheckError::Interrupted);
        }
        let mut event = self.received.recv_timeout(wait).ok();
        while let Some(received) = event {
            match received {
                Event::Failed(number, why) => return Err(CheckError::Client { number, why }),
                Event::Invalid(number, InvalidMessage(line)) => {
                    return Err(CheckError::ClientProtocol { number, line });
                }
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
        Ok(())
    }

    /// Kills a random client, or orders it to halt between two writes and be killed there.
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
            self.clients[victim].order(Order::Halt).map_err(doing("send a command to a client"))
        } else {
            self.replace(victim)
        }
    }

    /// Kills clients that did not reach their halting point in time.
    pub fn kill_stuck_victims(&mut self) -> Result<(), CheckError> {
        let stuck = |client: &Client| client.halting.is_some_and(|since| since.elapsed() >= HALF_WAY_TIMEOUT);
        while let Some(index) = self.clients.iter().position(stuck) {
            self.replace(index)?;
        }
        Ok(())
    }

    fn replace(&mut self, index: usize) -> Result<(), CheckError> {
        self.clients[index].kill();
        self.kills += 1;
        self.clients[index] = self.start_one()?;
        Ok(())
    }

    /// Lets the clients finish their last transactions, and kills any that take too long.
    pub fn end(&mut self) -> Result<(), CheckError> {
        for client in &mut self.clients {
            // A client that has exited cannot be reached; the loop below notices the exit.
            let _ = client.order(Order::Quit);
        }
        let give_up = Instant::now() + QUIT_TIMEOUT;
        while self.clients.iter().any(|client| client.is_alive) && Instant::now() < give_up {
            self.poll(POLL_INTERVAL)?;
        }
        self.clients.iter_mut().for_each(Client::kill);
        Ok(())
    }
}

impl Client {
    fn start(setup: &ClientSetup, number: u32, events: Sender<Event>) -> Result<Client, CheckError> {
        let server = &setup.servers[number as usize % setup.servers.len()];
        let mut arguments = vec!["check".into()];
        arguments.extend_from_slice(&setup.command);
        arguments.extend(["--server".into(), server.clone()]);
        arguments.extend(["--store".into(), setup.store.to_string_lossy().into_owned()]);
        arguments.extend(["--number".into(), number.to_string()]);
        arguments.extend(["--seed".into(), setup.seed.wrapping_add(u64::from(number)).to_string()]);
        if setup.record.is_some() {
            arguments.push("--record".into());
        }
        let log = open_log(&setup.log)?;
        let started =
            child_process::start(arguments, |command| command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log));
        let mut process = started.map_err(doing("start a client"))?;
        let orders = process.stdin.take().expect("the stream is piped");
        let output = process.stdout.take().expect("the stream is piped");
        let setup = setup.clone();
        let listener = thread::Builder::new()
            .name(format!("client-{number}"))
            .spawn(move || listen(&setup, number, output, &events))
            .map_err(doing("start a thread"))?;
        Ok(Client { number, halting: None, is_alive: true, process, orders, listener: Some(listener) })
    }

    /// Sends an order. If the client has exited, the end of its output reports that.
    fn order(&mut self, order: Order) -> io::Result<()> {
        self.orders.write_all(format!("{order}\n").as_bytes())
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

fn listen(setup: &ClientSetup, number: u32, output: ChildStdout, events: &Sender<Event>) {
    // The receiver is gone only if the run is over.
    let send = |event| drop(events.send(event));
    let mut opened = None;
    let add = |row: Option<String>| {
        if let (Some(row), Some(record)) = (row, &setup.record) {
            record.add_line(&row);
        }
    };
    for line in BufReader::new(output).lines() {
        let Ok(line) = line else { break };
        let message = match line.parse::<Message>() {
            Ok(message) => message,
            Err(error) => {
                send(Event::Invalid(number, error));
                break;
            }
        };
        (setup.on_message)(number, &message);
        match message {
            // If the previous transaction is still open, its outcome stays unknown.
            Message::Opened(row) => add(opened.replace(row)),
            Message::Closed(row) => {
                opened = None;
                add(Some(row));
            }
            Message::Halted(_) => send(Event::Halted(number)),
            Message::Failed(why) => send(Event::Failed(number, why)),
            _ => {}
        }
    }
    add(opened);
    send(Event::Ended(number));
}
