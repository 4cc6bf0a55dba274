//! One pipelined connection of a load on a table server. A transaction reads some rows, and then commits new values for them.
//!
//! In an open loop every arrival is sent, also while the server refuses others. A transaction that fails is not tried again.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::time::Instant;

use seriatim_client::{ProtocolError, Session};
use seriatim_core::WritePointer;
use seriatim_wire::tables::replies::Reply;
use seriatim_wire::tables::{self, Action, Begin, Call, FailureKind, Step, TableOp, Target, Write, Writes};

use crate::blocking_connection::{BlockingConnection, server_error};
use crate::driven::{Driven, Shared};
use crate::error::Error;
use crate::keys::Keys;
use crate::load::Load;
use crate::rng::seed_of;
use crate::socket::{Output, Socket};
use crate::tally::Tally;

const TABLE: &str = "bench";
const VALUE: [u8; 100] = [b'v'; 100];

/// A transaction whose request has no reply yet.
struct Transaction {
    rows: Vec<[u8; 8]>,
    due: Instant,
    begin_sent_at: Instant,
    /// `None` until its rows are read.
    commit: Option<(WritePointer, Instant)>,
}

impl Transaction {
    /// Its request, with the encoded `writes` if that is the commit.
    fn call<'t>(&'t self, writes: &'t [u8]) -> Call<'t> {
        let (target, action) = match self.commit {
            Some((tx, _)) => (Target::Open(tx), Action::Commit),
            None => {
                let keys = self.rows.iter().map(|row| row.as_slice()).collect();
                (Target::New(Begin::default()), Action::Get(tables::Keys { table: TABLE, keys }))
            }
        };
        Call::Transaction(Step::new(target, Writes(writes), action))
    }
}

/// A non-blocking connection to a table server, and its transactions in flight.
pub(crate) struct TableConnection {
    socket: Socket,
    /// After the hello it only holds the input.
    session: Session,
    keys: Keys,
    depth: usize,
    is_open_loop: bool,
    /// When each open-loop transaction was due that is not sent yet.
    due: VecDeque<Instant>,
    /// By the ID of their request.
    in_flight: HashMap<u64, Transaction>,
    last_request: u64,
    requests: Vec<u8>,
    output: Output,
}

impl TableConnection {
    /// Turns an established connection into connection `index` of the load.
    pub fn new(connection: BlockingConnection, load: &Load, index: u32) -> TableConnection {
        TableConnection {
            socket: connection.socket,
            session: connection.session,
            keys: Keys::of(load, seed_of(load.seed, u64::from(index))),
            depth: load.depth as usize,
            is_open_loop: load.rate.is_some(),
            due: VecDeque::new(),
            in_flight: HashMap::new(),
            last_request: 0,
            requests: Vec::new(),
            output: Output::default(),
        }
    }

    fn ask(&mut self, transaction: Transaction) {
        let mut writes = Vec::new();
        if transaction.commit.is_some() {
            transaction.rows.iter().for_each(|row| Write::Put(TABLE, row, &VALUE).put(&mut writes));
        }
        self.last_request += 1;
        let mut frame = TableOp::Transaction.request(&mut self.requests, self.last_request);
        transaction.call(&writes).put(frame.body());
        frame.finish();
        self.in_flight.insert(self.last_request, transaction);
    }

    /// Handles the next reply. Returns false if there is none.
    fn take_reply(&mut self, now: Instant, tally: &mut Tally) -> Result<bool, Error> {
        let Some(frame) = self.session.incoming().next_frame().map_err(ProtocolError::from)? else { return Ok(false) };
        if let Ok(seriatim_wire::Reply::Error(error)) = seriatim_wire::Reply::decode_body(frame.op, frame.body) {
            return Err(server_error(&error));
        }
        let unknown = ProtocolError::UnknownRequest { id: frame.id, op: frame.op };
        let mut transaction = self.in_flight.remove(&frame.id).ok_or(unknown)?;
        let reply = Reply::decode(&transaction.call(&[]), frame.body).map_err(ProtocolError::from)?;
        let Reply::Transaction(result) = reply else { unreachable!("a reply is decoded as that of its call") };
        match (result, transaction.commit) {
            (Ok((tx, _)), None) => {
                tally.begin_latency(1, transaction.due, now);
                transaction.commit = Some((tx, now));
                self.ask(transaction);
            }
            (Ok(_), Some((_, sent_at))) => {
                tally.commits(1);
                tally.commit_latency(1, sent_at, now);
                tally.tx_latency(1, transaction.due, transaction.begin_sent_at, now);
            }
            (Err(failure), commit) => match (failure.kind, commit) {
                (FailureKind::Conflict(_), _) => tally.conflicts(1),
                (FailureKind::Again, None) => tally.errors("begin_refused", 1),
                // Its transaction is still open.
                (FailureKind::Again, Some(_)) => self.ask(transaction),
                _ => tally.errors("failed", 1),
            },
        }
        Ok(true)
    }
}

impl Driven for TableConnection {
    fn socket(&self) -> &Socket {
        &self.socket
    }

    fn wakes_at(&self) -> Option<Instant> {
        None
    }

    fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    fn found_due(&mut self, at: Instant, count: u32) {
        self.due.extend((0..count).map(|_| at));
    }

    fn stop_beginning(&mut self, now: Instant, tally: &mut Tally) {
        self.due.drain(..).for_each(|due| tally.not_started(1, due, now));
    }

    fn send(&mut self, now: Instant, shared: &mut Shared<'_>) -> Result<(), Error> {
        while self.in_flight.len() < self.depth {
            let due =
                if self.is_open_loop { self.due.pop_front() } else { (shared.schedule.take(1) > 0).then_some(now) };
            let Some(due) = due else { break };
            let rows = self.keys.next_set().writes.iter().map(|id| id.0.to_le_bytes()).collect();
            shared.tally.begun += 1;
            self.ask(Transaction { rows, due, begin_sent_at: now, commit: None });
        }
        self.output.write(&mut self.socket, shared.tally, |bytes| {
            bytes.clear();
            mem::swap(bytes, &mut self.requests);
        })
    }

    fn turn(&mut self, shared: &mut Shared<'_>) -> Result<(), Error> {
        self.socket.read_all(self.session.incoming(), shared.tally)?;
        let now = Instant::now();
        while self.take_reply(now, shared.tally)? {}
        self.send(now, shared)
    }
}
