//! Socket I/O on dedicated threads.
//!
//! Each thread reads, writes and encrypts for some of the connections, and exchanges chunks of bytes with the pipeline
//! through two mailboxes. This takes the socket system calls and all TLS work, including handshakes, off the event loop,
//! so that a flood of handshakes does not delay established clients. It costs two more wake-ups per request. For
//! throughput, workers are the better use of spare cores.
//!
//! ```text
//!  sockets ─▶ thread ──▶ arrivals ──▶ pipeline ──▶ orders ──▶ thread ─▶ sockets
//!                 ▲                       │
//!                 └── credit: how much may be read ahead
//! ```
//!
//! A mailbox is a list behind a mutex. A sender that finds it empty wakes the reader, and the reader takes the whole
//! list. The next sender finds it empty again, so no message waits without a pending wake-up. No thread holds two
//! locks.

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
/// Read-ahead limit before the hello: the size of the largest hello.
const AHEAD_OF_HELLO: usize = HELLO_BYTES_MAX as usize;
/// Read-ahead limit after the hello: enough for several turns.
const AHEAD: usize = 256 << 10;
/// Maximum capacity that an empty buffer keeps: 4 KiB.
const KEPT_MAX: usize = 4 << 10;
/// Maximum unsent bytes that a thread holds per connection: 256 KiB.
const UNSENT_MAX: usize = 256 << 10;
/// Time allowed for sending the last replies, when a connection is closed and at shutdown.
const LAST_REPLIES: Duration = Duration::from_secs(1);

/// A message from the pipeline to an I/O thread.
enum Order {
    /// A connection that was accepted elsewhere.
    Adopt(Stream),
    Send(ConnectionId, Vec<u8>),
    /// Allows reading this many more bytes.
    Credit(ConnectionId, usize),
    /// Close the connection once its output is sent.
    Close(ConnectionId),
    Shutdown,
}

/// A message from an I/O thread to the pipeline.
enum Arrival {
    Opened {
        id: ConnectionId,
        is_tephra: bool,
    },
    Bytes(ConnectionId, Vec<u8>),
    Sent(ConnectionId, usize),
    /// The client has closed its side.
    Ended(ConnectionId),
    /// A write failed.
    Broken(ConnectionId),
    /// The thread has stopped with an error.
    Failed(io::Error),
}

/// A queue that wakes its single reader.
struct Mailbox<T> {
    messages: Mutex<Vec<T>>,
    waker: Arc<Waker>,
}

impl<T> Mailbox<T> {
    fn new(waker: Arc<Waker>) -> Arc<Mailbox<T>> {
        Arc::new(Mailbox { messages: Mutex::default(), waker })
    }

    fn put(&self, new: &mut Vec<T>) {
        if new.is_empty() {
            return;
        }
        let mut messages = self.messages.lock().unwrap_or_else(PoisonError::into_inner);
        let was_empty = messages.is_empty();
        messages.append(new);
        drop(messages);
        if was_empty && let Err(error) = self.waker.wake() {
            tracing::error!("cannot wake a thread: {error}");
        }
    }

    fn take(&self) -> Vec<T> {
        std::mem::take(&mut *self.messages.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A [`Network`] whose sockets are served by I/O threads.
pub struct IoThreads {
    poll: Poll,
    events: Events,
    spin: Duration,
    arrivals: Arc<Mailbox<Arrival>>,
    threads: Vec<IoThread>,
    /// Set by the pipeline's first poll. No connection is accepted before that, during recovery.
    has_begun: Arc<AtomicBool>,
    connections: FxHashMap<ConnectionId, Buffered>,
}

struct IoThread {
    orders: Arc<Mailbox<Order>>,
    /// This turn's orders, which are sent as one batch.
    next: Vec<Order>,
    handle: Option<JoinHandle<()>>,
}

/// The pipeline's side of a connection.
#[derive(Default)]
struct Buffered {
    input: VecDeque<u8>,
    is_tephra: bool,
    has_ended: bool,
    is_broken: bool,
    /// The read-ahead limit has been raised to [`AHEAD`].
    has_full_credit: bool,
    unsent: usize,
    /// A write was cut short, so a `Writable` event is due when output drains.
    is_blocked: bool,
}

impl IoThreads {
    /// Starts `count` threads, at least one, for the connections that `listening` accepts.
    ///
    /// # Errors
    /// If a thread, poller or waker cannot be created.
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
        let threads = places.into_iter().zip(&all).enumerate().map(|(index, ((mut sockets, _), orders))| {
            sockets.partition_ids(index, all.len());
            sockets.spin_for(spin);
            let worker = Worker {
                sockets,
                orders: orders.clone(),
                // Only the first thread listens. It distributes connections round-robin.
                others: if index == 0 { all.clone() } else { Vec::new() },
                arrivals: arrivals.clone(),
                states: FxHashMap::default(),
                closing: VecDeque::new(),
                out: Vec::new(),
                accepted: 0,
            };
            let handle = thread::Builder::new().name(format!("io-{index}")).spawn({
                let has_begun = has_begun.clone();
                move || {
                    // Acquire, paired with the release in `begin`. The flag publishes no other data.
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
        let index = Sockets::partition_of(id, self.threads.len());
        self.threads[index].next.push(order);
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
            // Task work for the log's io_uring interrupts the wait: the caller should check for completions.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            polled => polled?,
        }
        for arrival in self.arrivals.take() {
            match arrival {
                Arrival::Opened { id, is_tephra } => {
                    self.connections.insert(id, Buffered { is_tephra, ..Buffered::default() });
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

    fn is_tephra(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|connection| connection.is_tephra)
    }
}

impl Drop for IoThreads {
    fn drop(&mut self) {
        self.begin();
        self.threads.iter_mut().for_each(|thread| thread.next.push(Order::Shutdown));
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
    /// The mailboxes of all threads; empty except in the accepting thread.
    others: Vec<Arc<Mailbox<Order>>>,
    arrivals: Arc<Mailbox<Arrival>>,
    states: FxHashMap<ConnectionId, SocketState>,
    /// Deadlines at which closing connections are dropped, even with unsent output.
    closing: VecDeque<(Instant, ConnectionId)>,
    out: Vec<Arrival>,
    accepted: usize,
}

/// An I/O thread's side of a connection.
struct SocketState {
    /// Bytes that may still be read. Negative after a read that exceeded its limit.
    credit: isize,
    /// There may be something to read.
    is_readable: bool,
    unsent: Vec<u8>,
    is_closing: bool,
}

impl Worker {
    fn run(mut self) {
        let guard = PanicGuard(self.arrivals.clone());
        if let Err(error) = self.serve() {
            self.arrivals.put(&mut vec![Arrival::Failed(error)]);
        }
        drop(guard);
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
                        if let Some(state) = self.states.get_mut(&id) {
                            state.is_readable = true;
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
                        Err(error) => tracing::warn!("cannot take over a connection: {error}"),
                    },
                    Order::Send(id, bytes) => {
                        if let Some(state) = self.states.get_mut(&id) {
                            state.unsent.extend_from_slice(&bytes);
                            busy.push(id);
                        }
                    }
                    Order::Credit(id, more) => {
                        if let Some(state) = self.states.get_mut(&id) {
                            state.credit += more as isize;
                            busy.push(id);
                        }
                    }
                    Order::Close(id) => {
                        if let Some(state) = self.states.get_mut(&id) {
                            state.is_closing = true;
                            self.closing.push_back((Instant::now() + LAST_REPLIES, id));
                            busy.push(id);
                        }
                    }
                    Order::Shutdown => leaves_at = Some(Instant::now() + LAST_REPLIES),
                }
            }
            for id in busy.drain(..) {
                self.transfer(id);
            }
            while let Some((_, id)) = self.closing.pop_front_if(|(at, _)| *at <= Instant::now()) {
                if self.states.remove(&id).is_some() {
                    self.sockets.close(id);
                }
            }
            self.arrivals.put(&mut self.out);
            let has_left =
                |at: Instant| Instant::now() >= at || self.states.values().all(|state| state.unsent.is_empty());
            if leaves_at.is_some_and(has_left) {
                return Ok(());
            }
        }
    }

    /// Hands a connection to the next thread in turn, or keeps it.
    fn accept(&mut self, id: ConnectionId, busy: &mut Vec<ConnectionId>) {
        let index = self.accepted % self.others.len().max(1);
        self.accepted += 1;
        if index == 0 {
            self.open(id, busy);
        } else if let Some(stream) = self.sockets.hand_over(id) {
            self.others[index].put(&mut vec![Order::Adopt(stream)]);
        }
    }

    fn open(&mut self, id: ConnectionId, busy: &mut Vec<ConnectionId>) {
        let state =
            SocketState { credit: AHEAD_OF_HELLO as isize, is_readable: true, unsent: Vec::new(), is_closing: false };
        self.states.insert(id, state);
        self.out.push(Arrival::Opened { id, is_tephra: self.sockets.is_tephra(id) });
        busy.push(id);
    }

    /// Writes and reads as much as socket and credit allow.
    fn transfer(&mut self, id: ConnectionId) {
        let Some(state) = self.states.get_mut(&id) else { return };
        let mut is_broken = false;
        if !state.unsent.is_empty() {
            match self.sockets.write(id, &state.unsent) {
                Ok(0) => {}
                Ok(count) => {
                    state.unsent.drain(..count);
                    if state.unsent.is_empty() && state.unsent.capacity() > KEPT_MAX {
                        state.unsent = Vec::new();
                    }
                    self.out.push(Arrival::Sent(id, count));
                }
                Err(_) => is_broken = true,
            }
        }
        if state.is_closing && (is_broken || state.unsent.is_empty()) {
            self.states.remove(&id);
            return self.sockets.close(id);
        }
        if is_broken {
            // Input that has already arrived is still delivered before `Broken`.
            state.unsent.clear();
        }
        while state.is_readable && state.credit > 0 {
            let mut chunk = FrameBuffer::new(0);
            let outcome = self.sockets.read(id, &mut chunk, state.credit as usize);
            state.is_readable = outcome == ReadOutcome::More;
            if !chunk.is_empty() {
                state.credit -= chunk.len() as isize;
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

/// Reports a thread's panic to the pipeline, which would otherwise wait for ever.
struct PanicGuard(Arc<Mailbox<Arrival>>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.put(&mut vec![Arrival::Failed(io::Error::other("an I/O thread panicked"))]);
        }
    }
}
