//! A table server in this process, and a connection without any retries.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::{AnyStore, Coordinator, Db, MemoryStore};
use seriatim_net::{Embedded, ServerOptions, Stop, StorageKind};
use seriatim_tables::{TableCounts, TableLimits, TableServer};
use seriatim_wal::{MemoryStorage, Stall, Stallable};
use seriatim_wire::tables::jobs::{WorkerAnswer, WorkerCall};
use seriatim_wire::tables::replies::{Found, Reply};
use seriatim_wire::tables::{
    Action, Begin, Bounds, Call, Failure, Keys, Part, PartResult, Range, Selection, Step, TableOp, Target, Write,
    Writes, spare,
};
use seriatim_wire::{BODY_BYTES_MAX, ErrorCode, Frame, FrameBuffer, Hello};

pub fn options() -> ServerOptions {
    let mut options = ServerOptions::new(StorageKind::Memory);
    options.pipeline.limits.conflict_index_bytes = 1 << 20;
    options
}

pub fn sequencer() -> Embedded {
    Embedded::in_memory(&options().pipeline).unwrap()
}

pub fn logged(store: impl Into<AnyStore>, sequencer: impl Coordinator) -> Db {
    let db = Db::new(store, sequencer);
    db.init_logged().unwrap();
    db
}

/// A server whose log hangs while the returned flag is set.
pub fn with_log_that_can_hang() -> (Served, Arc<AtomicBool>) {
    let hangs = Arc::new(AtomicBool::new(false));
    let is_hanging = hangs.clone();
    let disk = Stallable::new(MemoryStorage::new(), move |part, _| {
        let hangs = part == Stall::Writes && is_hanging.load(Ordering::SeqCst);
        thread::sleep(Duration::from_millis(hangs.into()));
        hangs
    });
    let (sequencer, _) = Embedded::over(Box::new(disk), &options().pipeline).unwrap();
    (Served::of(logged(MemoryStore::new(), sequencer)), hangs)
}

/// A server's thread, which ends with this value.
pub struct Running(Stop, Option<JoinHandle<()>>);

impl Running {
    pub fn new(stop: Stop, run: impl FnOnce() + Send + 'static) -> Running {
        Running(stop, Some(thread::spawn(run)))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
        self.1.take().filter(|_| !thread::panicking()).into_iter().for_each(|thread| thread.join().unwrap());
    }
}

pub struct Served {
    pub db: Db,
    pub address: SocketAddr,
    pub counts: Arc<TableCounts>,
    _running: Running,
}

impl Served {
    pub fn start() -> Served {
        Served::limited(|_| {})
    }

    pub fn limited(change: impl FnOnce(&mut TableLimits)) -> Served {
        let mut limits = TableLimits::default();
        change(&mut limits);
        Served::with(logged(MemoryStore::new(), sequencer()), &options(), limits)
    }

    pub fn of(db: Db) -> Served {
        Served::with(db, &options(), TableLimits::default())
    }

    pub fn with(db: Db, options: &ServerOptions, limits: TableLimits) -> Served {
        Served::run(TableServer::start(db.clone(), options, limits).unwrap(), db)
    }

    pub fn run(server: TableServer, db: Db) -> Served {
        let (address, counts) = (server.address(), server.counts());
        Served { db, address, counts, _running: Running::new(server.stop_handle(), move || server.run().unwrap()) }
    }

    /// The types of failure that the metrics have counted, with their numbers.
    pub fn failures(&self) -> Vec<(&'static str, u64)> {
        let all = seriatim_tables::FAILURES.into_iter().zip(&self.counts.failures);
        all.map(|(name, count)| (name, count.get())).filter(|(_, count)| *count > 0).collect()
    }

    pub fn connect(&self) -> Peer {
        self.greet(Hello::new(1)).unwrap()
    }

    pub fn greet(&self, hello: Hello<'_>) -> Result<Peer, ErrorCode> {
        let (stream, mut out) = (TcpStream::connect(self.address).unwrap(), Vec::new());
        stream.set_read_timeout(Some(seriatim_kit::TIMEOUT)).and(stream.set_nodelay(true)).unwrap();
        let mut peer = Peer { stream, input: FrameBuffer::new(BODY_BYTES_MAX) };
        hello.encode(&mut out, 1);
        peer.stream.write_all(&out).unwrap();
        peer.receive().map(|_| peer)
    }
}

pub struct Peer {
    pub stream: TcpStream,
    input: FrameBuffer,
}

pub type Answer = Result<(WritePointer, Found), Failure>;

pub fn new() -> Target<'static> {
    Target::New(Begin::default())
}

/// The begin of a single read.
pub fn once() -> Target<'static> {
    Target::New(Begin { is_once: true, ..Begin::default() })
}

/// A request without writes.
pub fn bare<'a>(target: Target<'a>, action: Action<'a>) -> Call<'a> {
    Call::Transaction(Step::new(target, Writes::default(), action))
}

pub fn keys<'a>(table: &'a str, keys: &[&'a str]) -> Keys<'a> {
    Keys { table, keys: keys.iter().map(|key| key.as_bytes()).collect() }
}

pub fn whole(table: &str) -> Range<'_> {
    Range { table, prefix: b"", start: b"", excludes_start: false, end: None, limit: u64::MAX }
}

pub fn ascending(range: Range<'_>) -> Selection<'_> {
    Selection { range, is_reverse: false, cursor: "" }
}

pub fn values(all: &[Option<&str>]) -> Found {
    Found::Values(all.iter().map(|value| value.map(Vec::from)).collect())
}

pub const ANY_TOTAL: Bounds = Bounds { floor: i64::MIN, ceiling: i64::MAX };

fn extended<'a>(target: Target<'a>, writes: Writes<'a>, action: Action<'a>) -> Call<'a> {
    Call::Transaction(Step { target, writes, action, is_extended: true })
}

pub fn numbers_in(found: Found) -> Vec<i64> {
    let Found::CommittedAt(.., numbers) = found else { panic!("{found:?}") };
    numbers
}

impl Peer {
    pub fn send(&mut self, call: &Call<'_>) {
        self.send_together(std::slice::from_ref(call));
    }

    /// Sends these requests in one write, so that the server reads them in one turn.
    pub fn send_together(&mut self, calls: &[Call<'_>]) {
        let mut out = Vec::new();
        for call in calls {
            let mut frame = call.op().request(&mut out, 2);
            call.put(frame.body());
            frame.finish();
        }
        self.stream.write_all(&out).unwrap();
    }

    /// The body of the next reply, or the code of an error frame.
    pub fn receive(&mut self) -> Result<Vec<u8>, ErrorCode> {
        self.receive_with_flags().map(|(_, body)| body)
    }

    fn receive_with_flags(&mut self) -> Result<(u8, Vec<u8>), ErrorCode> {
        loop {
            match self.input.next_frame().unwrap() {
                Some(Frame { op: 0xff, body, .. }) => return Err(ErrorCode::from_u16(body[0].into())),
                Some(frame) => return Ok((frame.flags, frame.body.to_vec())),
                None => assert!(self.input.read_from(&mut self.stream).unwrap() > 0, "the server has closed"),
            }
        }
    }

    pub fn send_step(&mut self, target: Target<'_>, writes: &[Write<'_>], action: Action<'_>) {
        let mut bytes = Vec::new();
        writes.iter().for_each(|write| write.put(&mut bytes));
        self.send(&Call::Transaction(Step::new(target, Writes(&bytes), action)));
    }

    pub fn answer(&mut self, action: Action<'_>) -> Answer {
        let call = Call::Transaction(Step::new(new(), Writes::default(), action));
        let Ok(Reply::Transaction(answer)) = Reply::decode(&call, &self.receive().unwrap()) else {
            panic!("no reply to {call:?}")
        };
        answer
    }

    pub fn step(&mut self, target: Target<'_>, writes: &[Write<'_>], action: Action<'_>) -> Answer {
        self.send_step(target, writes, action.clone());
        self.answer(action)
    }

    /// An action that begins a transaction, without writes.
    pub fn ask(&mut self, action: Action<'_>) -> Answer {
        self.step(new(), &[], action)
    }

    pub fn send_work(&mut self, request: &WorkerCall<'_>) {
        let mut out = Vec::new();
        let mut frame = TableOp::Worker.request(&mut out, 2);
        request.put(frame.body());
        frame.finish();
        self.stream.write_all(&out).unwrap();
    }

    pub fn work_answer(&mut self, request: &WorkerCall<'_>) -> Result<WorkerAnswer, Failure> {
        WorkerAnswer::decode_reply(request, &self.receive().unwrap()).unwrap()
    }

    /// The request of a job queue's worker.
    pub fn work(&mut self, request: &WorkerCall<'_>) -> Result<WorkerAnswer, Failure> {
        self.send_work(request);
        self.work_answer(request)
    }

    pub fn query(
        &mut self,
        target: Target<'_>,
        parts: &[Part<'_>],
    ) -> Result<(WritePointer, Vec<PartResult>), Failure> {
        match self.step(target, &[], Action::Query(parts.to_vec()))? {
            (tx, Found::Parts(results)) => Ok((tx, results)),
            other => panic!("{other:?}"),
        }
    }

    pub fn begin(&mut self, writes: &[Write<'_>]) -> WritePointer {
        self.step(new(), writes, Action::Write).unwrap().0
    }

    pub fn commit(&mut self, tx: WritePointer, writes: &[Write<'_>]) -> Answer {
        self.step(Target::Open(tx), writes, Action::Commit)
    }

    /// Sends a step that asks for a spare.
    pub fn send_for_spare(&mut self, tx: WritePointer, writes: &[Write<'_>], action: Action<'_>) {
        let (mut bytes, mut out) = (Vec::new(), Vec::new());
        writes.iter().for_each(|write| write.put(&mut bytes));
        let call = Call::Transaction(Step::new(Target::Open(tx), Writes(&bytes), action));
        spare::put_request(&mut out, 2, &Begin::default(), &call);
        self.stream.write_all(&out).unwrap();
    }

    /// Commits, and returns the answer with the spare that it has brought.
    pub fn commit_for_spare(&mut self, tx: WritePointer, writes: &[Write<'_>]) -> (Answer, Option<WritePointer>) {
        self.send_for_spare(tx, writes, Action::Commit);
        let (flags, body) = self.receive_with_flags().unwrap();
        let (body, spare) = match flags {
            0 => (&body[..], None),
            _ => spare::split_reply(&body).map(|(body, spare)| (body, Some(spare))).unwrap(),
        };
        let Ok(Reply::Transaction(answer)) = Reply::decode(&bare(Target::Open(tx), Action::Commit), body) else {
            panic!("no reply to the commit of {tx}")
        };
        (answer, spare)
    }

    pub fn write(&mut self, writes: &[Write<'_>]) -> Answer {
        let tx = self.begin(&[]);
        self.commit(tx, writes)
    }

    /// Sends an extended request, which may have claims, and whose commit returns numbers.
    pub fn send_extended(&mut self, steps: &[(Target<'_>, &[Write<'_>])], action: &Action<'_>) {
        let encode = |writes: &[Write<'_>]| {
            let mut bytes = Vec::new();
            writes.iter().for_each(|write| write.put(&mut bytes));
            bytes
        };
        let encoded = Vec::from_iter(steps.iter().map(|(target, writes)| (*target, encode(writes))));
        let calls = encoded.iter().map(|(target, bytes)| extended(*target, Writes(bytes), action.clone()));
        self.send_together(&Vec::from_iter(calls));
    }

    pub fn extended_answer(&mut self, action: Action<'_>) -> Answer {
        let call = extended(new(), Writes::default(), action);
        let Ok(Reply::Transaction(answer)) = Reply::decode(&call, &self.receive().unwrap()) else {
            panic!("no reply to {call:?}")
        };
        answer
    }

    pub fn extended_step(&mut self, target: Target<'_>, writes: &[Write<'_>], action: Action<'_>) -> Answer {
        self.send_extended(&[(target, writes)], &action);
        self.extended_answer(action)
    }

    /// Commits, or repeats a commit, and returns the numbers.
    pub fn numbers(&mut self, tx: WritePointer, writes: &[Write<'_>]) -> Result<Vec<i64>, Failure> {
        self.extended_step(Target::Open(tx), writes, Action::Commit).map(|(_, found)| numbers_in(found))
    }

    pub fn read(&mut self, action: Action<'_>) -> Found {
        self.step(once(), &[], action).unwrap().1
    }
}
