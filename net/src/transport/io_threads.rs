//! Sockets that threads of their own look after.
//!
//! Each thread reads, writes and, under TLS, encrypts for some of the connections; what it exchanges with the pipeline are
//! chunks of bytes in two mailboxes. So the one thread that decides is spared the system calls for sockets, a quarter of its time
//! under full load, and all of TLS, handshakes included. Each request is woken for twice more instead: of use where that
//! thread is the bottleneck and there are processors to spare.
//!
//! ```text
//!  sockets ─▶ thread ──▶ arrivals ──▶ pipeline ──▶ orders ──▶ thread ─▶ sockets
//!                 ▲                       │
//!                 └── credit: how much may be read ahead
//! ```
//!
//! A mailbox is a list under a lock. Who finds it empty wakes its reader, who takes all of it: a letter that is put in later
//! finds it empty again, so none waits without a wake-up under way. Nobody holds two locks.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rustc_hash::FxHashMap;
use seriatim_wire::{FrameBuffer, HELLO_BYTES_MAX};

use crate::transport::network::{ConnectionId, Network, NetworkEvent, ReadOutcome};
use crate::transport::sockets::{Sockets, Stop, Stream, await_events};

const WOKEN: Token = Token(0);
const LOG: Token = Token(1);
/// Bytes that are read ahead of the pipeline: of one who has not said hello no more than it may say,
const AHEAD_OF_HELLO: usize = HELLO_BYTES_MAX as usize;
/// and of the others some turns' share.
const AHEAD: usize = 256 << 10;
/// What a buffer without content keeps of its memory at most: 4 KiB.
const KEPT_MAX: usize = 4 << 10;
/// Bytes of one connection that a thread takes over and that have not left: 256 KiB.
const UNSENT_MAX: usize = 256 << 10;
/// How long a connection that is closed may take to read its last replies, and how long those of all are waited for in the end.
const LAST_REPLIES: Duration = Duration::from_secs(1);

/// What the pipeline asks of a thread.
enum Order {
    /// A connection that was accepted elsewhere.
    Adopt(Stream),
    Send(ConnectionId, Vec<u8>),
    /// So many bytes more may be read.
    Credit(ConnectionId, usize),
    /// To be closed once everything has left.
    Close(ConnectionId),
    Leave,
}

/// What a thread has for the pipeline.
enum Arrival {
    Opened(ConnectionId),
    Bytes(ConnectionId, Vec<u8>),
    Sent(ConnectionId, usize),
    /// The peer has ended its side,
    Ended(ConnectionId),
    /// or nothing can be sent to it any more.
    Broken(ConnectionId),
    /// The thread cannot go on.
    Failed(io::Error),
}

/// See the head of this file.
struct Mailbox<T> {
    letters: Mutex<Vec<T>>,
    waker: Arc<Waker>,
}

impl<T> Mailbox<T> {
    fn new(waker: Arc<Waker>) -> Arc<Mailbox<T>> {
        Arc::new(Mailbox { letters: Mutex::default(), waker })
    }

    fn put(&self, new: &mut Vec<T>) {
        if new.is_empty() {
            return;
        }
        let mut letters = self.letters.lock().unwrap_or_else(PoisonError::into_inner);
        let was_empty = letters.is_empty();
        letters.append(new);
        drop(letters);
        if was_empty && let Err(error) = self.waker.wake() {
            tracing::error!("wake a thread: {error}");
        }
    }

    fn take(&self) -> Vec<T> {
        std::mem::take(&mut *self.letters.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Sockets on threads of their own; see the head of this file.
pub struct IoThreads {
    poll: Poll,
    events: Events,
    spin: Duration,
    arrivals: Arc<Mailbox<Arrival>>,
    threads: Vec<IoThread>,
    /// Nobody is accepted before the pipeline first looks: until then it recovers.
    has_begun: Arc<AtomicBool>,
    connections: FxHashMap<ConnectionId, Buffered>,
}

struct IoThread {
    orders: Arc<Mailbox<Order>>,
    /// Orders of this turn, which go together.
    next: Vec<Order>,
    handle: Option<JoinHandle<()>>,
}

/// A connection as the pipeline's side knows it.
#[derive(Default)]
struct Buffered {
    input: VecDeque<u8>,
    has_ended: bool,
    is_broken: bool,
    /// It may be read ahead as far as any.
    has_full_credit: bool,
    unsent: usize,
    /// Not everything was taken over: it is to be told when there is room.
    is_blocked: bool,
}

impl IoThreads {
    /// Starts so many threads, at least one, for whatever these sockets accept.
    ///
    /// # Errors
    /// If the system gives no threads, or nothing to wake them with.
    pub fn start(listening: (Sockets, Stop), count: usize, spin: Duration) -> io::Result<(IoThreads, Stop)> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WOKEN)?);
        let arrivals = Mailbox::new(waker.clone());
        let mut places = vec![listening];
        for _ in 1..count {
            places.push(Sockets::without_listener()?);
        }
        let all: Vec<Arc<Mailbox<Order>>> = places.iter().map(|(_, wake)| Mailbox::new(wake.waker())).collect();
        let has_begun = Arc::new(AtomicBool::new(false));
        let threads = places.into_iter().zip(&all).enumerate().map(|(place, ((mut sockets, _), orders))| {
            sockets.count_apart(place, all.len());
            sockets.spin_for(spin);
            let worker = Worker {
                sockets,
                orders: orders.clone(),
                // Only the first one listens, and hands out what it accepts in turn.
                others: if place == 0 { all.clone() } else { Vec::new() },
                arrivals: arrivals.clone(),
                lines: FxHashMap::default(),
                closing: VecDeque::new(),
                out: Vec::new(),
                accepted: 0,
            };
            let handle = thread::Builder::new().name(format!("io-{place}")).spawn({
                let has_begun = has_begun.clone();
                move || {
                    // Acquire, paired with the release in `begin`: nothing else travels with it.
                    while !has_begun.load(Ordering::Acquire) {
                        thread::park();
                    }
                    worker.run();
                }
            })?;
            Ok(IoThread { orders: orders.clone(), next: Vec::new(), handle: Some(handle) })
        });
        let threads = threads.collect::<io::Result<Vec<_>>>()?;
        let events = Events::with_capacity(16);
        let connections = FxHashMap::default();
        let threads = IoThreads { poll, events, spin, arrivals, threads, has_begun, connections };
        Ok((threads, Stop::new(waker)))
    }

    fn begin(&self) {
        if !self.has_begun.swap(true, Ordering::AcqRel) {
            self.threads.iter().flat_map(|thread| &thread.handle).for_each(|handle| handle.thread().unpark());
        }
    }

    fn order(&mut self, id: ConnectionId, order: Order) {
        let place = Sockets::counted_by(id, self.threads.len());
        self.threads[place].next.push(order);
    }

    fn send_orders(&mut self) {
        self.threads.iter_mut().for_each(|thread| thread.orders.put(&mut thread.next));
    }
}

impl Network for IoThreads {
    fn poll(&mut self, timeout: Option<Duration>, out: &mut Vec<NetworkEvent>) -> io::Result<()> {
        self.begin();
        self.send_orders();
        match await_events(&mut self.poll, &mut self.events, timeout, self.spin) {
            // The kernel's work for the log's ring ends a wait this way: it means "look at the completions".
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            polled => polled?,
        }
        for arrival in self.arrivals.take() {
            match arrival {
                Arrival::Opened(id) => {
                    self.connections.insert(id, Buffered::default());
                    out.push(NetworkEvent::Opened(id));
                }
                Arrival::Bytes(id, bytes) => {
                    if let Some(connection) = self.connections.get_mut(&id) {
                        connection.input.extend(bytes);
                        out.push(NetworkEvent::Readable(id));
                    }
                }
                Arrival::Sent(id, count) => {
                    if let Some(connection) = self.connections.get_mut(&id) {
                        connection.unsent -= count;
                        if std::mem::take(&mut connection.is_blocked) {
                            out.push(NetworkEvent::Writable(id));
                        }
                    }
                }
                Arrival::Ended(id) => {
                    if let Some(connection) = self.connections.get_mut(&id) {
                        connection.has_ended = true;
                        out.push(NetworkEvent::Readable(id));
                    }
                }
                Arrival::Broken(id) => {
                    if let Some(connection) = self.connections.get_mut(&id) {
                        (connection.has_ended, connection.is_broken) = (true, true);
                        out.extend([NetworkEvent::Readable(id), NetworkEvent::Writable(id)]);
                    }
                }
                Arrival::Failed(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn read(&mut self, id: ConnectionId, into: &mut FrameBuffer, max: usize) -> ReadOutcome {
        let Some(connection) = self.connections.get_mut(&id) else { return ReadOutcome::Closed };
        let count = max.min(connection.input.len());
        let (first, second) = connection.input.as_slices();
        into.extend(&first[..count.min(first.len())]);
        into.extend(&second[..count - count.min(first.len())]);
        connection.input.drain(..count);
        if connection.input.is_empty() && connection.input.capacity() > KEPT_MAX {
            connection.input = VecDeque::new();
        }
        let outcome = match (connection.input.is_empty(), connection.has_ended) {
            (false, _) => ReadOutcome::More,
            (true, false) => ReadOutcome::Drained,
            (true, true) => ReadOutcome::Closed,
        };
        let is_new = max > AHEAD_OF_HELLO && !std::mem::replace(&mut connection.has_full_credit, max > AHEAD_OF_HELLO);
        let credit = count + if is_new { AHEAD - AHEAD_OF_HELLO } else { 0 };
        if credit > 0 {
            self.order(id, Order::Credit(id, credit));
        }
        outcome
    }

    fn write(&mut self, id: ConnectionId, bytes: &[u8]) -> io::Result<usize> {
        let Some(connection) = self.connections.get_mut(&id).filter(|connection| !connection.is_broken) else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let count = bytes.len().min(UNSENT_MAX - connection.unsent);
        connection.unsent += count;
        connection.is_blocked = count < bytes.len();
        if count > 0 {
            self.order(id, Order::Send(id, bytes[..count].to_vec()));
        }
        Ok(count)
    }

    fn close(&mut self, id: ConnectionId) {
        if self.connections.remove(&id).is_some() {
            self.order(id, Order::Close(id));
        }
    }

    fn watch(&mut self, fd: RawFd) -> io::Result<()> {
        self.poll.registry().register(&mut SourceFd(&fd), LOG, Interest::READABLE)
    }
}

impl Drop for IoThreads {
    fn drop(&mut self) {
        self.begin();
        self.threads.iter_mut().for_each(|thread| thread.next.push(Order::Leave));
        self.send_orders();
        for thread in &mut self.threads {
            let _ = thread.handle.take().map(JoinHandle::join);
        }
    }
}

/// One thread and its sockets.
struct Worker {
    sockets: Sockets,
    orders: Arc<Mailbox<Order>>,
    /// Every thread, for the one that accepts.
    others: Vec<Arc<Mailbox<Order>>>,
    arrivals: Arc<Mailbox<Arrival>>,
    lines: FxHashMap<ConnectionId, Line>,
    /// Who is closed when, read or unread.
    closing: VecDeque<(Instant, ConnectionId)>,
    out: Vec<Arrival>,
    accepted: usize,
}

/// A connection as its thread knows it.
struct Line {
    /// Bytes that may be read; less than none after a read that brought more than it was asked for.
    credit: isize,
    /// There may be something to read.
    is_readable: bool,
    unsent: Vec<u8>,
    is_closing: bool,
}

impl Worker {
    fn run(mut self) {
        let alarm = Alarm(self.arrivals.clone());
        if let Err(error) = self.serve() {
            self.arrivals.put(&mut vec![Arrival::Failed(error)]);
        }
        drop(alarm);
    }

    fn serve(&mut self) -> io::Result<()> {
        let (mut events, mut busy) = (Vec::new(), Vec::new());
        let mut leaves_at = None;
        loop {
            let due = leaves_at.into_iter().chain(self.closing.front().map(|(at, _)| *at)).min();
            let timeout = due.map(|at: Instant| at.saturating_duration_since(Instant::now()));
            self.sockets.poll(timeout, &mut events)?;
            for event in events.drain(..) {
                match event {
                    NetworkEvent::Opened(id) => self.accept(id, &mut busy),
                    NetworkEvent::Readable(id) => {
                        if let Some(line) = self.lines.get_mut(&id) {
                            line.is_readable = true;
                            busy.push(id);
                        }
                    }
                    NetworkEvent::Writable(id) => busy.push(id),
                }
            }
            for order in self.orders.take() {
                match order {
                    Order::Adopt(stream) => match self.sockets.adopt(stream) {
                        Ok(id) => self.open(id, &mut busy),
                        Err(error) => tracing::warn!("take over a connection: {error}"),
                    },
                    Order::Send(id, bytes) => {
                        if let Some(line) = self.lines.get_mut(&id) {
                            line.unsent.extend_from_slice(&bytes);
                            busy.push(id);
                        }
                    }
                    Order::Credit(id, more) => {
                        if let Some(line) = self.lines.get_mut(&id) {
                            line.credit += more as isize;
                            busy.push(id);
                        }
                    }
                    Order::Close(id) => {
                        if let Some(line) = self.lines.get_mut(&id) {
                            line.is_closing = true;
                            self.closing.push_back((Instant::now() + LAST_REPLIES, id));
                            busy.push(id);
                        }
                    }
                    Order::Leave => leaves_at = Some(Instant::now() + LAST_REPLIES),
                }
            }
            for id in busy.drain(..) {
                self.look_after(id);
            }
            while let Some((_, id)) = self.closing.pop_front_if(|(at, _)| *at <= Instant::now()) {
                if self.lines.remove(&id).is_some() {
                    self.sockets.close(id);
                }
            }
            self.arrivals.put(&mut self.out);
            let has_left = |at: Instant| Instant::now() >= at || self.lines.values().all(|line| line.unsent.is_empty());
            if leaves_at.is_some_and(has_left) {
                return Ok(());
            }
        }
    }

    /// Hands a connection to the next thread in turn, or keeps it.
    fn accept(&mut self, id: ConnectionId, busy: &mut Vec<ConnectionId>) {
        let place = self.accepted % self.others.len().max(1);
        self.accepted += 1;
        if place == 0 {
            self.open(id, busy);
        } else if let Some(stream) = self.sockets.hand_over(id) {
            self.others[place].put(&mut vec![Order::Adopt(stream)]);
        }
    }

    fn open(&mut self, id: ConnectionId, busy: &mut Vec<ConnectionId>) {
        let line = Line { credit: AHEAD_OF_HELLO as isize, is_readable: true, unsent: Vec::new(), is_closing: false };
        self.lines.insert(id, line);
        self.out.push(Arrival::Opened(id));
        busy.push(id);
    }

    /// Sends and reads what can be sent and read.
    fn look_after(&mut self, id: ConnectionId) {
        let Some(line) = self.lines.get_mut(&id) else { return };
        let mut is_broken = false;
        if !line.unsent.is_empty() {
            match self.sockets.write(id, &line.unsent) {
                Ok(0) => {}
                Ok(count) => {
                    line.unsent.drain(..count);
                    if line.unsent.is_empty() && line.unsent.capacity() > KEPT_MAX {
                        line.unsent = Vec::new();
                    }
                    self.out.push(Arrival::Sent(id, count));
                }
                Err(_) => is_broken = true,
            }
        }
        if line.is_closing && (is_broken || line.unsent.is_empty()) {
            self.lines.remove(&id);
            return self.sockets.close(id);
        }
        if is_broken {
            // What has arrived is still handed over; then comes the end.
            line.unsent.clear();
        }
        while line.is_readable && line.credit > 0 {
            let mut chunk = FrameBuffer::new(0);
            let outcome = self.sockets.read(id, &mut chunk, line.credit as usize);
            line.is_readable = outcome == ReadOutcome::More;
            if !chunk.is_empty() {
                line.credit -= chunk.len() as isize;
                self.out.push(Arrival::Bytes(id, chunk.bytes().to_vec()));
            }
            if outcome == ReadOutcome::Closed {
                self.out.push(Arrival::Ended(id));
            }
        }
        if is_broken {
            self.out.push(Arrival::Broken(id));
        }
    }
}

/// Tells the pipeline when a thread ends by a panic, as it would wait for it for ever.
struct Alarm(Arc<Mailbox<Arrival>>);

impl Drop for Alarm {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.put(&mut vec![Arrival::Failed(io::Error::other("a thread that serves sockets panicked"))]);
        }
    }
}
