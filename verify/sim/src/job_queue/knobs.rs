//! The parameters that each run of a job queue draws.

use std::num::NonZeroU64;

use seriatim_kv::jobs::Policy;

use super::bugs::JobBug;

pub(super) const SERVERS_MAX: usize = 3;
/// The bugs that random parameters rarely expose.
const RARELY_EXPOSED: [JobBug; 4] =
    [JobBug::SuspectsTogether, JobBug::RenewalShortened, JobBug::LeaseDropsError, JobBug::FailureKeepsKey];

/// What a job does to its worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Healthy,
    /// Succeeds after more time than a lease.
    Slow,
    /// Fails every other time.
    Flaky,
    Failing,
    Hanging,
    /// Kills the worker's process.
    Fatal,
}

pub(super) struct QueueKnobs {
    /// Whether the run has no faults, and leases that are long enough for every renewal.
    pub is_calm: bool,
    pub servers: usize,
    /// The most transactions of takes, and of reports, that a server runs at a time.
    pub batches_max: usize,
    /// The most jobs without an attempt in a head, or `None` for the production limit, which no run reaches.
    pub fresh_max: Option<usize>,
    /// The most rows that one scan returns.
    pub page_rows: usize,
    /// The longest time for a message, and for each of a transaction's two steps.
    pub latency_ms: u64,
    /// The longest time until a board gets a commit.
    pub feed_lag_ms: u64,
    pub processes: usize,
    /// The most workers in a process.
    pub concurrency: usize,
    /// Each process has one of these. There are two while a deployment changes the settings.
    pub policies: Vec<Policy>,
    /// Each job is one of these.
    pub kinds: Vec<Kind>,
    pub has_large_payloads: bool,
    /// The most jobs in one enqueue.
    pub burst: usize,
    pub enqueue_every_ms: (u64, u64),
    pub disturb_every_ms: (u64, u64),
    pub sweep_every_ms: (u64, u64),
}

fn pick<T: Copy>(rng: &mut fastrand::Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

impl QueueKnobs {
    pub fn draw(rng: &mut fastrand::Rng, bug: Option<JobBug>) -> QueueKnobs {
        let is_calm = rng.u32(..3) == 0;
        let has_limit = rng.u32(..8) > 0;
        let policies = Vec::from_iter((0..pick(rng, &[1, 1, 2])).map(|_| {
            let lease_ms = pick(rng, if is_calm { &[1_500, 3_000] } else { &[60, 300, 1_000, 3_000] });
            Policy {
                lease_ms: NonZeroU64::new(lease_ms).expect("no choice is 0"),
                attempts_max: if has_limit { pick(rng, &[1, 2, 3, 3, 4, 6]) } else { 0 },
                first_pause_ms: pick(rng, &[0, 0, 10, 200]),
            }
        }));
        let mut kinds = vec![Kind::Healthy; pick(rng, &[2, 6, 20])];
        kinds.extend([Kind::Slow, Kind::Flaky].into_iter().filter(|_| rng.bool()));
        if has_limit {
            kinds.extend([Kind::Failing, Kind::Hanging, Kind::Fatal].into_iter().filter(|_| rng.bool()));
        } else {
            // Without a limit, the pauses of an unlucky job would outgrow the run.
            kinds.retain(|kind| *kind != Kind::Flaky);
        }
        let mut knobs = QueueKnobs {
            is_calm,
            servers: rng.usize(1..=SERVERS_MAX),
            batches_max: rng.usize(1..=2),
            fresh_max: pick(rng, &[None, None, Some(1), Some(2), Some(8)]),
            page_rows: pick(rng, &[3, usize::MAX]),
            latency_ms: pick(rng, if is_calm { &[1, 5] } else { &[1, 5, 25] }),
            feed_lag_ms: pick(rng, &[1, 20, 200]),
            processes: rng.usize(1..=4) + pick(rng, &[0, 0, 0, 1, 2]),
            concurrency: pick(rng, &[1, 3, 6]),
            policies,
            kinds,
            has_large_payloads: rng.u32(..16) == 0,
            burst: pick(rng, &[1, 4, 16]),
            enqueue_every_ms: (0, pick(rng, &[200, 1_000, 4_000])),
            disturb_every_ms: (0, pick(rng, &[300, 1_500])),
            sweep_every_ms: (100, pick(rng, &[1_000, 8_000])),
        };
        // Some runs without a bug get the parameters that expose a bug, so that the correct rules meet those states too.
        let chosen = pick(rng, &RARELY_EXPOSED);
        if let Some(bug) = bug.or((rng.u32(..4) == 0).then_some(chosen)) {
            knobs.focus_on(bug);
        }
        knobs
    }

    /// Changes the parameters so that a run often reaches the state which exposes this bug.
    fn focus_on(&mut self, bug: JobBug) {
        let policy = |lease_ms, attempts_max| Policy {
            lease_ms: NonZeroU64::new(lease_ms).expect("it is not 0"),
            attempts_max,
            first_pause_ms: 10,
        };
        match bug {
            JobBug::SuspectsTogether | JobBug::LastAttemptShared => {
                (self.is_calm, self.latency_ms) = (true, 5);
                self.policies = vec![policy(1_500, self.policies[0].attempts_max.max(3))];
                self.kinds.extend([Kind::Slow, Kind::Fatal]);
            }
            JobBug::RenewalShortened => {
                (self.is_calm, self.processes, self.concurrency, self.burst) = (false, 4, 6, 1);
                self.policies = vec![policy(300, 4), policy(3_000, 4)];
                self.kinds = vec![Kind::Healthy, Kind::Hanging];
                self.enqueue_every_ms = (0, 4_000);
            }
            JobBug::LeaseDropsError => {
                self.policies = vec![policy(3_000, 1), policy(3_000, 6)];
                self.kinds = vec![Kind::Healthy, Kind::Failing];
                self.disturb_every_ms = (0, 300);
            }
            JobBug::FailureKeepsKey => {
                (self.is_calm, self.latency_ms) = (false, 25);
                self.policies = vec![policy(60, 3)];
                self.kinds = vec![Kind::Failing];
                (self.processes, self.concurrency, self.batches_max, self.feed_lag_ms) = (4, 6, 2, 1);
                (self.burst, self.enqueue_every_ms, self.disturb_every_ms) = (1, (0, 200), (0, 300));
            }
            // A head of the production size would show this bug earlier, as a second scan over finished jobs.
            JobBug::EmptyHeadScanned => self.fresh_max = Some(8),
            _ => {}
        }
    }

    /// The longest time for which a due job and an idle worker may both wait. It covers the lost conflicts of a take, and
    /// the scans of many gaps.
    pub fn promptness_ms(&self) -> u64 {
        300 + 40 * self.latency_ms + 2 * self.feed_lag_ms
    }

    /// Whether the servers know every suspect, and agree on which jobs are suspects.
    pub fn isolates_suspects(&self) -> bool {
        self.is_calm && self.policies.len() == 1
    }
}
