//! What the attempts of a run ask for.

use std::time::{Duration, Instant};

use seriatim_core::retry::{Attempts, Backoff, Next, RetryLimits};
use seriatim_core::{ChangeId, ChangeSet, Contender, Priority};

#[test]
fn the_third_loss_reserves_what_was_checked() {
    let ids = |id| [ChangeId(id)].into_iter().collect();
    let (start, changes) = (Instant::now(), ChangeSet { writes: ids(1), reads: ids(2), marks: ids(3) });
    let (at, mut contender) = (|ms| start + Duration::from_millis(ms), Contender::new(None));
    assert_eq!(contender.priority(|| unreachable!()), None);
    contender.begun(|| unreachable!());
    assert!(contender.failed(Some(ChangeId(1)), &changes, at(0)));
    assert_eq!(contender.priority(|| at(0)), Some(&Priority::new(ChangeId(1))));
    contender.begun(|| at(0));
    assert!(!contender.failed(Some(ChangeId(1)), &changes, at(0)));
    assert_eq!(contender.priority(|| at(0)), Some(&Priority::new(ChangeId(1))));
    contender.begun(|| at(100));
    assert!(!contender.failed(Some(ChangeId(2)), &changes, at(400)));
    let mut expected = Priority::new(ChangeId(2));
    (expected.age_ms, expected.lease_ms, expected.reserved) = (450, 600, [1, 1, 2, 2].map(ChangeId).into());
    (expected.is_reader, expected.reserved_reads) = (true, 2);
    assert_eq!(contender.priority(|| at(450)), Some(&expected));
    contender.begun(|| at(500));
    contender.failed(Some(ChangeId(2)), &changes, at(1_200));
    (expected.age_ms, expected.lease_ms, expected.reserved, expected.reserved_reads) = (1_200, 0, Vec::new(), 0);
    assert_eq!(contender.priority(|| at(1_200)), Some(&expected));
}

#[test]
fn a_run_pauses_unless_it_joins_a_queue_then_gives_up() {
    let (ms, key) = (Duration::from_millis, Some(ChangeId(1)));
    let limits = RetryLimits { retries_max: 3, backoff: Backoff::equal_jitter(ms(10), ms(100)) };
    let mut attempts = Attempts::new(None);
    let next = [(None, Some(ms(50))), (key, None), (key, None), (key, None)].map(|(lost, retry_after)| {
        attempts.failed(lost, &ChangeSet::default(), Instant::now(), |count| limits.pause(count, retry_after, u64::MAX))
    });
    assert_eq!(next, [Next::Pause(ms(50)), Next::Queue, Next::Pause(ms(40)), Next::GiveUp]);
}
