//! Fuzzes the whole pipeline over many connections. Valid frames of every kind get flipped bits or a wrong header, or
//! are truncated, spliced or repeated.
//!
//! ```text
//!  samples ──▶ mutate ──▶ 16 fuzzers ───┐
//!                                       ├──▶ network ──▶ the pipeline ──▶ every reply is a valid frame
//!  begin, commit, begin, commit … ──────┘                             └──▶ the bystanders' transactions commit
//! ```
//!
//! Fuzzers use pointers that were really issued, so that their requests reach deep into the server. With even seeds
//! they have the client role and cannot touch other sessions' transactions, so the well-behaved bystanders must be
//! unaffected. With odd seeds there is no authentication: a fuzzer may end any transaction, and bystanders must get a
//! proper error. Finally the server shuts down, and a new one must recover its log.

use std::sync::{Arc, Mutex};

use seriatim_core::{BeginError, BeginOptions, ChangeId, ChangeSet, CommitError, CommitNumber, WritePointer};
use seriatim_net::{Authenticator, NoBugs, Options, Pipeline, ServerLimits, StartError, Tokens};
use seriatim_wal::MemoryStorage;
use seriatim_wire::feed::{self, FeedOp};
use seriatim_wire::{
    BODY_BYTES_MAX, BeginRequest, ErrorCode, FrameBuffer, HEADER_BYTES, Hello, Op, Reply, Role, request, samples,
};

use crate::clock::SimClock;
use crate::disk::{Disk, DiskBehavior};
use crate::invariants;
use crate::network::{Sent, SimNetwork};
use crate::probes::Probes;
use crate::run_options::{Outcome, RunOptions};
use crate::trace::Trace;
use crate::violation::{CheckResult, catch, ensure, violation};

/// Numbers of fuzzing and of well-behaved connections.
const FUZZERS: usize = 16;
const BYSTANDERS: usize = 4;
/// Maximum frames from one fuzzer in a turn. It waits while more than `UNREAD_MAX` bytes are unread.
const FRAMES_PER_TURN_MAX: usize = 8;
const UNREAD_MAX: usize = 64 << 10;
/// Operations sent less often: a second hello closes the connection, and the server runs only one full scan in a turn.
const RARE: [Op; 4] = [Op::Hello, Op::List, Op::Image, Op::TruncateBefore];
/// Turns after which the sample frames are regenerated with recent pointers.
const SAMPLES_FOR_TURNS: u64 = 64;
/// Turns within which a bystander must get its reply: bytes arrive in pieces, and a commit waits for a log write.
const ANSWERED_WITHIN: u64 = 100;
/// Maximum body size, so that a wrong length in a header does not swallow all later frames.
const BODY_MAX: u32 = 64 << 10;
/// An arbitrary authentication token. Changing its length changes the run of each seed.
const TOKEN: &str = "fuzzing";

type FuzzedPipeline = Pipeline<SimNetwork, SimClock, MemoryStorage, NoBugs>;

/// Runs one seed until the fuzzers have received `options.events` replies.
pub(crate) fn run(seed: u64, options: &RunOptions) -> Outcome {
    let mut fuzz_run = None;
    let checked = catch(|| {
        let fuzz_run = fuzz_run.insert(FuzzRun::start(seed, options.trace)?);
        fuzz_run.fuzz(options.events)?;
        fuzz_run.finish()
    });
    let fuzz_run = fuzz_run.as_ref();
    Outcome {
        seed,
        hash: fuzz_run.map_or(0, |fuzz_run| fuzz_run.trace.hash()),
        events: fuzz_run.map_or(0, |fuzz_run| fuzz_run.answered),
        commits: fuzz_run.map_or(0, |fuzz_run| fuzz_run.bystanders.iter().map(|one| one.commits).sum()),
        starts: 2,
        virtual_ms: fuzz_run.map_or(0, |fuzz_run| fuzz_run.clock.now_us() / 1_000),
        last_lines: fuzz_run.filter(|_| checked.is_err()).map_or(Vec::new(), |fuzz_run| fuzz_run.trace.last_lines()),
        violation: checked.err(),
        probes: Probes::default(),
    }
}

/// The state of one fuzzing run.
struct FuzzRun {
    random: fastrand::Rng,
    clock: SimClock,
    disk: MemoryStorage,
    pipeline: FuzzedPipeline,
    /// Tokens are required, so clients can end only their own transactions.
    requires_tokens: bool,
    fuzzers: Vec<Fuzzer>,
    bystanders: Vec<Bystander>,
    last_connection: u64,
    samples: Vec<Vec<u8>>,
    /// The newest pointer issued to a fuzzer.
    newest: WritePointer,
    turns: u64,
    answered: u64,
    trace: Trace,
}

/// A client that sends mutated frames and reconnects whenever it is disconnected.
struct Fuzzer {
    session: u64,
    connection: Option<u64>,
    input: FrameBuffer,
}

/// A well-behaved client that runs transactions meanwhile.
struct Bystander {
    connection: u64,
    input: FrameBuffer,
    pending: Option<Pending>,
    last: Option<WritePointer>,
    last_csn: CommitNumber,
    commits: u64,
}

/// A bystander's pending request.
#[derive(Clone, Copy, Debug)]
struct Pending {
    /// The transaction being committed; `None` for a begin.
    commits: Option<WritePointer>,
    since: u64,
}

fn start(clock: &SimClock, random: &mut fastrand::Rng, disk: MemoryStorage) -> Result<FuzzedPipeline, StartError> {
    // `SimNetwork` needs a simulated disk to check for write failures. This one is never written.
    let unused = Arc::new(Mutex::new(Disk::new(clock.clone(), random.fork(), DiskBehavior::default())));
    let network = SimNetwork::new(clock.clone(), random.fork(), unused);
    let mut options = Options { invalid_max: 500, outcomes_max: 1 << 16, ..Options::default() };
    options.limits.open_max = 1 << 13;
    options.limits.conflict_index_bytes = 16 << 20;
    options.limits.winners = 1 << 14;
    options.log.segment_bytes = 4 << 20;
    let limits = ServerLimits { body_bytes_max: BODY_MAX, ..ServerLimits::default() };
    Pipeline::start(network, clock.clone(), disk, &options, limits).map(|(pipeline, _)| pipeline)
}

impl FuzzRun {
    fn start(seed: u64, prints: bool) -> Result<FuzzRun, crate::violation::Violation> {
        let mut random = fastrand::Rng::with_seed(seed);
        let (clock, disk) = (SimClock::new(), MemoryStorage::with_seed(seed));
        let mut pipeline = start(&clock, &mut random, disk.clone()).expect("an empty directory");
        let requires_tokens = seed.is_multiple_of(2);
        if requires_tokens {
            let line = Tokens::line(Role::Client, TOKEN, TOKEN);
            pipeline.ask_for_tokens(Authenticator::new(Tokens::parse(&line).expect("one line")));
        }
        let input = || FrameBuffer::new(BODY_BYTES_MAX);
        let fuzzers = (0..FUZZERS).map(|_| Fuzzer { session: random.u64(1..), connection: None, input: input() });
        let mut fuzz_run = FuzzRun {
            fuzzers: fuzzers.collect(),
            bystanders: Vec::new(),
            clock,
            disk,
            pipeline,
            requires_tokens,
            last_connection: 0,
            samples: Vec::new(),
            newest: samples::pointer(0),
            turns: 0,
            answered: 0,
            trace: Trace::new(prints),
            random,
        };
        for _ in 0..BYSTANDERS {
            let connection = fuzz_run.connect();
            let session = fuzz_run.random.u64(1..);
            let hello = Hello { credentials: TOKEN.as_bytes(), ..Hello::new(session) };
            fuzz_run.send(connection, |out| hello.encode(out, 1));
            fuzz_run.bystanders.push(Bystander {
                connection,
                input: input(),
                pending: None,
                last: None,
                last_csn: CommitNumber(0),
                commits: 0,
            });
        }
        Ok(fuzz_run)
    }

    fn connect(&mut self) -> u64 {
        self.last_connection += 1;
        self.pipeline.network().open(self.last_connection, 1 << 20);
        self.last_connection
    }

    fn send(&mut self, connection: u64, write: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        write(&mut bytes);
        self.pipeline.network().deliver(connection, &bytes);
    }

    /// Fuzzes until `frames` replies have arrived.
    fn fuzz(&mut self, frames: u64) -> CheckResult {
        while self.answered < frames {
            if self.turns.is_multiple_of(SAMPLES_FOR_TURNS) {
                let back = self.random.u64(..64);
                let first = WritePointer(self.newest.0 - back);
                self.samples = samples::requests(first, &mut self.random);
                self.samples.extend(samples::feeds::request_frames(first, &mut self.random));
            }
            (0..FUZZERS).for_each(|fuzzer| self.send_fuzzed(fuzzer));
            self.turn()?;
        }
        Ok(())
    }

    /// Stops the fuzzers, lets the bystanders finish, and checks that a restart recovers their commits.
    fn finish(&mut self) -> CheckResult {
        let idle = self.bystanders.iter().filter(|one| one.commits == 0).count();
        let has_lasted = self.requires_tokens && self.turns > 10 * ANSWERED_WITHIN;
        ensure(idle == 0 || !has_lasted, invariants::OUTCOME, || format!("{idle} bystanders never committed"))?;
        for fuzzer in &mut self.fuzzers {
            if let Some(connection) = fuzzer.connection.take() {
                self.pipeline.network().end(connection);
            }
        }
        for _ in 0..ANSWERED_WITHIN {
            self.turn()?;
        }
        self.pipeline.network().waits = true;
        self.pipeline
            .stop()
            .or_else(|failure| violation(invariants::DURABLE, format!("shutdown failed: {failure}")))?;
        let (disk, csn) = (self.disk.fork(), self.bystanders.iter().map(|one| one.last_csn).max());
        match start(&self.clock, &mut self.random, disk) {
            Ok(mut next) => {
                let found = next.visibility_bound().1.csn;
                ensure(Some(found) >= csn, invariants::DURABLE, || {
                    format!("{csn:?} was acknowledged, but recovery ends at {found}")
                })
            }
            Err(error) => violation(invariants::DURABLE, format!("the server failed to start: {error}")),
        }
    }

    fn send_fuzzed(&mut self, fuzzer: usize) {
        let connection = match self.fuzzers[fuzzer].connection {
            Some(connection) => connection,
            None => {
                let connection = self.connect();
                let Fuzzer { session, connection: own, input } = &mut self.fuzzers[fuzzer];
                (*own, *input) = (Some(connection), FrameBuffer::new(BODY_BYTES_MAX));
                let hello = Hello { credentials: TOKEN.as_bytes(), ..Hello::new(*session) };
                let mut bytes = Vec::new();
                hello.encode(&mut bytes, 1);
                if self.random.u8(..16) == 0 {
                    bytes = self.mutate(&bytes);
                }
                self.pipeline.network().deliver(connection, &bytes);
                connection
            }
        };
        if self.pipeline.network().unread(connection) > UNREAD_MAX {
            return;
        }
        let mut bytes = Vec::new();
        for _ in 0..self.random.usize(1..=FRAMES_PER_TURN_MAX) {
            let good = self.samples[self.random.usize(..self.samples.len())].clone();
            if RARE.iter().any(|op| *op as u8 == good[4]) && self.random.u8(..16) > 0 {
                continue;
            }
            let frame = if self.random.bool() { good } else { self.mutate(&good) };
            let times = if self.random.u8(..16) == 0 { self.random.usize(2..=5) } else { 1 };
            (0..times).for_each(|_| bytes.extend_from_slice(&frame));
            let values = [
                ("connection", connection),
                ("op", frame[4].into()),
                ("bytes", frame.len() as u64),
                ("times", times as u64),
            ];
            self.trace.note(self.clock.now_us(), "fuzzed", &values);
        }
        self.pipeline.network().deliver(connection, &bytes);
        if self.random.u8(..64) == 0 {
            self.pipeline.network().end(connection);
            self.fuzzers[fuzzer].connection = None;
        }
    }

    /// Mutates a frame. The length in the header usually stays correct, so that the server decodes the body.
    fn mutate(&mut self, good: &[u8]) -> Vec<u8> {
        let random = &mut self.random;
        let mut frame = good.to_vec();
        let offset = random.usize(HEADER_BYTES..=frame.len());
        let end = random.usize(offset..=frame.len()).min(offset + 16);
        match random.u8(..16) {
            // A body is mostly unconstrained numbers, so it usually still decodes.
            0..=7 if offset < frame.len() => {
                for _ in 0..random.u8(1..4) {
                    let offset = random.usize(HEADER_BYTES..frame.len());
                    frame[offset] ^= 1 << random.u8(..8);
                }
            }
            8 => frame.truncate(offset),
            9 => frame[offset..end].fill(random.choice([0, 0x7f, 0x80, 0xff]).expect("the array is not empty")),
            10 => frame.extend_from_within(offset..end),
            11 => drop(frame.drain(offset..end)),
            12 => {
                let other = &self.samples.get(random.usize(..self.samples.len().max(1))).map_or(good, Vec::as_slice);
                frame.truncate(offset);
                frame.extend_from_slice(&other[random.usize(HEADER_BYTES..=other.len())..]);
            }
            13 => frame[4] = random.u8(..=FeedOp::Request as u8 + 1),
            14 => frame[5] = random.u8(..4),
            _ => {
                let offset = random.usize(..HEADER_BYTES);
                frame[offset] ^= 1 << random.u8(..8);
                return frame;
            }
        }
        let length = (frame.len() - HEADER_BYTES) as u32;
        frame[..4].copy_from_slice(&length.to_le_bytes());
        frame
    }

    fn turn(&mut self) -> CheckResult {
        self.turns += 1;
        // Sometimes long enough to trigger maintenance and deadlines.
        let passed_us = if self.random.u8(..) == 0 { 100_000 } else { self.random.u64(20..400) };
        self.clock.advance_to(self.clock.now_us() + passed_us);
        (0..BYSTANDERS).try_for_each(|bystander| self.begin_next(bystander))?;
        self.pipeline
            .turn()
            .or_else(|failure| violation(invariants::DURABLE, format!("the server exited unexpectedly: {failure}")))?;
        for Sent { connection, bytes, is_closed } in self.pipeline.network().take_sent() {
            self.trace.mix_bytes(&bytes);
            self.pipeline.network().free_capacity(connection, bytes.len());
            if let Some(bystander) = self.bystanders.iter().position(|one| one.connection == connection) {
                ensure(!is_closed, invariants::PROTOCOL, || {
                    format!("well-behaved connection {connection} was closed")
                })?;
                self.bystanders[bystander].input.extend(&bytes);
                self.receive(bystander)?;
            } else if let Some(fuzzer) = self.fuzzers.iter().position(|one| one.connection == Some(connection)) {
                self.fuzzers[fuzzer].input.extend(&bytes);
                self.count_answers(fuzzer)?;
                if is_closed {
                    self.fuzzers[fuzzer].connection = None;
                }
            }
        }
        Ok(())
    }

    /// Counts a fuzzer's replies, which must all be well formed.
    fn count_answers(&mut self, fuzzer: usize) -> CheckResult {
        let input = &mut self.fuzzers[fuzzer].input;
        loop {
            let frame = match input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => return Ok(()),
                Err(error) => return violation(invariants::PROTOCOL, format!("a reply is not a valid frame: {error}")),
            };
            self.answered += 1;
            let decoded = match FeedOp::of_reply(frame.op) {
                Some(FeedOp::Commit) => feed::Outcomes::decode(frame.body).map(drop),
                Some(_) => feed::decode_reply(frame.body).map(drop),
                None => Reply::decode(&frame).map(|reply| {
                    if let Reply::Begin(Ok((block, _))) = reply {
                        self.newest = self.newest.max(block.first);
                    }
                }),
            };
            decoded
                .or_else(|error| violation(invariants::PROTOCOL, format!("{frame:?} is not a valid reply: {error}")))?;
        }
    }

    /// Begins a bystander's next transaction, unless a request is pending.
    fn begin_next(&mut self, bystander: usize) -> CheckResult {
        let Bystander { connection, pending, .. } = self.bystanders[bystander];
        if let Some(pending) = pending {
            let waited = self.turns - pending.since;
            return ensure(waited < ANSWERED_WITHIN, invariants::LIVE, || {
                format!("{pending:?} has no reply after {waited} turns")
            });
        }
        let begin = BeginRequest { options: BeginOptions::default(), count: 1, base: None, label: None };
        self.send(connection, |out| request::begin(out, 2, &begin));
        self.bystanders[bystander].pending = Some(Pending { commits: None, since: self.turns });
        Ok(())
    }

    fn receive(&mut self, bystander: usize) -> CheckResult {
        let (turns, requires_tokens) = (self.turns, self.requires_tokens);
        let Bystander { connection, input, pending, last, last_csn, commits } = &mut self.bystanders[bystander];
        let mut begun = None;
        while let Some(frame) = input.next_frame().expect("a server writes frames") {
            match Reply::decode(&frame).expect("a server writes replies") {
                Reply::Hello(_) => {}
                Reply::Begin(Ok((block, snapshot))) => {
                    let (tx, snapshot) = (block.first, snapshot.decode(None).expect("a whole snapshot"));
                    ensure(Some(tx) > *last, invariants::POINTERS, || format!("{tx} after {last:?}"))?;
                    ensure(tx > snapshot.read_pointer, invariants::ABOVE_SNAPSHOT, || {
                        format!("{tx} on {}", snapshot.read_pointer)
                    })?;
                    let is_seen = snapshot.csn >= *last_csn && last.is_none_or(|last| snapshot.is_visible(last));
                    ensure(is_seen || !requires_tokens, invariants::ACKNOWLEDGED, || {
                        format!("{last:?} is not visible to {tx}")
                    })?;
                    begun = Some(tx);
                }
                Reply::Commit(mut outcomes) => match outcomes.next().expect("one outcome") {
                    Ok(csn) => {
                        ensure(csn > *last_csn, invariants::OUTCOME, || format!("commit {csn} after {last_csn}"))?;
                        *last = pending.take().and_then(|pending| pending.commits);
                        (*last_csn, *commits) = (csn, *commits + 1);
                    }
                    Err(CommitError::Overloaded(_)) => *pending = None,
                    // A fuzzer with admin rights may have ended the transaction or added checkpoints to it.
                    Err(_) if !requires_tokens => *pending = None,
                    Err(error) => {
                        return violation(invariants::OUTCOME, format!("a bystander's commit failed: {error}"));
                    }
                },
                Reply::Begin(Err(BeginError::Overloaded(_))) => *pending = None,
                Reply::Error(error) if error.code == ErrorCode::Overloaded => *pending = None,
                other => return violation(invariants::PROTOCOL, format!("unexpected reply to {pending:?}: {other:?}")),
            }
        }
        if let Some(tx) = begun {
            *pending = Some(Pending { commits: Some(tx), since: turns });
            let connection = *connection;
            let changes =
                ChangeSet { writes: (0..3).map(|_| ChangeId(self.random.u64(..))).collect(), ..ChangeSet::default() };
            self.send(connection, |out| request::commit(out, 3, [(tx, &changes)]));
        }
        Ok(())
    }
}
