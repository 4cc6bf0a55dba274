//! A storm of broken frames: good ones of every kind, with bits that flipped, cut, spliced, repeated, or with a header that
//! lies, thrown at the whole pipeline over many connections.
//!
//! ```text
//!  samples ──▶ broken ──▶ 16 throwers ──┐
//!                                       ├──▶ network ──▶ the pipeline ──▶ every answer is a frame of the protocol
//!  begin, commit, begin, commit … ──────┘                             └──▶ and of these each commits
//! ```
//!
//! Throwers name pointers that were really handed out, so that what they send goes as far as it can. In every second run
//! they are clients with a token, and cannot touch what is not theirs: then everything has to go right for those beside
//! them. In the others everybody is an operator, and any transaction may be ended by anybody: those beside have to be told
//! so. In the end the server stops, and the next one has to find its log in order.

use std::sync::{Arc, Mutex};

use seriatim_core::{BeginError, BeginOptions, ChangeId, ChangeSet, CommitError, CommitNumber, WritePointer};
use seriatim_net::{Authenticator, NoBugs, Options, Pipeline, ServerLimits, StartError, Tokens};
use seriatim_wal::MemoryStorage;
use seriatim_wire::{
    BODY_BYTES_MAX, BeginRequest, ErrorCode, FrameBuffer, HEADER_BYTES, Hello, Op, Reply, Role, request, samples,
};

use crate::clock::SimClock;
use crate::disk::{Disk, Manners};
use crate::invariants;
use crate::network::{Sent, SimNetwork};
use crate::probes::Probes;
use crate::trace::Trace;
use crate::verdict::{Judged, broken, catch, hold};
use crate::world::{Outcome, RunOptions};

/// Connections that throw, and those beside them.
const THROWERS: usize = 16;
const BYSTANDERS: usize = 4;
/// Frames that a thrower sends in a turn, at most; past this much that was not read it waits.
const THROWN_AT_ONCE: usize = 8;
const UNREAD_MAX: usize = 64 << 10;
/// What is thrown less often: a second hello is sent away, and of walks over everything each turn makes one.
const RARE: [Op; 4] = [Op::Hello, Op::List, Op::Image, Op::TruncateBefore];
/// Turns with the same good frames. Then they name what was handed out since.
const SAMPLES_FOR_TURNS: u64 = 64;
/// Turns within which a bystander is answered: bytes arrive in pieces, and its commit waits for a write.
const ANSWERED_WITHIN: u64 = 100;
/// Bytes of a body, so that a header that lies about its length does not swallow everything that follows.
const BODY_MAX: u32 = 64 << 10;
/// Any bytes will do.
const TOKEN: &str = "thrower";

type Harness = Pipeline<SimNetwork, SimClock, MemoryStorage, NoBugs>;

/// Runs one seed, until so many broken frames were answered as the options have events.
pub(crate) fn run(seed: u64, options: &RunOptions) -> Outcome {
    let mut storm = None;
    let judged = catch(|| {
        let storm = storm.insert(Storm::start(seed, options.trace)?);
        storm.rage(options.events)?;
        storm.calm_down()
    });
    let storm = storm.as_ref();
    Outcome {
        seed,
        hash: storm.map_or(0, |storm| storm.trace.hash()),
        events: storm.map_or(0, |storm| storm.answered),
        commits: storm.map_or(0, |storm| storm.bystanders.iter().map(|one| one.commits).sum()),
        starts: 2,
        virtual_ms: storm.map_or(0, |storm| storm.clock.now_us() / 1_000),
        last_lines: storm.filter(|_| judged.is_err()).map_or(Vec::new(), |storm| storm.trace.last_lines()),
        violation: judged.err(),
        probes: Probes::default(),
    }
}

/// See the head of this file.
struct Storm {
    random: fastrand::Rng,
    clock: SimClock,
    disk: MemoryStorage,
    harness: Harness,
    /// Nobody can end what is not theirs.
    is_guarded: bool,
    throwers: Vec<Thrower>,
    bystanders: Vec<Bystander>,
    last_connection: u64,
    samples: Vec<Vec<u8>>,
    /// The newest pointer that a thrower was given.
    newest: WritePointer,
    turns: u64,
    answered: u64,
    trace: Trace,
}

/// Who throws. It comes back as often as it is sent away.
struct Thrower {
    session: u64,
    connection: Option<u64>,
    input: FrameBuffer,
}

/// Who runs transactions beside that.
struct Bystander {
    connection: u64,
    input: FrameBuffer,
    asked: Option<Asked>,
    last: Option<WritePointer>,
    last_csn: CommitNumber,
    commits: u64,
}

/// What a bystander waits for.
#[derive(Clone, Copy, Debug)]
struct Asked {
    /// `None`: it begins.
    commits: Option<WritePointer>,
    since: u64,
}

fn start(clock: &SimClock, random: &mut fastrand::Rng, disk: MemoryStorage) -> Result<Harness, StartError> {
    // The network asks a disk of the simulation whether it has failed. This one is never written to.
    let manners = Manners {
        write_us: (0, 0),
        job_us: (0, 0),
        stalled_to_us: 0,
        fails_next: false,
        capacity_bytes: 0,
        same_boot: false,
    };
    let unused = Arc::new(Mutex::new(Disk::new(clock.clone(), random.fork(), manners)));
    let network = SimNetwork::new(clock.clone(), random.fork(), unused);
    let mut options = Options { invalid_max: 500, outcomes_max: 1 << 16, ..Options::default() };
    options.limits.open_max = 1 << 13;
    options.limits.conflict_index_bytes = 16 << 20;
    options.limits.winners = 1 << 14;
    options.log.segment_bytes = 4 << 20;
    let limits = ServerLimits { body_bytes_max: BODY_MAX, ..ServerLimits::default() };
    Pipeline::start(network, clock.clone(), disk, &options, limits).map(|(harness, _)| harness)
}

impl Storm {
    fn start(seed: u64, prints: bool) -> Result<Storm, crate::verdict::Violation> {
        let mut random = fastrand::Rng::with_seed(seed);
        let (clock, disk) = (SimClock::new(), MemoryStorage::with_seed(seed));
        let mut harness = start(&clock, &mut random, disk.clone()).expect("an empty directory");
        let is_guarded = seed.is_multiple_of(2);
        if is_guarded {
            let line = Tokens::line(Role::Client, TOKEN, TOKEN);
            harness.ask_for_tokens(Authenticator::new(Tokens::parse(&line).expect("one line")));
        }
        let input = || FrameBuffer::new(BODY_BYTES_MAX);
        let throwers = (0..THROWERS).map(|_| Thrower { session: random.u64(1..), connection: None, input: input() });
        let mut storm = Storm {
            throwers: throwers.collect(),
            bystanders: Vec::new(),
            clock,
            disk,
            harness,
            is_guarded,
            last_connection: 0,
            samples: Vec::new(),
            newest: samples::pointer(0),
            turns: 0,
            answered: 0,
            trace: Trace::new(prints),
            random,
        };
        for _ in 0..BYSTANDERS {
            let connection = storm.connect();
            let session = storm.random.u64(1..);
            let hello = Hello { credentials: TOKEN.as_bytes(), ..Hello::new(session) };
            storm.send(connection, |out| hello.encode(out, 1));
            storm.bystanders.push(Bystander {
                connection,
                input: input(),
                asked: None,
                last: None,
                last_csn: CommitNumber(0),
                commits: 0,
            });
        }
        Ok(storm)
    }

    fn connect(&mut self) -> u64 {
        self.last_connection += 1;
        self.harness.network().open(self.last_connection, 1 << 20);
        self.last_connection
    }

    fn send(&mut self, connection: u64, write: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        write(&mut bytes);
        self.harness.network().deliver(connection, &bytes);
    }

    /// Throws until so many frames were answered.
    fn rage(&mut self, frames: u64) -> Judged {
        while self.answered < frames {
            if self.turns.is_multiple_of(SAMPLES_FOR_TURNS) {
                let back = self.random.u64(..64);
                self.samples = samples::requests(WritePointer(self.newest.0 - back), &mut self.random);
            }
            (0..THROWERS).for_each(|thrower| self.throw(thrower));
            self.turn()?;
        }
        Ok(())
    }

    /// Nobody throws any more, and the bystanders finish. What was written is in order.
    fn calm_down(&mut self) -> Judged {
        let idle = self.bystanders.iter().filter(|one| one.commits == 0).count();
        let has_lasted = self.is_guarded && self.turns > 10 * ANSWERED_WITHIN;
        hold(idle == 0 || !has_lasted, invariants::OUTCOME, || format!("{idle} bystanders never committed"))?;
        for thrower in &mut self.throwers {
            if let Some(connection) = thrower.connection.take() {
                self.harness.network().end(connection);
            }
        }
        for _ in 0..ANSWERED_WITHIN {
            self.turn()?;
        }
        self.harness.network().waits = true;
        self.harness.stop().or_else(|failure| broken(invariants::DURABLE, format!("a stop failed: {failure}")))?;
        let (disk, csn) = (self.disk.fork(), self.bystanders.iter().map(|one| one.last_csn).max());
        match start(&self.clock, &mut self.random, disk) {
            Ok(mut next) => {
                let found = next.visibility_bound().1.csn;
                hold(Some(found) >= csn, invariants::DURABLE, || format!("{csn:?} was told, and {found} is there"))
            }
            Err(error) => broken(invariants::DURABLE, format!("a start was refused: {error}")),
        }
    }

    fn throw(&mut self, thrower: usize) {
        let connection = match self.throwers[thrower].connection {
            Some(connection) => connection,
            None => {
                let connection = self.connect();
                let Thrower { session, connection: own, input } = &mut self.throwers[thrower];
                (*own, *input) = (Some(connection), FrameBuffer::new(BODY_BYTES_MAX));
                let hello = Hello { credentials: TOKEN.as_bytes(), ..Hello::new(*session) };
                let mut bytes = Vec::new();
                hello.encode(&mut bytes, 1);
                if self.random.u8(..16) == 0 {
                    bytes = self.broken(&bytes);
                }
                self.harness.network().deliver(connection, &bytes);
                connection
            }
        };
        if self.harness.network().unread(connection) > UNREAD_MAX {
            return;
        }
        let mut bytes = Vec::new();
        for _ in 0..self.random.usize(1..=THROWN_AT_ONCE) {
            let good = self.samples[self.random.usize(..self.samples.len())].clone();
            if RARE.iter().any(|op| *op as u8 == good[4]) && self.random.u8(..16) > 0 {
                continue;
            }
            let frame = if self.random.bool() { good } else { self.broken(&good) };
            let times = if self.random.u8(..16) == 0 { self.random.usize(2..=5) } else { 1 };
            (0..times).for_each(|_| bytes.extend_from_slice(&frame));
            let facts = [
                ("connection", connection),
                ("op", frame[4].into()),
                ("bytes", frame.len() as u64),
                ("times", times as u64),
            ];
            self.trace.note(self.clock.now_us(), "thrown", &facts);
        }
        self.harness.network().deliver(connection, &bytes);
        if self.random.u8(..64) == 0 {
            self.harness.network().end(connection);
            self.throwers[thrower].connection = None;
        }
    }

    /// Breaks a frame. Mostly its header still tells its length, so that the body is looked at.
    fn broken(&mut self, good: &[u8]) -> Vec<u8> {
        let random = &mut self.random;
        let mut frame = good.to_vec();
        let place = random.usize(HEADER_BYTES..=frame.len());
        let end = random.usize(place..=frame.len()).min(place + 16);
        match random.u8(..16) {
            // Most of a body are numbers that may be anything, so this gets far.
            0..=7 if place < frame.len() => {
                for _ in 0..random.u8(1..4) {
                    let place = random.usize(HEADER_BYTES..frame.len());
                    frame[place] ^= 1 << random.u8(..8);
                }
            }
            8 => frame.truncate(place),
            9 => frame[place..end].fill(random.choice([0, 0x7f, 0x80, 0xff]).expect("there are some")),
            10 => frame.extend_from_within(place..end),
            11 => drop(frame.drain(place..end)),
            12 => {
                let other = &self.samples.get(random.usize(..self.samples.len().max(1))).map_or(good, Vec::as_slice);
                frame.truncate(place);
                frame.extend_from_slice(&other[random.usize(HEADER_BYTES..=other.len())..]);
            }
            13 => frame[4] = random.u8(..=Op::ChangeMembers as u8 + 1),
            14 => frame[5] = random.u8(..4),
            _ => {
                let place = random.usize(..HEADER_BYTES);
                frame[place] ^= 1 << random.u8(..8);
                return frame;
            }
        }
        let length = (frame.len() - HEADER_BYTES) as u32;
        frame[..4].copy_from_slice(&length.to_le_bytes());
        frame
    }

    fn turn(&mut self) -> Judged {
        self.turns += 1;
        // Now and then long enough for housekeeping and for deadlines.
        let passed_us = if self.random.u8(..) == 0 { 100_000 } else { self.random.u64(20..400) };
        self.clock.pass_to(self.clock.now_us() + passed_us);
        (0..BYSTANDERS).try_for_each(|bystander| self.ask(bystander))?;
        self.harness
            .turn()
            .or_else(|failure| broken(invariants::DURABLE, format!("the server ended by itself: {failure}")))?;
        for Sent { connection, bytes, is_closed } in self.harness.network().take_sent() {
            self.trace.mix_bytes(&bytes);
            self.harness.network().make_room(connection, bytes.len());
            if let Some(bystander) = self.bystanders.iter().position(|one| one.connection == connection) {
                hold(!is_closed, invariants::PROTOCOL, || {
                    format!("connection {connection} was closed, which broke nothing")
                })?;
                self.bystanders[bystander].input.extend(&bytes);
                self.hear(bystander)?;
            } else if let Some(thrower) = self.throwers.iter().position(|one| one.connection == Some(connection)) {
                self.throwers[thrower].input.extend(&bytes);
                self.count_answers(thrower)?;
                if is_closed {
                    self.throwers[thrower].connection = None;
                }
            }
        }
        Ok(())
    }

    /// Whatever was thrown, what comes back is of the protocol.
    fn count_answers(&mut self, thrower: usize) -> Judged {
        let input = &mut self.throwers[thrower].input;
        loop {
            let frame = match input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => return Ok(()),
                Err(error) => return broken(invariants::PROTOCOL, format!("an answer is no frame: {error}")),
            };
            self.answered += 1;
            match Reply::decode(&frame) {
                Ok(Reply::Begin(Ok((block, _)))) => self.newest = self.newest.max(block.first),
                Ok(_) => {}
                Err(error) => return broken(invariants::PROTOCOL, format!("{frame:?} is no answer: {error}")),
            }
        }
    }

    /// A bystander goes on with its next transaction, unless it waits.
    fn ask(&mut self, bystander: usize) -> Judged {
        let Bystander { connection, asked, .. } = self.bystanders[bystander];
        if let Some(asked) = asked {
            let waited = self.turns - asked.since;
            return hold(waited < ANSWERED_WITHIN, invariants::LIVE, || {
                format!("{asked:?} has no answer after {waited} turns")
            });
        }
        let begin = BeginRequest { options: BeginOptions::default(), count: 1, base: None, label: None };
        self.send(connection, |out| request::begin(out, 2, &begin));
        self.bystanders[bystander].asked = Some(Asked { commits: None, since: self.turns });
        Ok(())
    }

    fn hear(&mut self, bystander: usize) -> Judged {
        let (turns, is_guarded) = (self.turns, self.is_guarded);
        let Bystander { connection, input, asked, last, last_csn, commits } = &mut self.bystanders[bystander];
        let mut begun = None;
        while let Some(frame) = input.next_frame().expect("a server writes frames") {
            match Reply::decode(&frame).expect("a server writes replies") {
                Reply::Hello(_) => {}
                Reply::Begin(Ok((block, snapshot))) => {
                    let (tx, snapshot) = (block.first, snapshot.decode(None).expect("a whole snapshot"));
                    hold(Some(tx) > *last, invariants::POINTERS, || format!("{tx} after {last:?}"))?;
                    hold(tx > snapshot.read_pointer, invariants::ABOVE, || {
                        format!("{tx} on {}", snapshot.read_pointer)
                    })?;
                    let is_seen = snapshot.csn >= *last_csn && last.is_none_or(|last| snapshot.is_visible(last));
                    hold(is_seen || !is_guarded, invariants::ACKNOWLEDGED, || {
                        format!("{last:?} is not visible to {tx}")
                    })?;
                    begun = Some(tx);
                }
                Reply::Commit(mut outcomes) => match outcomes.next().expect("one outcome") {
                    Ok(csn) => {
                        hold(csn > *last_csn, invariants::OUTCOME, || format!("commit {csn} after {last_csn}"))?;
                        *last = asked.take().and_then(|asked| asked.commits);
                        (*last_csn, *commits) = (csn, *commits + 1);
                    }
                    Err(CommitError::Overloaded(_)) => *asked = None,
                    // Whoever may do anything may have ended it, or taken checkpoints of it.
                    Err(_) if !is_guarded => *asked = None,
                    Err(error) => return broken(invariants::OUTCOME, format!("a commit beside the storm: {error}")),
                },
                Reply::Begin(Err(BeginError::Overloaded(_))) => *asked = None,
                Reply::Error(error) if error.code == ErrorCode::Overloaded => *asked = None,
                other => return broken(invariants::PROTOCOL, format!("{other:?} to {asked:?}")),
            }
        }
        if let Some(tx) = begun {
            *asked = Some(Asked { commits: Some(tx), since: turns });
            let connection = *connection;
            let changes =
                ChangeSet { writes: (0..3).map(|_| ChangeId(self.random.u64(..))).collect(), ..ChangeSet::default() };
            self.send(connection, |out| request::commit(out, 3, [(tx, &changes)]));
        }
        Ok(())
    }
}
