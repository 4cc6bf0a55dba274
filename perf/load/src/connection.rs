//! One pipelined connection of a load. It begins transactions as others end (closed loop) or as they arrive (open
//! loop).

pub mod recorded;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use seriatim_client::{Answer, AnyAnswer, Session};
use seriatim_core::feed::{FeedError, FeedWrites};
use seriatim_core::{BeginOptions, CommitError, CommitNumber, WritePointer};
use seriatim_wire::{FLAG_MORE, Features, FrameBuffer, Op};

use crate::blocking_connection::{BlockingConnection, server_error};
use crate::driven::{Driven, Shared};
use crate::error::Error;
use crate::error_kind;
use crate::feed::FEED;
use crate::keys::Keys;
use crate::load::{Commits, Kind, Load};
use crate::preload::{BEGIN, begin_for};
use crate::rng::seed_of;
use crate::schedule::Schedule;
use crate::socket::{Output, Socket};
use crate::tally::Tally;
use recorded::Recording;

/// Backoff after the server refuses a request.
const PAUSE: Duration = Duration::from_millis(1);
/// The most transactions that an open loop begins at a time, unless its bursts are larger. After a stall it would otherwise ask
/// for its whole depth, and then send commits that wait for each other.
const CATCH_UP_MAX: u32 = 1_024;
/// The most requests for begins that an open loop of transactions has unanswered on a connection. Further arrivals join the next
/// request, since each reply costs both sides a snapshot. Their latency still counts from when they were due.
const BEGIN_FRAMES_MAX: usize = 8;
/// Seed index for random choices other than keys.
const SEED_INDEX: u64 = 1 << 32;

/// Transactions that were due at the same moment.
type Run = (Instant, u32);

/// A transaction that is open for this load.
#[derive(Clone, Copy, Debug)]
struct Open {
    tx: WritePointer,
    /// When its begin was due; in a closed loop, when it was sent.
    due: Instant,
    begin_sent_at: Instant,
}

/// Operations that were asked for in one frame, begins or timestamps.
#[derive(Debug)]
struct BeginFrame {
    request: u64,
    count: u32,
    sent_at: Instant,
    runs: Vec<Run>,
    is_chained: bool,
}

/// Commits that were asked for in one frame.
#[derive(Debug)]
struct CommitFrame {
    request: u64,
    transactions: Vec<Open>,
    sent_at: Instant,
    /// Chained begins have taken their pipeline slots already.
    has_successors: bool,
}

impl CommitFrame {
    /// Counts its outcomes, and adds the transactions that are still open to `refused`. True if the server is overloaded.
    fn count<E: Into<FeedError>>(
        &self,
        outcomes: impl Iterator<Item = Result<CommitNumber, E>>,
        refused: &mut Vec<WritePointer>,
        tally: &mut Tally,
    ) -> bool {
        let (mut commits, mut conflicts, mut is_overloaded) = (0, 0, false);
        for (open, outcome) in self.transactions.iter().zip(outcomes) {
            let Err(error) = outcome else {
                commits += 1;
                continue;
            };
            let error = error.into();
            match error_kind::of_feed(&error) {
                None => conflicts += 1,
                Some(kind) => tally.errors(kind, 1),
            }
            is_overloaded |= matches!(
                error,
                FeedError::Commit(CommitError::Overloaded(_)) | FeedError::Overloaded(_) | FeedError::TailFull { .. }
            );
            if !matches!(error, FeedError::Commit(CommitError::NotInProgress { .. })) {
                refused.push(open.tx);
            }
        }
        tally.commits(commits);
        tally.conflicts(conflicts);
        is_overloaded
    }
}

/// The parts of a [`Load`] that a connection needs.
#[derive(Clone, Copy, Debug)]
struct Settings {
    kind: Kind,
    options: BeginOptions,
    /// Timestamps of a block.
    block: u32,
    think: Duration,
    is_open_loop: bool,
    /// The most transactions that begin at a time, and the most unanswered requests for them.
    begins_max: (u32, usize),
    /// Each commit is sent with the begin of the next transaction.
    chains: bool,
    /// Transactions end as atomic batches.
    records: bool,
}

/// A non-blocking connection and its transactions in flight.
#[derive(Debug)]
pub(crate) struct Connection {
    socket: Socket,
    session: Session,
    keys: Keys,
    settings: Settings,
    output: Output,
    begins: VecDeque<BeginFrame>,
    commits: VecDeque<CommitFrame>,
    /// The writes of each atomic batch or commit; empty for plain commits.
    writes: Vec<u8>,
    records: VecDeque<Recording>,
    /// Transactions that may begin to fill the depth.
    vacant: u32,
    /// Open-loop operations that are due but not sent yet.
    due: VecDeque<Run>,
    /// Transactions in their think time, each with its end.
    thinking: VecDeque<(Instant, Open)>,
    /// Transactions that have begun and are to be committed.
    begun: Vec<Open>,
    /// Transactions that stay open until one that begins takes their place.
    rolling: Vec<WritePointer>,
    rng: fastrand::Rng,
    /// Transactions to be aborted.
    refused: Vec<WritePointer>,
    /// Buffers for reuse.
    spare: Vec<Vec<Open>>,
    spare_runs: Vec<Vec<Run>>,
    /// The end of the backoff after a refusal: of all requests, and of begins. Commits are what ends an overload.
    paused_until: Option<Instant>,
    begins_paused_until: Option<Instant>,
}

impl Connection {
    /// Turns an established connection into connection `index` of the load, and begins its share of [`Load::rolling`].
    pub fn new(
        mut connection: BlockingConnection,
        load: &Load,
        index: u32,
        commits: Commits,
    ) -> Result<Connection, Error> {
        let Commits { chained: chains, feed_bytes } = commits;
        if chains && !connection.session.features().contains(Features::CHAINED_BEGIN) {
            return Err(Error::Refused("this server has no chained begins; upgrade it".to_owned()));
        }
        let rolling = load.rolling / load.connections + u32::from(index < load.rolling % load.connections);
        let lives_long = rolling > 0 || !load.think.is_zero();
        let options = if lives_long { begin_for(load) } else { BEGIN };
        let rolling = connection.begin(options, rolling)?;
        let seed = seed_of(load.seed, u64::from(index));
        let settings = Settings {
            kind: load.kind,
            options,
            block: load.block,
            think: load.think,
            is_open_loop: load.rate.is_some(),
            begins_max: match load.rate.is_some() && load.kind == Kind::Tx {
                true => (CATCH_UP_MAX.max(load.burst), BEGIN_FRAMES_MAX),
                false => (u32::MAX, usize::MAX),
            },
            chains: chains && load.rate.is_none(),
            records: load.recorded > 0,
        };
        Ok(Connection {
            socket: connection.socket,
            session: connection.session,
            keys: Keys::of(load, seed),
            settings,
            output: Output::default(),
            begins: VecDeque::new(),
            commits: VecDeque::new(),
            writes: vec![0; load.recorded.max(feed_bytes) as usize],
            records: VecDeque::new(),
            vacant: load.depth,
            due: VecDeque::new(),
            thinking: VecDeque::new(),
            begun: Vec::new(),
            rolling,
            rng: fastrand::Rng::with_seed(seed_of(seed, SEED_INDEX)),
            refused: Vec::new(),
            spare: Vec::new(),
            spare_runs: Vec::new(),
            paused_until: None,
            begins_paused_until: None,
        })
    }

    /// Returns the error for a closed connection, with the server's reason if it sent one.
    fn close_error(&mut self) -> Result<(), Error> {
        while let Some((_, answer)) = self.session.next_any_answer()? {
            if let AnyAnswer::Plain(Answer::Error(reply)) = answer
                && reply.closes
            {
                return Err(server_error(&reply));
            }
        }
        Err(Error::Closed)
    }

    fn take_answer(&mut self, now: Instant, shared: &mut Shared<'_>) -> Result<Option<()>, Error> {
        let tally = &mut *shared.tally;
        tally.begin_bytes(begin_bytes(self.session.incoming()));
        let Some((request, answer)) = self.session.next_any_answer()? else { return Ok(None) };
        let answer = match answer {
            AnyAnswer::Plain(answer) => answer,
            AnyAnswer::CommittedWithWrites(outcomes) => {
                let frame =
                    remove(&mut self.commits, |frame| frame.request == request).expect("the request is in flight");
                let is_overloaded = frame.count(outcomes, &mut self.refused, tally);
                self.take_committed(frame, is_overloaded, now, tally);
                return Ok(Some(()));
            }
            _ => return Ok(Some(())),
        };
        match answer {
            Answer::Begun(Ok(begun)) => {
                let frame =
                    remove(&mut self.begins, |frame| frame.request == request).expect("the request is in flight");
                self.take_begun(frame, begun.block.iter(), now, shared);
            }
            Answer::Timestamps(Ok(_)) => {
                let frame =
                    remove(&mut self.begins, |frame| frame.request == request).expect("the request is in flight");
                self.take_begun(frame, [].into_iter(), now, shared);
            }
            Answer::Begun(Err(error)) | Answer::Timestamps(Err(error)) => {
                let frame =
                    remove(&mut self.begins, |frame| frame.request == request).expect("the request is in flight");
                tally.errors(error_kind::of_begin(&error), u64::from(frame.count));
                self.vacant += frame.count;
                self.begins_paused_until = Some(now + PAUSE);
                self.recycle(frame.runs);
            }
            Answer::Committed(outcomes) => {
                let frame =
                    remove(&mut self.commits, |frame| frame.request == request).expect("the request is in flight");
                let is_overloaded = frame.count(outcomes, &mut self.refused, tally);
                self.take_committed(frame, is_overloaded, now, tally);
            }
            Answer::Batch(reply) => self.take_recorded(request, reply, now, tally),
            Answer::Error(reply) if reply.closes => return Err(server_error(&reply)),
            Answer::Error(reply) => {
                let kind = error_kind::of_reply(reply.code);
                self.take_refusal(request, kind, now, tally);
            }
            // Aborts are not waited for, and nothing else was asked.
            _ => {}
        }
        Ok(Some(()))
    }

    /// Handles a successful reply to begins or timestamp requests.
    fn take_begun(
        &mut self,
        frame: BeginFrame,
        pointers: impl Iterator<Item = WritePointer>,
        now: Instant,
        shared: &mut Shared<'_>,
    ) {
        let BeginFrame { count, sent_at: mut begin_sent_at, mut runs, is_chained, .. } = frame;
        if is_chained {
            // Their wait was that of the commits before them, and is counted there.
            (begin_sent_at, runs[0]) = (now, (now, count));
            runs.truncate(1);
        }
        let tally = &mut *shared.tally;
        tally.begins_answered(count);
        runs.iter().for_each(|(due, count)| tally.begin_latency(*count, *due, now));
        match self.settings.kind {
            Kind::Tx => {
                let due = runs.iter().flat_map(|(due, count)| std::iter::repeat_n(*due, *count as usize));
                for (tx, due) in pointers.zip(due) {
                    let mut open = Open { tx, due, begin_sent_at };
                    if !self.rolling.is_empty() {
                        let place = self.rng.usize(..self.rolling.len());
                        std::mem::swap(&mut self.rolling[place], &mut open.tx);
                    }
                    match self.settings.think.is_zero() {
                        true => self.begun.push(open),
                        false => self.thinking.push_back((now + self.settings.think, open)),
                    }
                }
            }
            Kind::Begin | Kind::Tso => {
                runs.iter().for_each(|(due, count)| tally.tx_latency(u64::from(*count), *due, begin_sent_at, now));
                self.refused.extend(pointers);
                self.vacant += count;
                tally.begins(count);
            }
        }
        self.recycle(runs);
    }

    /// Handles a frame whose outcomes are counted.
    fn take_committed(&mut self, frame: CommitFrame, is_overloaded: bool, now: Instant, tally: &mut Tally) {
        if is_overloaded {
            self.paused_until = Some(now + PAUSE);
        }
        tally.commit_latency(frame.transactions.len() as u64, frame.sent_at, now);
        // Transactions that were due together usually end together, and share one histogram update.
        for same in frame.transactions.chunk_by(|a, b| a.due == b.due && a.begin_sent_at == b.begin_sent_at) {
            tally.tx_latency(same.len() as u64, same[0].due, same[0].begin_sent_at, now);
        }
        self.take_ended(frame);
    }

    /// Frees the pipeline slots of ended transactions.
    fn take_ended(&mut self, CommitFrame { mut transactions, has_successors, .. }: CommitFrame) {
        self.vacant += if has_successors { 0 } else { transactions.len() as u32 };
        transactions.clear();
        self.spare.push(transactions);
    }

    fn recycle(&mut self, mut runs: Vec<Run>) {
        runs.clear();
        self.spare_runs.push(runs);
    }

    /// Handles an error reply to a whole frame.
    fn take_refusal(&mut self, request: u64, kind: &'static str, now: Instant, tally: &mut Tally) {
        self.paused_until = Some(now + PAUSE);
        if let Some(frame) = remove(&mut self.begins, |frame| frame.request == request) {
            tally.errors(kind, u64::from(frame.count));
            self.vacant += frame.count;
            self.recycle(frame.runs);
        } else if let Some(frame) = remove(&mut self.commits, |frame| frame.request == request) {
            tally.errors(kind, frame.transactions.len() as u64);
            self.refused.extend(frame.transactions.iter().map(|open| open.tx));
            self.take_ended(frame);
        } else if let Some(record) = remove(&mut self.records, |record| record.request == request) {
            tally.errors(kind, 1);
            self.refused.push(record.open.tx);
            self.vacant += 1;
        }
    }

    /// Queues all pending requests, except during a backoff.
    fn queue_requests(&mut self, now: Instant, shared: &mut Shared<'_>) {
        if self.paused_until.is_some_and(|until| now < until) {
            return;
        }
        self.paused_until = None;
        for tx in self.refused.drain(..) {
            self.session.abort_patiently(tx);
        }
        while let Some((_, open)) = self.thinking.pop_front_if(|(until, _)| *until <= now) {
            self.begun.push(open);
        }
        let is_chained = self.settings.chains && !self.settings.records && !self.begun.is_empty();
        match self.settings.records {
            false => self.queue_commits(now, shared.tally),
            true => self.queue_batches(now),
        }
        self.begins_paused_until.take_if(|until| now >= *until);
        if self.begins_paused_until.is_none() {
            self.queue_begins(now, is_chained, shared);
        }
    }

    /// Queues the begins that are due, up to the pipeline depth.
    fn queue_begins(&mut self, now: Instant, is_chained: bool, shared: &mut Shared<'_>) {
        let block_max = match self.settings.kind {
            Kind::Tx | Kind::Begin => self.session.limits().block.max(1),
            // The session counts the timestamps.
            Kind::Tso => 1,
        };
        let (mut left, frames_max) = self.settings.begins_max;
        if self.begins.len() >= frames_max {
            return;
        }
        loop {
            let (mut runs, mut count) = (self.spare_runs.pop().unwrap_or_default(), 0);
            let count_max = block_max.min(left);
            while count < count_max
                && let Some(run) = self.take_due(now, count_max - count, shared.schedule)
            {
                count += run.1;
                runs.push(run);
            }
            if count == 0 {
                self.spare_runs.push(runs);
                return;
            }
            left -= count;
            shared.tally.begun += u64::from(count);
            let request = match self.settings.kind {
                Kind::Tx if is_chained => {
                    self.session
                        .begin_chained(self.settings.options, None, count)
                        .expect("checked at the start")
                        .request
                }
                Kind::Tx | Kind::Begin => {
                    // It writes to no store, so what it leaves invalid need not be kept for one.
                    self.session.set_stores_registered(true);
                    self.session.begin(self.settings.options, count).request
                }
                Kind::Tso => self.session.timestamps(u64::from(self.settings.block)).request,
            };
            match self.begins.back_mut() {
                // The session joins calls in one request.
                Some(last) if last.request == request => {
                    last.count += count;
                    last.runs.append(&mut runs);
                    self.spare_runs.push(runs);
                }
                _ => self.begins.push_back(BeginFrame { request, count, sent_at: now, runs, is_chained }),
            }
        }
    }

    /// Takes at most `most` due operations, within the pipeline depth.
    fn take_due(&mut self, now: Instant, most: u32, schedule: &mut Schedule) -> Option<Run> {
        let most = most.min(self.vacant);
        let run = if self.settings.is_open_loop {
            let (due, count) = self.due.front_mut()?;
            let taken = most.min(*count);
            *count -= taken;
            let run = (*due, taken);
            self.due.pop_front_if(|(_, count)| *count == 0);
            run
        } else {
            (now, schedule.take(most))
        };
        self.vacant -= run.1;
        Some(run).filter(|(_, count)| *count > 0)
    }

    fn queue_commits(&mut self, now: Instant, tally: &mut Tally) {
        let mut frame: Option<CommitFrame> = None;
        let writes = FeedWrites { feed: FEED, staged: 0, bytes: &self.writes };
        for open in self.begun.drain(..) {
            let queued = match writes.bytes.is_empty() {
                true => self.session.commit(open.tx, self.keys.next_set()).map_err(FeedError::from),
                false => self.session.commit_with_writes(open.tx, self.keys.next_set(), &writes),
            };
            match queued {
                Ok(ticket) => {
                    // The session started a new frame because the last one is full.
                    if let Some(full) = frame.take_if(|frame| frame.request != ticket.request) {
                        self.commits.push_back(full);
                    }
                    let frame = frame.get_or_insert_with(|| CommitFrame {
                        request: ticket.request,
                        transactions: self.spare.pop().unwrap_or_default(),
                        sent_at: now,
                        has_successors: self.settings.chains,
                    });
                    frame.transactions.push(open);
                    self.vacant += u32::from(frame.has_successors);
                }
                // The session enforces the server's limits locally.
                Err(error) => {
                    tally.errors(error_kind::of_feed(&error).unwrap_or("refused"), 1);
                    self.session.abort_patiently(open.tx);
                    self.vacant += 1;
                }
            }
        }
        self.commits.extend(frame);
    }
}

impl Driven for Connection {
    fn socket(&self) -> &Socket {
        &self.socket
    }

    fn wakes_at(&self) -> Option<Instant> {
        match self.paused_until {
            // Nothing is sent during a backoff.
            Some(until) => Some(until),
            None => self.thinking.front().map(|(until, _)| *until).into_iter().chain(self.begins_paused_until).min(),
        }
    }

    fn is_idle(&self) -> bool {
        self.session.in_flight() == 0
            && self.begun.is_empty()
            && self.thinking.is_empty()
            && self.refused.is_empty()
            && self.output.is_sent()
    }

    fn found_due(&mut self, at: Instant, count: u32) {
        self.due.push_back((at, count));
    }

    /// Also schedules aborts for the rolling transactions.
    fn stop_beginning(&mut self, now: Instant, tally: &mut Tally) {
        for (due, count) in self.due.drain(..) {
            tally.not_started(count, due, now);
        }
        self.refused.append(&mut self.rolling);
    }

    fn send(&mut self, now: Instant, shared: &mut Shared<'_>) -> Result<(), Error> {
        self.queue_requests(now, shared);
        self.output.write(&mut self.socket, shared.tally, |bytes| self.session.take_output(bytes))
    }

    fn turn(&mut self, shared: &mut Shared<'_>) -> Result<(), Error> {
        match self.socket.read_all(self.session.incoming(), shared.tally) {
            Err(Error::Closed) => return self.close_error(),
            read => read?,
        }
        let now = Instant::now();
        while let Some(()) = self.take_answer(now, shared)? {}
        self.send(now, shared)
    }
}

fn remove<T>(frames: &mut VecDeque<T>, is_it: impl Fn(&T) -> bool) -> Option<T> {
    // Nearly always the first: replies of a kind come in order.
    let place = frames.iter().position(is_it)?;
    frames.remove(place)
}

/// Bytes of the bodies of the next answer's frames, if it answers a begin.
fn begin_bytes(incoming: &FrameBuffer) -> u64 {
    let (mut frames, mut bytes) = (incoming.frames(), 0);
    while let Ok(Some(frame)) = frames.next() {
        if frame.op == Op::Begin as u8 | Op::REPLY {
            bytes += frame.body.len() as u64;
        }
        if frame.flags & FLAG_MORE == 0 {
            break;
        }
    }
    bytes
}
