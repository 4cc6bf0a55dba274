//! Client processes of a check: started, heard, killed and replaced.
//!
//! ```text
//!  the run                                        a client process
//!  Crew ── orders, on its standard input ──────▶ worker ── transactions ──▶ server, store's host
//!    ▲                                              │ scribe
//!    └── messages, on its standard output ──────────┘
//!         └──▶ whoever takes notes, and the record: a history for `seriatim check history`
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

pub use self::messages::{Message, NoMessage};
pub use self::worker::{ClientArgs, Worker};

use self::messages::Order;
use self::record::Record;
use super::children::Owned;
use super::error::{CheckError, doing};
use super::server::open_log;

/// One kill in so many strikes between the two writes of a transaction.
const HALF_WAY_ONE_IN: u64 = 4;
/// How long a client may take to get there; then it is killed where it stands.
const HALF_WAY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long clients may take to end their last transactions.
const QUIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The run looks around at least this often.
pub const LOOK_EVERY: Duration = Duration::from_millis(10);

/// What happened to a client, by its number.
#[derive(Debug)]
enum Event {
    /// It stands between its two writes.
    Halted(u32),
    /// It said why it cannot go on.
    Failed(u32, String),
    /// It said something else than it should.
    Talked(u32, NoMessage),
    /// Its output has ended; everything it said before was noted.
    Ended(u32),
}

/// Is told whatever the client with this number says.
pub type Note = Arc<dyn Fn(u32, &Message) + Send + Sync>;

/// What all clients of a run are told at their start, and where their words go.
#[derive(Clone)]
pub struct ClientSetup {
    /// The subcommand that is a client, and what it takes beside [`ClientArgs`].
    pub command: Vec<String>,
    /// Ways to the server. Clients take them in turn.
    pub servers: Vec<String>,
    pub store: PathBuf,
    pub log: PathBuf,
    pub seed: u64,
    pub note: Note,
    /// The run's history, if one is written.
    pub record: Option<Arc<Record>>,
}

/// A client process.
struct Client {
    /// Its number; every process has its own.
    number: u32,
    /// Since when it has been ordered to halt.
    halting: Option<Instant>,
    /// False once its output has ended.
    talks: bool,
    process: Owned,
    orders: ChildStdin,
    listener: Option<JoinHandle<()>>,
}

/// The clients of a run.
pub struct Crew {
    setup: ClientSetup,
    events: Sender<Event>,
    heard: Receiver<Event>,
    interrupted: Arc<AtomicBool>,
    clients: Vec<Client>,
    next_number: u32,
    /// How many were killed.
    pub kills: u64,
    /// How many of these stood between their two writes.
    pub half_way_kills: u64,
}

impl Crew {
    /// A crew of nobody, which gives up once the run is interrupted.
    pub fn new(setup: ClientSetup, interrupted: Arc<AtomicBool>) -> Crew {
        let (events, heard) = mpsc::channel();
        let (clients, next_number) = (Vec::new(), 1);
        Crew { setup, events, heard, interrupted, clients, next_number, kills: 0, half_way_kills: 0 }
    }

    /// Starts so many more.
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

    /// Waits for news, at most so long, and sees to all that are there.
    pub fn hear(&mut self, wait: Duration) -> Result<(), CheckError> {
        if self.interrupted.load(Ordering::SeqCst) {
            return Err(CheckError::Interrupted);
        }
        let mut event = self.heard.recv_timeout(wait).ok();
        while let Some(heard) = event {
            match heard {
                Event::Failed(number, why) => return Err(CheckError::Client { number, why }),
                Event::Talked(number, source) => return Err(CheckError::ClientTalk { number, source }),
                Event::Halted(number) => {
                    if let Some(index) = self.clients.iter().position(|client| client.number == number) {
                        self.half_way_kills += 1;
                        self.replace(index)?;
                    }
                }
                // One that was killed has been replaced, and nobody has its number any more.
                Event::Ended(number) => {
                    if let Some(client) = self.clients.iter_mut().find(|client| client.number == number) {
                        client.talks = false;
                    }
                }
            }
            event = self.heard.try_recv().ok();
        }
        Ok(())
    }

    /// Kills a client, or orders it to stand still where it hurts most, to be killed there.
    pub fn choose_victim(&mut self, random: &mut fastrand::Rng) -> Result<(), CheckError> {
        let candidates: Vec<usize> = (0..self.clients.len()).filter(|i| self.clients[*i].halting.is_none()).collect();
        let Some(victim) = random.choice(candidates) else { return Ok(()) };
        if !self.clients[victim].talks {
            let number = self.clients[victim].number;
            return Err(CheckError::Client { number, why: "it ended by itself".into() });
        }
        let chosen = self.kills + self.clients.iter().filter(|client| client.halting.is_some()).count() as u64;
        if chosen.is_multiple_of(HALF_WAY_ONE_IN) {
            self.clients[victim].halting = Some(Instant::now());
            self.clients[victim].order(Order::Halt).map_err(doing("give a client an order"))
        } else {
            self.replace(victim)
        }
    }

    /// Kills who does not get to where it was to stand still.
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

    /// Lets the clients end their last transactions, and kills who does not.
    pub fn end(&mut self) -> Result<(), CheckError> {
        for client in &mut self.clients {
            // Who is gone has no ears, and is found below.
            let _ = client.order(Order::Quit);
        }
        let give_up = Instant::now() + QUIT_TIMEOUT;
        while self.clients.iter().any(|client| client.talks) && Instant::now() < give_up {
            self.hear(LOOK_EVERY)?;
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
            Owned::start(arguments, |command| command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log));
        let mut process = started.map_err(doing("start a client"))?;
        let pipes = process.pipes();
        let orders = pipes.stdin.take().expect("asked for above");
        let words = pipes.stdout.take().expect("asked for above");
        let setup = setup.clone();
        let listener = thread::Builder::new()
            .name(format!("client-{number}"))
            .spawn(move || listen(&setup, number, words, &events))
            .map_err(doing("start a thread"))?;
        Ok(Client { number, halting: None, talks: true, process, orders, listener: Some(listener) })
    }

    /// Gives an order. A client that is gone does not hear it; the end of its output tells.
    fn order(&mut self, order: Order) -> io::Result<()> {
        self.orders.write_all(format!("{order}\n").as_bytes())
    }

    /// Kills it with SIGKILL and waits until all that it said was noted.
    fn kill(&mut self) {
        self.process.kill();
        if let Some(listener) = self.listener.take() {
            // It panics only if the notes are broken, and then nobody reads on.
            let _ = listener.join();
        }
    }
}

fn listen(setup: &ClientSetup, number: u32, words: ChildStdout, events: &Sender<Event>) {
    // Whoever listens for events may have ended: then the run is over, and this client with it.
    let tell = |event| drop(events.send(event));
    let mut opened = None;
    let add = |row: Option<String>| {
        if let (Some(row), Some(record)) = (row, &setup.record) {
            record.add_line(&row);
        }
    };
    for line in BufReader::new(words).lines() {
        let Ok(line) = line else { break };
        let message = match line.parse::<Message>() {
            Ok(message) => message,
            Err(error) => {
                tell(Event::Talked(number, error));
                break;
            }
        };
        (setup.note)(number, &message);
        match message {
            // Of the one before nobody heard how it ended.
            Message::Opened(row) => add(opened.replace(row)),
            Message::Closed(row) => {
                opened = None;
                add(Some(row));
            }
            Message::Halted(_) => tell(Event::Halted(number)),
            Message::Failed(why) => tell(Event::Failed(number, why)),
            _ => {}
        }
    }
    add(opened);
    tell(Event::Ended(number));
}
