//! A server in the test's process, which records its requests and lets scripts lose, refuse or answer them.

mod call;
mod feed_call;

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use seriatim_core::{Snapshot, WritePointer};
use seriatim_wire::feed::{self, FeedOp};
use seriatim_wire::{BODY_BYTES_MAX, Features, Frame, FrameBuffer, HelloLimits, Op, Request, SequencerId};
use socket2::Socket;
use tempfile::TempDir;

pub use self::call::{Call, Greeting, Verdict};
pub use self::feed_call::FeedCall;
use crate::mutex::lock;
use crate::port::Port;
use crate::sequencer::TestSequencer;

/// As the number of times of a script: without an end.
pub const ALWAYS: u32 = u32::MAX;

/// A [`TestSequencer`] behind a socket, until it is dropped. A lost connection ends no transaction.
pub struct ScriptedServer {
    /// Its sequencer.
    pub sequencer: Arc<TestSequencer>,
    address: String,
    shared: Arc<Shared>,
    _directory: Option<TempDir>,
}

struct Shared {
    listener: Socket,
    sequencer: Arc<TestSequencer>,
    greeting: Mutex<Greeting>,
    state: Mutex<State>,
    resumed: Condvar,
}

type Script = Box<dyn FnMut(&mut Call<'_>) -> Verdict + Send>;
type FeedScript = Box<dyn FnMut(&mut FeedCall<'_>) -> Verdict + Send>;

#[derive(Default)]
struct State {
    scripts: Vec<Script>,
    feed_scripts: Vec<FeedScript>,
    bases: VecDeque<Arc<Snapshot>>,
    /// The op, flags and body of each request.
    frames: Vec<(u8, u8, Vec<u8>)>,
    reads: Vec<Vec<(Op, u8)>>,
    sockets: Vec<Socket>,
    connections: usize,
    disconnects: usize,
    is_paused: bool,
    is_stopped: bool,
}

impl ScriptedServer {
    /// A server on a free loopback port.
    pub fn tcp() -> ScriptedServer {
        ScriptedServer::over(new_sequencer())
    }

    /// A further server of a sequencer, like a member of a cluster.
    pub fn over(sequencer: Arc<TestSequencer>) -> ScriptedServer {
        // A client tries to abort its transactions for some seconds after its test has ended. If the server of a later
        // test got this port, that server would count the client's requests.
        let address = Port::reserve().expect("a port is free").keep();
        let listener = TcpListener::bind(address).expect("the port is reserved");
        ScriptedServer::start(sequencer, listener.into(), address.to_string(), None)
    }

    /// A server on a Unix socket.
    pub fn unix() -> ScriptedServer {
        let directory = tempfile::tempdir().expect("a directory can be made");
        let path = directory.path().join("socket");
        let listener = OwnedFd::from(UnixListener::bind(&path).expect("the directory is new"));
        ScriptedServer::start(new_sequencer(), listener.into(), format!("unix:{}", path.display()), Some(directory))
    }

    fn start(sequencer: Arc<TestSequencer>, listener: Socket, address: String, directory: Option<TempDir>) -> Self {
        let greeting =
            Greeting { sequencer_id: SequencerId(7), limits: HelloLimits::default(), features: Features::ALL };
        let shared = Arc::new(Shared {
            listener,
            sequencer: Arc::clone(&sequencer),
            greeting: Mutex::new(greeting),
            state: Mutex::default(),
            resumed: Condvar::new(),
        });
        let accepting = Arc::clone(&shared);
        thread::spawn(move || accepting.accept());
        ScriptedServer { sequencer, address, shared, _directory: directory }
    }

    /// The address for clients.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The reply to further hellos, to read or to change. The sequencer ID starts as 7.
    pub fn greeting(&self) -> MutexGuard<'_, Greeting> {
        lock(&self.shared.greeting)
    }

    /// Passes all further requests to `script`, unless an earlier script takes them.
    pub fn script_all(&self, script: impl FnMut(&mut Call<'_>) -> Verdict + Send + 'static) {
        self.state().scripts.push(Box::new(script));
    }

    /// As [`ScriptedServer::script_all`], for the next `times` requests of one kind.
    pub fn script(&self, op: Op, times: u32, mut script: impl FnMut(&mut Call<'_>) -> Verdict + Send + 'static) {
        let mut left = 0..times;
        self.script_all(move |call| if call.op == op && left.next().is_some() { script(call) } else { Verdict::Serve });
    }

    /// As [`ScriptedServer::script`], with a fixed verdict.
    pub fn on(&self, op: Op, times: u32, verdict: Verdict) {
        self.script(op, times, move |_| verdict);
    }

    /// As [`ScriptedServer::script`], for commits with writes or for requests about feeds.
    pub fn script_feed(
        &self,
        op: FeedOp,
        times: u32,
        mut script: impl FnMut(&mut FeedCall<'_>) -> Verdict + Send + 'static,
    ) {
        let mut left = 0..times;
        self.state().feed_scripts.push(Box::new(move |call| {
            if call.op == op && left.next().is_some() { script(call) } else { Verdict::Serve }
        }));
    }

    /// Removes all scripts.
    pub fn clear_scripts(&self) {
        let mut state = self.state();
        state.scripts.clear();
        state.feed_scripts.clear();
    }

    /// The values that `pick` finds in the requests so far.
    pub fn requests<T>(&self, mut pick: impl FnMut(Request<'_>) -> Option<T>) -> Vec<T> {
        let state = self.state();
        state.frames(false).filter_map(|frame| pick(decode(&frame))).collect()
    }

    /// As [`ScriptedServer::requests`], for commits with writes and requests about feeds.
    pub fn feed_requests<T>(&self, mut pick: impl FnMut(feed::Call<'_>) -> Option<T>) -> Vec<T> {
        let state = self.state();
        state.frames(true).filter_map(|frame| pick(decode_feed(&frame))).collect()
    }

    /// The number of requests of one kind so far.
    pub fn count(&self, op: Op) -> usize {
        self.state().frames.iter().filter(|frame| frame.0 == op as u8).count()
    }

    /// The kind and flags of the requests in each read from a socket, since the last call.
    pub fn take_reads(&self) -> Vec<Vec<(Op, u8)>> {
        std::mem::take(&mut self.state().reads)
    }

    /// The number of connections so far.
    pub fn connections(&self) -> usize {
        self.state().connections
    }

    /// The number of connections that have ended.
    pub fn disconnects(&self) -> usize {
        self.state().disconnects
    }

    /// Serves nothing until [`ScriptedServer::resume`]. Each connection stops after one more read.
    pub fn pause(&self) {
        self.state().is_paused = true;
    }

    /// Ends a pause.
    pub fn resume(&self) {
        self.state().is_paused = false;
        self.shared.resumed.notify_all();
    }

    /// Closes every connection, and restarts the sequencer.
    pub fn restart(&self) {
        let mut state = self.state();
        self.sequencer.restart();
        state.disconnect();
    }

    /// Closes every connection, and takes no more.
    pub fn stop(&self) {
        let mut state = self.state();
        (state.is_stopped, state.is_paused) = (true, false);
        // This also wakes the thread in `accept`.
        let _ = self.shared.listener.shutdown(Shutdown::Both);
        state.disconnect();
        self.shared.resumed.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.shared.state)
    }
}

impl Drop for ScriptedServer {
    fn drop(&mut self) {
        self.stop();
        // Otherwise a failed assertion there would only look like a silent server.
        assert!(thread::panicking() || !self.shared.state.is_poisoned(), "a script or a request has failed");
    }
}

impl State {
    fn frames(&self, of_feeds: bool) -> impl Iterator<Item = Frame<'_>> {
        let frames = self.frames.iter().map(|(op, flags, body)| Frame { op: *op, flags: *flags, id: 0, body });
        frames.filter(move |frame| FeedOp::from_u8(frame.op).is_some() == of_feeds)
    }

    fn disconnect(&mut self) {
        self.sockets.drain(..).for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
    }
}

impl Shared {
    fn accept(self: Arc<Shared>) {
        while let Ok((socket, _)) = self.listener.accept() {
            let mut state = lock(&self.state);
            if state.is_stopped {
                break;
            }
            state.connections += 1;
            state.sockets.push(socket.try_clone().expect("a descriptor is free"));
            let (shared, connection) = (Arc::clone(&self), state.connections);
            thread::spawn(move || shared.converse(socket, connection));
        }
    }

    fn converse(&self, mut socket: Socket, connection: usize) {
        let (mut input, mut is_open) = (FrameBuffer::new(BODY_BYTES_MAX), true);
        while is_open && matches!(input.read_from(&mut socket), Ok(1..)) {
            let state = self.resumed.wait_while(lock(&self.state), |state| state.is_paused);
            let (mut state, mut read, mut out) = (state.unwrap_or_else(PoisonError::into_inner), vec![], vec![]);
            while is_open && let Ok(Some(frame)) = input.next_frame() {
                let State { scripts, feed_scripts, bases, frames, .. } = &mut *state;
                frames.push((frame.op, frame.flags, frame.body.to_vec()));
                let (id, sequencer, greeting) = (frame.id, &*self.sequencer, *lock(&self.greeting));
                if let Some(op) = FeedOp::from_u8(frame.op) {
                    let mut call = FeedCall { op, request: decode_feed(&frame), id, out: &mut out, sequencer };
                    let verdict =
                        feed_scripts.iter_mut().map(|script| script(&mut call)).find(|it| *it != Verdict::Serve);
                    is_open = call.finish(verdict.unwrap_or(Verdict::Serve));
                    continue;
                }
                let (op, request) = (Op::from_u8(frame.op).expect("it is a request"), decode(&frame));
                read.push((op, frame.flags));
                let mut call = Call { op, request, id, connection, out: &mut out, sequencer, greeting, bases };
                let verdict = scripts.iter_mut().map(|script| script(&mut call)).find(|it| *it != Verdict::Serve);
                is_open = call.finish(verdict.unwrap_or(Verdict::Serve));
            }
            state.reads.push(read);
            drop(state);
            is_open &= socket.write_all(&out).is_ok();
        }
        let _ = socket.shutdown(Shutdown::Both);
        lock(&self.state).disconnects += 1;
        // Drain the input, so that a TCP reset does not overtake the replies.
        let _ = socket.read(&mut [0; 1024]);
    }
}

fn new_sequencer() -> Arc<TestSequencer> {
    Arc::new(TestSequencer::new(WritePointer::at_ms(1_790_000_000_000)))
}

fn decode<'f>(frame: &Frame<'f>) -> Request<'f> {
    Request::decode(frame).expect("the client sends good frames")
}

fn decode_feed<'f>(frame: &Frame<'f>) -> feed::Call<'f> {
    feed::Call::decode(frame).expect("the client sends good frames")
}
