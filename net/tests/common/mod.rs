//! Shared test code: one interface to an embedded sequencer and a TCP server, and a raw protocol connection.
#![allow(dead_code, unused_macros, unused_imports)]

#[cfg(feature = "cluster")]
pub mod cluster;
pub mod harness;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use seriatim_core::{
    BeginError, BeginOptions, ChangeId, ChangeSet, Changes, CommitError, CommitNumber, Kind, Snapshot, Status,
    Submission, WritePointer,
};
use seriatim_net::{Embedded, EmbeddedError, Failure, Options, Server, ServerOptions, Stop, StorageKind};
use seriatim_wire::{
    BeginRequest, ErrorCode, ErrorReply, Fenced, FrameBuffer, Hello, HelloReply, Op, Reply, State, request,
};

/// A transaction that has begun.
#[derive(Clone, Debug)]
pub struct Begun {
    pub tx: WritePointer,
    pub snapshot: Arc<Snapshot>,
}

/// Makes one test in process and one over TCP of every case. Those after `given` take a system with these options, and
/// those after `starting` start their own.
macro_rules! cases {
    ($options:expr; given: $($given:ident)*; starting: $($starting:ident)*) => {
        cases!(in_process, seriatim_net::Embedded, $options; $($given)*; $($starting)*);
        cases!(over_tcp, crate::common::OverTcp, $options; $($given)*; $($starting)*);
    };
    ($module:ident, $system:ty, $options:expr; $($given:ident)*; $($starting:ident)*) => {
        mod $module {
            use super::*;
            $(#[test] fn $given() {
                super::$given(&<$system as System>::start(seriatim_net::StorageKind::Memory, &$options));
            })*
            $(#[test] fn $starting() { super::$starting::<$system>(); })*
        }
    };
}
pub(crate) use cases;

/// A reader of a reply that must match the pattern.
macro_rules! expecting {
    ($pattern:pat $(if $guard:expr)? => $value:expr) => {
        |reply: seriatim_wire::Reply<'_>| match reply {
            $pattern $(if $guard)? => $value,
            other => panic!("{other:?}"),
        }
    };
}
pub(crate) use expecting;

pub const SHORT: BeginOptions = BeginOptions { kind: Kind::Short, timeout_ms: None, deferred: false, detached: false };
pub const LONG: BeginOptions = BeginOptions { kind: Kind::Long, ..SHORT };
pub const BEGIN: BeginRequest<'_> = BeginRequest { options: SHORT, count: 1, base: None, label: None };

pub fn timeout(timeout_ms: u64) -> BeginOptions {
    BeginOptions { timeout_ms: Some(timeout_ms), ..SHORT }
}

/// The outcome in the reply to one commit.
pub fn read_outcome(reply: Reply<'_>) -> Result<CommitNumber, CommitError> {
    let Reply::Commit(mut outcomes) = reply else { panic!("{reply:?}") };
    outcomes.next().expect("one outcome")
}

/// The status in the reply to an abort, a settle or a query of one transaction.
pub fn read_status(reply: Reply<'_>) -> Status {
    let (Reply::Abort(mut all) | Reply::Settle(mut all) | Reply::Status(mut all)) = reply else { panic!("{reply:?}") };
    all.next().expect("one status")
}

/// The first pointer and the snapshot in the reply to a begin.
pub fn read_begun(reply: Reply<'_>) -> Result<(WritePointer, Arc<Snapshot>), BeginError> {
    let Reply::Begin(begun) = reply else { panic!("{reply:?}") };
    begun.map(|(block, snapshot)| (block.first, snapshot.decode(None).expect("a snapshot")))
}

/// A sequencer as the conformance cases see it.
pub trait System: Sized {
    /// Starts a sequencer, which stops cleanly when dropped.
    fn start(storage: StorageKind, options: &Options) -> Self;
    fn begin_by(&self, options: &BeginOptions, label: Option<&str>) -> Result<Begun, BeginError>;
    fn can_commit_changes(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), CommitError>;
    fn submit(&self, tx: WritePointer, submission: Submission<'_>) -> Result<CommitNumber, CommitError>;
    fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError>;
    fn fence(&self, timeout: Duration) -> Fenced;
    fn abort(&self, tx: WritePointer) -> Status;
    fn invalidate(&self, tx: WritePointer) -> bool;
    fn status(&self, tx: WritePointer) -> Status;
    fn settle(&self, tx: WritePointer) -> Status;
    fn snapshot(&self) -> Arc<Snapshot>;
    fn timestamps(&self, count: u32) -> Result<WritePointer, BeginError>;

    fn begin_with(&self, options: &BeginOptions) -> Result<Begun, BeginError> {
        self.begin_by(options, None)
    }

    fn begin_labelled(&self, label: &str) -> Begun {
        self.begin_by(&SHORT, Some(label)).expect("a default begin is taken")
    }

    fn begin(&self) -> Begun {
        self.begin_with(&SHORT).expect("a default begin is taken")
    }

    fn commit(&self, tx: WritePointer, keys: &[&str]) -> Result<CommitNumber, CommitError> {
        self.submit(tx, Submission::from(&change_set(keys)))
    }

    fn can_commit(&self, tx: WritePointer, keys: &[&str]) -> Result<(), CommitError> {
        self.can_commit_changes(tx, &change_set(keys))
    }

    /// The commit of a transaction with checkpoints.
    fn commit_after(&self, tx: WritePointer, keys: &[&str], checkpoints: u32) -> Result<CommitNumber, CommitError> {
        self.submit(tx, Submission { checkpoints, ..Submission::from(&change_set(keys)) })
    }

    /// The second step of a two-step commit.
    fn commit_checked(&self, tx: WritePointer, keys: &[&str]) -> Result<CommitNumber, CommitError> {
        self.commit_checked_after(tx, keys, 0)
    }

    /// The same of a transaction with checkpoints.
    fn commit_checked_after(
        &self,
        tx: WritePointer,
        keys: &[&str],
        checkpoints: u32,
    ) -> Result<CommitNumber, CommitError> {
        self.submit(tx, Submission { changes: Changes::Checked(change_set(keys).digest()), checkpoints })
    }

    fn begin_long(&self) -> Begun {
        self.begin_with(&LONG).expect("a LONG begin is taken")
    }
}

/// The writes of keys that start with `prefix`.
pub fn many_keys(prefix: impl std::fmt::Display, count: usize) -> ChangeSet {
    let ids = (0..count).map(|number| ChangeId::of(format!("{prefix} {number}").as_bytes()));
    ChangeSet { writes: ids.collect(), ..ChangeSet::default() }
}

pub fn change_set(keys: &[&str]) -> ChangeSet {
    ChangeSet::of_writes(keys.iter().map(|key| key.as_bytes()))
}

/// Unwraps a refusal, and panics on a failure.
fn or_refused<T, E: std::error::Error>(said: Result<T, EmbeddedError<E>>) -> Result<T, E> {
    said.map_err(|error| match error {
        EmbeddedError::Refused(error) => error,
        EmbeddedError::Failed(failure) => panic!("{failure}"),
    })
}

impl System for Embedded {
    fn start(storage: StorageKind, options: &Options) -> Embedded {
        match storage {
            StorageKind::Memory => Embedded::in_memory(options),
            StorageKind::Disk(directory) => Embedded::open(directory, options),
            StorageKind::Lossy(_) => unreachable!("no case needs it"),
        }
        .unwrap_or_else(|error| panic!("{error}"))
    }

    fn can_commit_changes(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), CommitError> {
        or_refused(Embedded::can_commit(self, tx, changes))
    }

    fn submit(&self, tx: WritePointer, submission: Submission<'_>) -> Result<CommitNumber, CommitError> {
        or_refused(Embedded::commit(self, tx, submission))
    }

    fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError> {
        or_refused(Embedded::checkpoint(self, tx, number))
    }

    fn fence(&self, timeout: Duration) -> Fenced {
        or_refused(Embedded::fence(self, timeout)).expect("fences are not too many")
    }

    fn begin_by(&self, options: &BeginOptions, label: Option<&str>) -> Result<Begun, BeginError> {
        let begun = label.map_or_else(|| Embedded::begin(self, options), |label| self.begin_as(options, label));
        or_refused(begun).map(|begun| Begun { tx: begun.first, snapshot: begun.snapshot })
    }

    fn abort(&self, tx: WritePointer) -> Status {
        Embedded::abort_after_rollback(self, tx).expect("aborts")
    }

    fn invalidate(&self, tx: WritePointer) -> bool {
        Embedded::invalidate(self, tx).expect("invalidates")
    }

    fn status(&self, tx: WritePointer) -> Status {
        Embedded::status(self, tx)
    }

    fn settle(&self, tx: WritePointer) -> Status {
        Embedded::settle(self, tx).expect("settles")
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Embedded::snapshot(self)
    }

    fn timestamps(&self, count: u32) -> Result<WritePointer, BeginError> {
        or_refused(Embedded::timestamps(self, count))
    }
}

/// Limits that tests can afford: a megabyte of index instead of 256.
pub fn small() -> Options {
    let mut options = Options::default();
    options.limits.conflict_index_bytes = 1 << 20;
    options.limits.open_max = 1 << 12;
    options.limits.winners = 1 << 12;
    options.log.segment_bytes = 1 << 20;
    options.log.group_bytes_max = 256 << 10;
    options
}

pub fn in_memory() -> ServerOptions {
    ServerOptions { pipeline: small(), ..ServerOptions::new(StorageKind::Memory) }
}

/// A server on its own thread; stopped when dropped.
pub struct Running {
    pub address: SocketAddr,
    stop: Stop,
    thread: Option<JoinHandle<Result<(), Failure>>>,
}

impl Running {
    pub fn start(options: ServerOptions) -> Running {
        Running::of(Server::start(options).expect("starts"))
    }

    pub fn of(server: Server) -> Running {
        let (address, stop) = (server.address(), server.stop_handle());
        let thread = std::thread::spawn(move || server.run());
        Running { address, stop, thread: Some(thread) }
    }

    /// A server whose event loop decides, and one whose two workers get every connection that they can serve.
    pub fn every_way() -> [Running; 2] {
        let mut server = Server::start(in_memory()).expect("starts");
        server.set_threads(3);
        server.always_use_workers();
        [Running::start(in_memory()), Running::of(server)]
    }

    pub fn connect(&self) -> Raw {
        Raw::connect(self.address)
    }

    pub fn stop(mut self) -> Result<(), Failure> {
        self.stop.stop();
        self.thread.take().expect("runs").join().expect("no panic")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A blocking connection that sends raw protocol frames.
pub struct Raw {
    pub stream: TcpStream,
    pub input: FrameBuffer,
    next_id: u64,
    pub hello: Option<HelloReply>,
}

/// An error frame, owned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    pub code: ErrorCode,
    pub closes: bool,
    pub asked: u64,
    pub limit: u64,
    pub message: String,
}

impl Raw {
    /// Connects without sending a hello.
    pub fn silent(address: SocketAddr) -> Raw {
        let stream = TcpStream::connect(address).expect("connects");
        stream.set_nodelay(true).unwrap();
        // Turns a hang into a failure. No test needs this long.
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        Raw { stream, input: FrameBuffer::new(seriatim_wire::BODY_BYTES_MAX), next_id: 1, hello: None }
    }

    /// Connects and says hello.
    pub fn connect(address: SocketAddr) -> Raw {
        let mut raw = Raw::silent(address);
        raw.say_hello(0, "").expect("welcome");
        raw
    }

    pub fn say_hello(&mut self, session: u64, token: &str) -> Result<(), Refused> {
        let hello = Hello { credentials: token.as_bytes(), ..Hello::new(session) };
        self.hello = Some(self.ask(|out, id| hello.encode(out, id), expecting!(Reply::Hello(hello) => hello))?);
        Ok(())
    }

    pub fn send(&mut self, write: impl FnOnce(&mut Vec<u8>, u64)) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let mut out = Vec::new();
        write(&mut out, id);
        self.stream.write_all(&out).expect("writes");
        id
    }

    /// Waits for the reply with this id, passing over others.
    pub fn receive<T>(&mut self, id: u64, read: impl FnOnce(Reply<'_>) -> T) -> Result<T, Refused> {
        loop {
            if let Some(frame) = self.input.next_frame().expect("whole frames") {
                if frame.id != id && frame.op != Op::ERROR {
                    continue;
                }
                return match Reply::decode(&frame).expect("a reply") {
                    Reply::Error(error) => {
                        let ErrorReply { code, closes, asked, limit, message } = error;
                        Err(Refused { code, closes, asked, limit, message: message.to_owned() })
                    }
                    reply => Ok(read(reply)),
                };
            }
            let count = self.input.read_from(&mut self.stream).expect("reads");
            assert!(count > 0, "the server closed before it answered");
        }
    }

    pub fn ask<T>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>, u64),
        read: impl FnOnce(Reply<'_>) -> T,
    ) -> Result<T, Refused> {
        let id = self.send(write);
        self.receive(id, read)
    }

    /// Asks what must get no error frame.
    pub fn call<T>(&mut self, write: impl FnOnce(&mut Vec<u8>, u64), read: impl FnOnce(Reply<'_>) -> T) -> T {
        self.ask(write, read).expect("no error frame")
    }

    /// Asks what must get an error frame.
    pub fn refusal(&mut self, write: impl FnOnce(&mut Vec<u8>, u64)) -> Refused {
        self.ask(write, |reply| panic!("{reply:?}")).unwrap_err()
    }

    /// True if the server has closed the connection, after whatever it still sends.
    pub fn is_closed(&mut self) -> bool {
        let mut rest = [0; 4096];
        loop {
            match self.stream.read(&mut rest) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
            }
        }
    }

    /// Begins `count` transactions, and returns the first.
    pub fn begin_as(&mut self, options: BeginOptions, count: u32) -> Result<WritePointer, BeginError> {
        let begin = BeginRequest { options, count, ..BEGIN };
        self.call(|out, id| request::begin(out, id, &begin), read_begun).map(|(tx, _)| tx)
    }

    pub fn begin(&mut self) -> WritePointer {
        self.begin_as(SHORT, 1).expect("a default begin is taken")
    }

    pub fn commit_changes<'c>(
        &mut self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
    ) -> Result<CommitNumber, CommitError> {
        self.call(|out, id| request::commit(out, id, [(tx, submission)]), read_outcome)
    }

    pub fn state(&mut self) -> State {
        self.call(request::state, expecting!(Reply::State(state) => state))
    }

    pub fn statuses(&mut self, op: Op, tx: WritePointer) -> Status {
        self.call(|out, id| request::pointers(out, op, id, [tx]), read_status)
    }

    pub fn reset(&mut self) -> WritePointer {
        let store = self.hello.expect("said hello").store;
        self.call(|out, id| request::reset(out, id, store), expecting!(Reply::Reset { floor } => floor))
    }
}

/// A server in this process, asked over TCP.
pub struct OverTcp {
    server: Running,
    raw: std::cell::RefCell<Raw>,
}

impl OverTcp {
    pub fn call<T>(&self, write: impl FnOnce(&mut Vec<u8>, u64), read: impl FnOnce(Reply<'_>) -> T) -> T {
        self.raw.borrow_mut().call(write, read)
    }
}

impl System for OverTcp {
    fn start(storage: StorageKind, options: &Options) -> OverTcp {
        let server = Running::start(ServerOptions { pipeline: options.clone(), ..ServerOptions::new(storage) });
        let raw = std::cell::RefCell::new(server.connect());
        OverTcp { server, raw }
    }

    fn begin_by(&self, options: &BeginOptions, label: Option<&str>) -> Result<Begun, BeginError> {
        let begin = BeginRequest { options: *options, label, ..BEGIN };
        self.call(|out, id| request::begin(out, id, &begin), read_begun).map(|(tx, snapshot)| Begun { tx, snapshot })
    }

    fn can_commit_changes(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), CommitError> {
        self.call(
            |out, id| request::can_commit(out, id, [(tx, changes)]),
            expecting!(Reply::CanCommit(mut advice) => advice.next().expect("one answer")),
        )
    }

    fn submit(&self, tx: WritePointer, submission: Submission<'_>) -> Result<CommitNumber, CommitError> {
        self.raw.borrow_mut().commit_changes(tx, submission)
    }

    fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError> {
        self.call(
            |out, id| request::checkpoint(out, id, [(tx, number)]),
            expecting!(Reply::Checkpoint(mut given) => given.next().expect("one answer")),
        )
    }

    fn fence(&self, timeout: Duration) -> Fenced {
        self.call(
            |out, id| request::fence(out, id, timeout.as_millis() as u64),
            expecting!(Reply::Fence(fenced) => fenced),
        )
    }

    fn abort(&self, tx: WritePointer) -> Status {
        self.raw.borrow_mut().statuses(Op::Abort, tx)
    }

    fn invalidate(&self, tx: WritePointer) -> bool {
        self.call(
            |out, id| request::pointers(out, Op::Invalidate, id, [tx]),
            expecting!(Reply::Invalidate(ended) => ended.iter().next().expect("one answer")),
        )
    }

    fn status(&self, tx: WritePointer) -> Status {
        self.raw.borrow_mut().statuses(Op::Status, tx)
    }

    fn settle(&self, tx: WritePointer) -> Status {
        self.raw.borrow_mut().statuses(Op::Settle, tx)
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        self.call(
            |out, id| request::snapshot(out, id, None),
            expecting!(Reply::Snapshot(snapshot) => snapshot.decode(None).expect("a snapshot")),
        )
    }

    fn timestamps(&self, count: u32) -> Result<WritePointer, BeginError> {
        self.call(
            |out, id| request::timestamps(out, id, u64::from(count)),
            expecting!(Reply::Timestamps(block) => block.map(|block| block.first)),
        )
    }
}

/// A change set that is decided and logged in slices: writes of the keys `large 0` to `large 79999`.
pub fn large_set() -> ChangeSet {
    many_keys("large", 80_000)
}
