//! Clients that behave, and how long their transactions take: alone, and beside an attack.
//!
//! They are measured in turn, as a machine's speed wanders, and what is judged is the median of the rounds. An attacker has a
//! machine of its own in earnest; here it gets what the others leave of this one.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{BeginOptions, ChangeSet};

use super::Stage;
use super::verdict::Findings;
use crate::error::{CheckError, doing};
use crate::process::median;
use crate::server::Server;

/// How many there are, each with a connection of its own.
const CLIENTS: u64 = 4;
/// For how long they work before the first time counts.
const WARM_UP: Duration = Duration::from_millis(200);
/// Pause after an error, which does not go away by being asked again at once.
const PAUSE: Duration = Duration::from_millis(1);
/// How long the server may take to notice that attackers have gone.
const GONE_WITHIN: Duration = Duration::from_secs(10);

/// See the head of this file.
pub struct Neighbours<'a> {
    clients: Vec<Client>,
    /// They are measured once an attack has gone on for so long.
    pub settled_after: Duration,
    stage: &'a Stage<'a>,
    committed: AtomicU64,
    failed: AtomicU64,
    /// The first error, in words.
    example: Mutex<Option<String>>,
}

/// What an attack did to them. Times in µs.
pub struct Beside {
    pub alone_us: f64,
    pub beside_us: f64,
    /// Median of the ratios of each round.
    pub slower: f64,
    /// How many times as many transactions they make alone; a median likewise.
    pub fewer: f64,
}

/// How they get on.
struct Pace {
    /// The 99th percentile of their transactions, in µs.
    p99_us: f64,
    per_s: f64,
}

impl<'a> Neighbours<'a> {
    /// They connect in a certain way, and neither ask nor connect twice: whoever disturbs them shows.
    pub fn connect(
        stage: &'a Stage<'a>,
        server: &Server,
        options: &ClientOptions,
    ) -> Result<Neighbours<'a>, CheckError> {
        let connect = |number: u64| {
            let options = ClientOptions { attempts_max: 1, session: number + 1, ..options.clone() };
            Client::connect(server.address(), options).map_err(|error| CheckError::Connect(error.into()))
        };
        let clients = (0..CLIENTS).map(connect).collect::<Result<_, _>>()?;
        let (committed, failed, example) = Default::default();
        Ok(Neighbours { clients, settled_after: Duration::ZERO, stage, committed, failed, example })
    }

    /// The 99th percentile of their transactions, of so many ms, in µs.
    pub fn p99_us(&self, time: Duration) -> Result<f64, CheckError> {
        self.pace(time).map(|pace| pace.p99_us)
    }

    fn pace(&self, time: Duration) -> Result<Pace, CheckError> {
        self.stage.check_interrupted()?;
        let until = Instant::now() + time;
        let mut all: Vec<f64> = thread::scope(|scope| {
            let work = |client| scope.spawn(move || self.work(client, until));
            let workers: Vec<_> = self.clients.iter().map(work).collect();
            workers.into_iter().flat_map(joined).collect()
        });
        if all.is_empty() {
            let example = self.example.lock().unwrap_or_else(PoisonError::into_inner).take();
            return Err(CheckError::Unserved(example.unwrap_or_else(|| "no answer".into())));
        }
        all.sort_unstable_by(f64::total_cmp);
        Ok(Pace { p99_us: all[all.len() * 99 / 100], per_s: all.len() as f64 / time.as_secs_f64() })
    }

    fn work(&self, client: &Client, until: Instant) -> Vec<f64> {
        let mut took = Vec::new();
        loop {
            let started = Instant::now();
            if started >= until {
                return took;
            }
            let keys: [[u8; 8]; 4] = std::array::from_fn(|_| fastrand::u64(..).to_le_bytes());
            let changes = ChangeSet::of_writes(keys.iter().map(|key| &key[..]));
            match client.begin(BeginOptions::default()).and_then(|tx| tx.commit(&changes)) {
                Ok(_) => {
                    took.push(started.elapsed().as_secs_f64() * 1e6);
                    self.committed.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => self.fail(&error),
            }
        }
    }

    fn fail(&self, error: &Error) {
        self.failed.fetch_add(1, Ordering::Relaxed);
        let mut example = self.example.lock().unwrap_or_else(PoisonError::into_inner);
        example.get_or_insert_with(|| seriatim_console::output::chain(error));
        drop(example);
        thread::sleep(PAUSE);
    }

    /// Measures them alone and beside an attack, which goes on until it is told that the round is over.
    pub fn beside(
        &self,
        attack: impl Fn(u32, &AtomicBool) -> Result<(), CheckError> + Sync,
    ) -> Result<Beside, CheckError> {
        let side = Duration::from_millis(self.stage.args.side_ms);
        self.p99_us(WARM_UP)?;
        let (mut alone, mut beside, mut slower, mut fewer) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for round in 0..self.stage.args.rounds {
            let without = self.pace(side)?;
            let with = while_attacked(
                |is_over| attack(round, is_over),
                || {
                    self.stage.wait(self.settled_after)?;
                    self.pace(side)
                },
            )?;
            alone.push(without.p99_us);
            beside.push(with.p99_us);
            slower.push(with.p99_us / without.p99_us);
            fewer.push(without.per_s / with.per_s);
        }
        let [alone_us, beside_us, slower, fewer] = [alone, beside, slower, fewer].map(median);
        Ok(Beside { alone_us, beside_us, slower, fewer })
    }

    /// Their errors, in all.
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Holds what an attack did to them against limits.
    pub fn judge(&self, beside: &Beside, slower_max: f64, findings: &mut Findings) {
        findings.note("p99 of clients that behave, alone, us", beside.alone_us);
        findings.note("  beside the attack, us", beside.beside_us);
        findings.time_at_most("  times as long", beside.slower, slower_max);
        self.judge_errors(findings);
    }

    /// Holds how many transactions they made beside an attack against a limit. How long the slowest took is told.
    pub fn judge_rate(&self, beside: &Beside, fewer_max: f64, findings: &mut Findings) {
        findings.note("p99 of clients that behave, alone, us", beside.alone_us);
        findings.note("  beside the attack, us", beside.beside_us);
        findings.time_at_most("  times as many transactions alone", beside.fewer, fewer_max);
        self.judge_errors(findings);
    }

    fn judge_errors(&self, findings: &mut Findings) {
        findings.at_most("  transactions that failed", self.failed() as f64, 0.0);
        if let Some(example) = self.example.lock().unwrap_or_else(PoisonError::into_inner).take() {
            findings.say(example);
        }
    }

    /// How many of the server's counters are not what these clients alone have made them, once the attackers are gone.
    pub fn counters_off(&self) -> Result<u64, CheckError> {
        let give_up = Instant::now() + GONE_WITHIN;
        loop {
            let state = self.clients[0].state().map_err(|error| CheckError::Connect(error.into()))?;
            let counters =
                [(state.csn.0, self.committed.load(Ordering::Relaxed)), (state.open, 0), (state.connections, CLIENTS)];
            let off = counters.into_iter().filter(|(is, should)| is != should).count() as u64;
            if off == 0 || Instant::now() >= give_up {
                return Ok(off);
            }
            thread::sleep(PAUSE);
        }
    }
}

/// Does something while an attack goes on, which is told when it is over.
pub fn while_attacked<T>(
    attack: impl FnOnce(&AtomicBool) -> Result<(), CheckError> + Send,
    doing_this: impl FnOnce() -> Result<T, CheckError>,
) -> Result<T, CheckError> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let attacker = scope.spawn(|| {
            step_back()?;
            attack(&is_over)
        });
        let done = doing_this();
        is_over.store(true, Ordering::SeqCst);
        joined(attacker)?;
        done
    })
}

/// This thread, and those that it starts, from now on take what others leave of the processors.
fn step_back() -> Result<(), CheckError> {
    let least = 19;
    rustix::process::nice(least).map(drop).map_err(|error| doing("give others precedence")(error.into()))
}

/// Does something on so many threads, which are told their numbers, and says the first error.
pub fn on_threads(count: u64, work: impl Fn(u64) -> Result<(), CheckError> + Sync) -> Result<(), CheckError> {
    let work = &work;
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        threads.into_iter().try_for_each(joined)
    })
}

/// What a thread came to. A panic goes on here.
pub fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
