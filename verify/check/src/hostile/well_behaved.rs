//! Well-behaved clients, whose latency and throughput are measured without and with an attack.
//!
//! The two measurements alternate because machine speed drifts, and limits apply to the median of the rounds. A real
//! attacker would use another machine, so attacker threads run at the lowest priority.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{BeginOptions, ChangeSet};

use super::Context;
use super::report::Findings;
use crate::error::{CheckError, doing};
use crate::harness::report::median;
use crate::harness::server::Server;
use crate::harness::threads::{alongside, lock};

/// Number of clients, each with its own connection.
const CLIENTS: u64 = 4;
const WARM_UP: Duration = Duration::from_millis(200);
/// Pause after an error, since an immediate retry would fail too.
const PAUSE: Duration = Duration::from_millis(1);
/// How long the server may take to notice that attackers have gone.
const GONE_WITHIN: Duration = Duration::from_secs(10);

/// The clients and their counters.
pub struct WellBehaved<'a> {
    clients: Vec<Client>,
    /// Delay between the start of an attack and the measurement.
    pub settled_after: Duration,
    context: &'a Context<'a>,
    committed: AtomicU64,
    failed: AtomicU64,
    /// The message of the first error.
    example: Mutex<Option<String>>,
}

/// The effect of an attack on the clients. Times are p99 latencies in µs.
pub struct Impact {
    pub baseline_us: f64,
    pub attacked_us: f64,
    /// Median of the ratios of each round.
    pub slower: f64,
    /// Median ratio of the throughput without the attack to that with it.
    pub fewer: f64,
}

/// The result of one measurement.
struct Measurement {
    p99_us: f64,
    per_s: f64,
}

impl<'a> WellBehaved<'a> {
    /// Connects without retries, so that every disturbance shows as an error.
    pub fn connect(
        context: &'a Context<'a>,
        server: &Server,
        options: &ClientOptions,
    ) -> Result<WellBehaved<'a>, CheckError> {
        let connect = |number: u64| {
            let options = ClientOptions { attempts_max: 1, session: number + 1, ..options.clone() };
            Client::connect(server.address(), options)
        };
        let clients = (0..CLIENTS).map(connect).collect::<Result<_, _>>()?;
        let (committed, failed, example) = Default::default();
        Ok(WellBehaved { clients, settled_after: Duration::ZERO, context, committed, failed, example })
    }

    /// Runs transactions for `time` and returns their p99 latency.
    pub fn p99_us(&self, time: Duration) -> Result<f64, CheckError> {
        self.measure(time).map(|measure| measure.p99_us)
    }

    fn measure(&self, time: Duration) -> Result<Measurement, CheckError> {
        self.context.check_interrupted()?;
        let until = Instant::now() + time;
        let mut all = alongside(&self.clients, |client, _| self.work(client, until), || Ok(()))?.0.concat();
        if all.is_empty() {
            let example = lock(&self.example).take();
            return Err(CheckError::Unserved(example.unwrap_or_else(|| "no answer".into())));
        }
        all.sort_unstable_by(f64::total_cmp);
        Ok(Measurement { p99_us: all[all.len() * 99 / 100], per_s: all.len() as f64 / time.as_secs_f64() })
    }

    fn work(&self, client: &Client, until: Instant) -> Vec<f64> {
        let mut took = Vec::new();
        loop {
            let started = Instant::now();
            let keys: [[u8; 8]; 4] = std::array::from_fn(|_| fastrand::u64(..).to_le_bytes());
            let changes = ChangeSet::of_writes(keys.iter().map(|key| &key[..]));
            match client.begin(BeginOptions::default()).and_then(|tx| tx.commit(&changes)) {
                Ok(_) => {
                    took.push(started.elapsed().as_secs_f64() * 1e6);
                    self.committed.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => self.fail(&error),
            }
            // After a transaction, since a pause of the host can cover all the time.
            if Instant::now() >= until {
                return took;
            }
        }
    }

    fn fail(&self, error: &Error) {
        self.failed.fetch_add(1, Ordering::Relaxed);
        lock(&self.example).get_or_insert_with(|| seriatim_console::output::chain(error));
        thread::sleep(PAUSE);
    }

    /// Measures each round without and with `attack`, which must run until its flag is set.
    pub fn compare(
        &self,
        attack: impl Fn(u32, &AtomicBool) -> Result<(), CheckError> + Sync,
    ) -> Result<Impact, CheckError> {
        let duration = Duration::from_millis(self.context.args.side_ms);
        self.p99_us(WARM_UP)?;
        let (mut baseline, mut attacked, mut slower, mut fewer) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for round in 0..self.context.args.rounds {
            let without = self.measure(duration)?;
            let with = while_attacked(
                |is_over| attack(round, is_over),
                || {
                    self.context.wait(self.settled_after)?;
                    self.measure(duration)
                },
            )?;
            baseline.push(without.p99_us);
            attacked.push(with.p99_us);
            slower.push(with.p99_us / without.p99_us);
            fewer.push(without.per_s / with.per_s);
        }
        let [baseline_us, attacked_us, slower, fewer] = [baseline, attacked, slower, fewer].map(median);
        Ok(Impact { baseline_us, attacked_us, slower, fewer })
    }

    /// Number of failed transactions.
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Applies a limit to the increase in latency.
    pub fn check_latency(&self, impact: &Impact, slower_max: f64, findings: &mut Findings) {
        findings.note("p99 of well-behaved clients, baseline, us", impact.baseline_us);
        findings.note("  during the attack, us", impact.attacked_us);
        findings.time_at_most("  ratio to baseline", impact.slower, slower_max);
        self.check_errors(findings);
    }

    /// Applies a limit to the drop in throughput. Latency is only reported.
    pub fn check_throughput(&self, impact: &Impact, fewer_max: f64, findings: &mut Findings) {
        findings.note("p99 of well-behaved clients, baseline, us", impact.baseline_us);
        findings.note("  during the attack, us", impact.attacked_us);
        findings.time_at_most("  baseline throughput / throughput during the attack", impact.fewer, fewer_max);
        self.check_errors(findings);
    }

    fn check_errors(&self, findings: &mut Findings) {
        findings.at_most("  transactions that failed", self.failed() as f64, 0.0);
        if let Some(example) = lock(&self.example).take() {
            findings.remark(example);
        }
    }

    /// Waits for the attackers to be gone. Returns the number of server counters that these clients alone do not
    /// explain.
    pub fn wrong_counters(&self) -> Result<u64, CheckError> {
        let give_up = Instant::now() + GONE_WITHIN;
        loop {
            let state = self.clients[0].state()?;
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

/// Runs `action` while `attack` runs on another thread, then sets the attack's stop flag.
pub fn while_attacked<T>(
    attack: impl FnOnce(&AtomicBool) -> Result<(), CheckError> + Send,
    action: impl FnOnce() -> Result<T, CheckError>,
) -> Result<T, CheckError> {
    let (attacked, done) =
        alongside([attack], |attack, is_over| lower_priority().and_then(|()| attack(is_over)), || Ok(action()))?;
    attacked.into_iter().try_for_each(|end| end).and(done)
}

/// Gives this thread, and those it spawns, the lowest scheduling priority.
fn lower_priority() -> Result<(), CheckError> {
    let least = 19;
    rustix::process::nice(least).map(drop).map_err(|error| doing("lower the thread priority")(error.into()))
}

/// Calls `work` with each index on `count` threads. Returns the first error.
pub fn on_threads(count: u64, work: impl Fn(u64) -> Result<(), CheckError> + Sync) -> Result<(), CheckError> {
    alongside(0..count, |number, _| work(number), || Ok(()))?.0.into_iter().collect()
}
