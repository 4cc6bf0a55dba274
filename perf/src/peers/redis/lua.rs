//! A sequencer in two Redis scripts, and its load. `redis-benchmark` cannot pass a begin's reply to the commit.
//!
//! Each commit is pipelined with the next begin, so a transaction costs one round trip and one sync, as it does with
//! Seriatim's chained begins.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use seriatim_load::error::Error;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use super::SERVER;
use crate::peers::child::{Running as Child, failed};
use crate::peers::tasks::{self, Round};
use crate::peers::{KEYS, Measured, Running, Shape, WRITES};

/// Returns a start timestamp. `KEYS[1]` is the clock.
const BEGIN: &str = include_str!("begin.lua");
/// Returns the commit timestamp, or 0 if a key after the clock was committed since the start timestamp `ARGV[1]`.
const COMMIT: &str = include_str!("commit.lua");
const CLOCK: &str = "clock";

/// A server that has the scripts.
pub(super) struct Lua {
    child: Child,
    runtime: Runtime,
    scripts: Scripts,
    /// Seeds the connections, so that no round repeats the keys of another.
    random: fastrand::Rng,
}

/// The digests by which the server knows the scripts.
#[derive(Clone, Default)]
struct Scripts {
    begin: String,
    commit: String,
}

impl Lua {
    pub fn load(child: Child) -> Result<Lua, Error> {
        let runtime = tasks::runtime(SERVER)?;
        let scripts = runtime.block_on(async {
            let mut connection = Connection::open(child.port, Scripts::default()).await?;
            Ok(Scripts { begin: connection.load(BEGIN).await?, commit: connection.load(COMMIT).await? })
        });
        Ok(Lua { child, runtime, scripts: scripts.map_err(broken)?, random: fastrand::Rng::with_seed(1) })
    }
}

impl Running for Lua {
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error> {
        self.runtime.block_on(async {
            let mut callers = Vec::new();
            for _ in 0..shape.connections {
                let connection = Connection::open(self.child.port, self.scripts.clone()).await.map_err(broken)?;
                callers.push((connection, self.random.fork(), shape.depth));
            }
            tasks::measure(SERVER, side, callers, |(connection, random, depth), round| async move {
                connection.repeat(random, depth, &round).await.map_err(broken)
            })
            .await
        })
    }
}

fn broken(error: io::Error) -> Error {
    failed(SERVER, error)
}

/// A pipelined connection. Requests are queued, and sent once no received reply is left to handle.
struct Connection {
    socket: BufReader<TcpStream>,
    scripts: Scripts,
    queued: Vec<u8>,
    line: String,
    argument: Vec<u8>,
}

impl Connection {
    async fn open(port: u16, scripts: Scripts) -> io::Result<Connection> {
        let socket = TcpStream::connect(("127.0.0.1", port)).await?;
        socket.set_nodelay(true)?;
        let socket = BufReader::new(socket);
        Ok(Connection { socket, scripts, queued: Vec::new(), line: String::new(), argument: Vec::new() })
    }

    /// Keeps `depth` transactions in flight until the round is over.
    async fn repeat(mut self, mut random: fastrand::Rng, depth: u32, round: &Round) -> io::Result<()> {
        // For each begin in flight: when the commit before it was queued, if there is one.
        let mut in_flight: VecDeque<Option<Instant>> = VecDeque::new();
        for _ in 0..depth {
            self.queue_begin()?;
            in_flight.push_back(None);
        }
        while let Some(commit) = in_flight.pop_front() {
            if let Some(queued) = commit
                && self.number().await? != 0
            {
                round.record(queued.elapsed());
            }
            let start = self.number().await?;
            if commit.is_none() || !round.is_over() {
                let keys: [u64; WRITES as usize] = std::array::from_fn(|_| random.u64(0..KEYS));
                self.queue_commit(start, &keys)?;
                self.queue_begin()?;
                in_flight.push_back(Some(Instant::now()));
            }
        }
        Ok(())
    }

    /// Loads a script and returns its digest.
    async fn load(&mut self, script: &str) -> io::Result<String> {
        write!(self.queued, "*3\r\n$6\r\nSCRIPT\r\n$4\r\nLOAD\r\n")?;
        self.queue_argument(script)?;
        match self.reply().await? {
            "$40" => Ok(self.reply().await?.to_owned()),
            other => Err(unexpected(other)),
        }
    }

    fn queue_begin(&mut self) -> io::Result<()> {
        write!(self.queued, "*4\r\n$7\r\nEVALSHA\r\n$40\r\n{}\r\n$1\r\n1\r\n", self.scripts.begin)?;
        self.queue_argument(CLOCK)
    }

    fn queue_commit(&mut self, start: u64, keys: &[u64]) -> io::Result<()> {
        write!(self.queued, "*{}\r\n$7\r\nEVALSHA\r\n$40\r\n{}\r\n", keys.len() + 5, self.scripts.commit)?;
        self.queue_argument(keys.len() + 1)?;
        self.queue_argument(CLOCK)?;
        keys.iter().chain([&start]).try_for_each(|number| self.queue_argument(number))
    }

    fn queue_argument(&mut self, argument: impl Display) -> io::Result<()> {
        self.argument.clear();
        write!(self.argument, "{argument}")?;
        write!(self.queued, "${}\r\n", self.argument.len())?;
        self.queued.extend_from_slice(&self.argument);
        self.queued.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// The next line from the server.
    async fn reply(&mut self) -> io::Result<&str> {
        if !self.socket.buffer().contains(&b'\n') {
            self.socket.write_all(&self.queued).await?;
            self.queued.clear();
        }
        self.line.clear();
        match self.socket.read_line(&mut self.line).await? {
            0 => Err(io::Error::other("it closed a connection")),
            _ => Ok(self.line.trim_end()),
        }
    }

    async fn number(&mut self) -> io::Result<u64> {
        let reply = self.reply().await?;
        reply.strip_prefix(':').and_then(|number| number.parse().ok()).ok_or_else(|| unexpected(reply))
    }
}

fn unexpected(reply: &str) -> io::Error {
    io::Error::other(format!("it replied {reply}"))
}
