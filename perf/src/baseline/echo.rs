//! The network baseline: an echo server with configurable request and reply sizes, and its load generator.
//!
//! Both are structured like the real ones: one thread and one poll, which reads all input of a socket and sends all
//! replies in one write. The server busy-polls by the same rules.
//! A frame carries only its own length, that of the reply it wants, and whether that reply waits for a sync.

mod client;

#[cfg(feature = "peers")]
pub(crate) use client::EchoCaller;
pub use client::echo;
pub(crate) use client::echo_open;

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use mio::event::Source;
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token, Waker};
use seriatim_net::{Wait, Waiting};

use super::sync_write::SyncFile;

/// Minimum frame size: the two lengths, 4 bytes each.
pub const FRAME_BYTES_MIN: u32 = 8;
/// A flag in the length of the wanted reply. Even a server with a log answers such a request at once, like a begin.
const UNSYNCED: u32 = 1 << 31;
/// Bytes that are read at once.
const READ_BYTES: usize = 256 << 10;
const LISTENER: Token = Token(usize::MAX);
const STOP: Token = Token(usize::MAX - 1);

/// Parameters of an echo load.
#[derive(Clone, PartialEq, Debug)]
pub struct EchoLoad {
    /// Connections, at least 1.
    pub connections: usize,
    /// Operations that each connection keeps in flight, at least 1.
    pub depth: u32,
    /// Bytes sent and received in each round trip of an operation. Operations that are due together share a frame, as
    /// they do with the sequencer. A frame has at least [`FRAME_BYTES_MIN`] bytes.
    pub steps: Vec<(f64, f64)>,
    /// Size of the key space, and keys per operation. The client draws and hashes them before the last step, like the
    /// real load generator, so that this cost is not attributed to the sequencer.
    pub draw: (u64, u32),
    /// How long it runs.
    pub time: Duration,
}

/// The result of [`echo`].
#[derive(Clone, Debug)]
pub struct Echoed {
    /// Operations that went through all of their steps.
    pub operations: u64,
    /// Frames that were answered.
    pub frames: u64,
    /// Bytes that the client sent.
    pub sent: u64,
    /// Bytes that the client received.
    pub received: u64,
    /// How long it took.
    pub elapsed: Duration,
    /// Nanoseconds from a frame to its answer, one for each operation in it.
    pub latency_ns: Histogram<u64>,
}

/// An echo server on its own thread and a free loopback port. Stops on drop.
pub struct EchoServer {
    address: SocketAddr,
    stop: Waker,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl EchoServer {
    /// Starts the server.
    ///
    /// # Errors
    /// If the socket, the poll or the thread cannot be created.
    pub fn start() -> io::Result<EchoServer> {
        EchoServer::spawn(true, None)
    }

    /// Unless it `may_poll`, the server sleeps whenever it waits. With a `log`, it writes and syncs all waiting requests
    /// together before it answers them. An [`UNSYNCED`] request causes no write: the next write has its bytes.
    pub(crate) fn spawn(may_poll: bool, log: Option<SyncFile>) -> io::Result<EchoServer> {
        let poll = Poll::new()?;
        let mut listener = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
        let address = listener.local_addr()?;
        listener.register(poll.registry(), LISTENER, Interest::READABLE)?;
        let stop = Waker::new(poll.registry(), STOP)?;
        let thread =
            std::thread::Builder::new().name("echo".to_owned()).spawn(move || serve(poll, &listener, may_poll, log))?;
        Ok(EchoServer { address, stop, thread: Some(thread) })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        // If the wake-up fails, a join would hang; the thread then ends with the process.
        if self.stop.wake().is_ok()
            && let Some(thread) = self.thread.take()
        {
            let _ = thread.join();
        }
    }
}

fn serve(mut poll: Poll, listener: &TcpListener, may_poll: bool, mut log: Option<SyncFile>) -> io::Result<()> {
    let mut events = Events::with_capacity(1024);
    let (mut ends, mut waiting): (Vec<Option<End>>, _) = (Vec::new(), Vec::new());
    let (started, mut waits) = (Instant::now(), Waiting::polling());
    let mut unwritten_bytes = 0;
    loop {
        let polls = may_poll && waits.choose(started.elapsed(), None) == Wait::Poll;
        if polls {
            std::thread::yield_now();
        }
        match poll.poll(&mut events, polls.then_some(Duration::ZERO)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            polled => polled?,
        }
        let now = started.elapsed();
        waits.woke(now, !events.is_empty(), false);
        waits.sample(now);
        for event in &events {
            match event.token() {
                STOP => return Ok(()),
                LISTENER => {
                    while let Some((stream, _)) = unless_blocked(listener.accept())? {
                        let end = End::new(stream, &poll, ends.len())?;
                        ends.push(Some(end));
                    }
                }
                Token(index) => {
                    let Some(end) = &mut ends[index] else { continue };
                    let served = end.take_requests().and_then(|requests| {
                        unwritten_bytes += requests.bytes as usize;
                        if requests.need_sync && log.is_some() {
                            waiting.push(index);
                            return Ok(());
                        }
                        end.write().map(drop)
                    });
                    // The client has disconnected.
                    if served.is_err() {
                        ends[index] = None;
                    }
                }
            }
        }
        if let Some(log) = log.as_mut().filter(|_| !waiting.is_empty()) {
            log.write_once(std::mem::take(&mut unwritten_bytes))?;
        }
        for index in waiting.drain(..) {
            ends[index].take_if(|end| end.write().is_err());
        }
    }
}

/// The input of one read.
struct Requests {
    bytes: u64,
    /// At least one complete request is not [`UNSYNCED`].
    need_sync: bool,
}

/// One end of a connection.
struct End {
    stream: TcpStream,
    /// Received bytes that are not processed yet.
    input: Vec<u8>,
    output: Vec<u8>,
    sent: usize,
    buffer: Vec<u8>,
}

impl End {
    fn new(mut stream: TcpStream, poll: &Poll, index: usize) -> io::Result<End> {
        stream.set_nodelay(true)?;
        stream.register(poll.registry(), Token(index), Interest::READABLE | Interest::WRITABLE)?;
        Ok(End { stream, input: Vec::new(), output: Vec::new(), sent: 0, buffer: vec![0; READ_BYTES] })
    }

    /// Reads until the socket is empty.
    fn read(&mut self) -> io::Result<u64> {
        let mut received = 0;
        loop {
            match unless_blocked(self.stream.read(&mut self.buffer))? {
                Some(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Some(count) => {
                    self.input.extend_from_slice(&self.buffer[..count]);
                    received += count as u64;
                    // A short read has emptied it.
                    if count < self.buffer.len() {
                        return Ok(received);
                    }
                }
                None => return Ok(received),
            }
        }
    }

    /// Consumes every complete frame, calling `each` with the requested reply length.
    fn frames(&mut self, mut each: impl FnMut(&mut Vec<u8>, u32)) {
        let mut taken = 0;
        while let Some((length, wanted)) = head(&self.input[taken..])
            && self.input.len() - taken >= length as usize
        {
            taken += length as usize;
            each(&mut self.output, wanted);
        }
        self.input.drain(..taken);
    }

    fn write(&mut self) -> io::Result<u64> {
        let before = self.sent;
        while self.sent < self.output.len() {
            match unless_blocked(self.stream.write(&self.output[self.sent..]))? {
                Some(count) => self.sent += count,
                None => break,
            }
        }
        let sent = (self.sent - before) as u64;
        if self.sent == self.output.len() {
            self.output.clear();
            self.sent = 0;
        }
        Ok(sent)
    }

    /// Reads requests and queues their replies.
    fn take_requests(&mut self) -> io::Result<Requests> {
        let bytes = self.read()?;
        let mut need_sync = false;
        self.frames(|output, wanted| {
            need_sync |= wanted & UNSYNCED == 0;
            put_frame(output, wanted & !UNSYNCED, 0);
        });
        Ok(Requests { bytes, need_sync })
    }
}

/// Parses a frame header, if complete: the frame's length and the reply's.
fn head(bytes: &[u8]) -> Option<(u32, u32)> {
    let (head, _) = bytes.split_first_chunk::<8>()?;
    let [a, b, c, d, e, f, g, h] = *head;
    Some((u32::from_le_bytes([a, b, c, d]).max(FRAME_BYTES_MIN), u32::from_le_bytes([e, f, g, h])))
}

fn put_frame(output: &mut Vec<u8>, length: u32, wanted: u32) {
    let end = output.len() + length as usize;
    output.extend_from_slice(&length.to_le_bytes());
    output.extend_from_slice(&wanted.to_le_bytes());
    output.resize(end, 0);
}

fn unless_blocked<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if [io::ErrorKind::WouldBlock, io::ErrorKind::Interrupted].contains(&error.kind()) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::baseline::sync_write::{BLOCK_BYTES, Engine, SyncPath};

    #[test]
    fn unsynced_request_is_written_only_with_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let log = SyncFile::create(&path, 4 * BLOCK_BYTES as u64, SyncPath::Buffered, Engine::Calls).unwrap();
        let server = EchoServer::spawn(false, Some(log)).unwrap();
        let mut stream = std::net::TcpStream::connect(server.address()).unwrap();
        let mut written_after = |flags: u32| {
            let mut request = Vec::new();
            put_frame(&mut request, BLOCK_BYTES as u32, FRAME_BYTES_MIN | flags);
            stream.write_all(&request).unwrap();
            stream.read_exact(&mut [0; FRAME_BYTES_MIN as usize]).unwrap();
            std::fs::read(&path).unwrap().into_iter().filter(|byte| *byte != 0).count()
        };
        assert_eq!(written_after(UNSYNCED), 0);
        assert_eq!(written_after(0), 2 * BLOCK_BYTES);
    }
}
