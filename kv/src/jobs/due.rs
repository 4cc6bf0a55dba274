//! Decides the next step for a job whose key is due, and how long a failed job pauses.

use seriatim_core::ChangeId;
use seriatim_wire::tables::jobs::Policy;

use super::JobKey;
use super::record::{Record, State};

const FIRST_PAUSE_MS_DEFAULT: u64 = 1_000;
/// A pause grows no further than an hour. The default 20 attempts then span about 8 hours.
const PAUSE_MS_MAX: u64 = 3_600_000;
/// One lapse is ordinary: a kill of a process makes all its jobs lapse. If those ran one by one, they could take hours.
const LAPSES_OF_SUSPECT: u64 = 2;
/// With only this many attempts left, a job cannot afford to meet the cause of its first lapse again.
const FEW_ATTEMPTS: u64 = 2;

/// A job whose key is due.
pub(super) struct DueJob {
    pub record: Record,
    /// The end of the job's last renewal, or 0.
    pub renewed_until_ms: u64,
    pub payload: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    /// The job has a live worker, or pauses after a lapse. It has to be looked at again at this time.
    NotBefore(u64),
    GiveUp,
    /// A worker may lease the job. A *suspect* may be the job that has killed its workers.
    Lease {
        is_suspect: bool,
    },
}

impl DueJob {
    pub fn has_lapsed(&self) -> bool {
        self.record.state == State::Running
    }

    /// The number of the job's last attempts that have ended without a report, including one that has just done so.
    pub fn lapses(&self) -> u64 {
        self.record.lapses + u64::from(self.has_lapsed())
    }

    /// Whether the job must have its process to itself. A slow job dies with every fatal job that its process gets meanwhile,
    /// and a queue may have many of those. Only a last attempt is worth idling the process's other workers.
    pub fn must_run_alone(&self, policy: &Policy) -> bool {
        self.lapses() >= LAPSES_OF_SUSPECT && policy.attempts_max == self.record.key.attempts.saturating_add(1)
    }

    /// No lease lapses before `grace_until_ms`, because workers could not renew their leases while the server was away.
    pub fn decide(&self, policy: &Policy, now_ms: u64, grace_until_ms: u64) -> Decision {
        let key = self.record.key;
        let lease_end_ms = key.due_ms.max(self.renewed_until_ms);
        if self.has_lapsed() && now_ms < lease_end_ms.max(grace_until_ms) {
            return Decision::NotBefore(lease_end_ms.max(grace_until_ms));
        }
        if is_exhausted(key, policy) {
            return Decision::GiveUp;
        }
        let has_few_attempts = policy.attempts_max > 0 && policy.attempts_max - key.attempts <= FEW_ATTEMPTS;
        let is_suspect = self.lapses() >= if has_few_attempts { 1 } else { LAPSES_OF_SUSPECT };
        let pause_end_ms = lease_end_ms.saturating_add(pause_ms(key, policy));
        if self.has_lapsed() && is_suspect && now_ms < pause_end_ms {
            return Decision::NotBefore(pause_end_ms);
        }
        Decision::Lease { is_suspect }
    }
}

/// Whether the job with this key has had all its attempts.
pub(super) fn is_exhausted(key: JobKey, policy: &Policy) -> bool {
    policy.attempts_max > 0 && key.attempts >= policy.attempts_max
}

/// The pause after the failure of the attempt with this key.
pub(super) fn pause_ms(key: JobKey, policy: &Policy) -> u64 {
    let first_ms = match policy.first_pause_ms {
        // A program that chooses a short lease expects quick retries too.
        0 => FIRST_PAUSE_MS_DEFAULT.min(policy.lease_ms.get()),
        chosen => chosen,
    };
    let doublings = key.attempts.saturating_sub(1).min(32);
    let full_ms = first_ms.saturating_mul(1 << doublings).min(PAUSE_MS_MAX.max(first_ms));
    // Jobs that have failed together should not all return together. A hash gives every server the same result.
    full_ms - ChangeId::of(&key.pack()).0 % (full_ms / 4 + 1)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use seriatim_wire::tables::jobs::JobId;

    use super::*;

    fn policy(attempts_max: u64, first_pause_ms: u64) -> Policy {
        Policy { lease_ms: NonZeroU64::new(60_000).unwrap(), attempts_max, first_pause_ms }
    }

    fn key(attempts: u64) -> JobKey {
        JobKey { due_ms: 1_000, id: JobId { serial: JobId::SERIAL_MIN, index: 7 }, attempts }
    }

    fn running(attempts: u64, lapses: u64, renewed_until_ms: u64) -> DueJob {
        let record = Record { state: State::Running, lapses, ..Record::waiting(key(attempts)) };
        DueJob { record, renewed_until_ms, payload: Vec::new() }
    }

    #[test]
    fn pauses_double_up_to_an_hour() {
        for (attempts, full_ms) in [(1, 1_000), (2, 2_000), (12, 2_048_000), (13, 3_600_000), (u64::MAX, 3_600_000)] {
            assert!((full_ms * 3 / 4..=full_ms).contains(&pause_ms(key(attempts), &policy(0, 0))), "{attempts}");
        }
        assert!(pause_ms(key(9), &policy(0, u64::MAX)) >= u64::MAX / 4 * 3);
    }

    #[test]
    fn renewal_and_grace_keep_even_the_last_attempt() {
        let decide = |now_ms, grace_until_ms| running(1, 0, 5_000).decide(&policy(1, 0), now_ms, grace_until_ms);
        assert_eq!(decide(4_999, 0), Decision::NotBefore(5_000));
        assert_eq!(decide(5_000, 6_000), Decision::NotBefore(6_000));
        assert_eq!(decide(5_000, 0), Decision::GiveUp);
    }

    #[test]
    fn second_lapse_or_few_attempts_make_a_suspect() {
        let decide = |attempts, lapses, max, now_ms| running(attempts, lapses, 0).decide(&policy(max, 0), now_ms, 0);
        assert_eq!(decide(1, 0, 4, 1_000), Decision::Lease { is_suspect: false });
        assert!(matches!(decide(1, 0, 3, 1_000), Decision::NotBefore(1_750..=2_000)));
        assert_eq!(decide(1, 0, 3, 2_000), Decision::Lease { is_suspect: true });
        assert_eq!(decide(2, 1, 0, 3_000), Decision::Lease { is_suspect: true });
    }
}
