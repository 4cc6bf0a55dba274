//! The short bound of a standalone server.

use std::time::Instant;

use super::*;

/// The short age, its margin, and the interval between two samples, rounded up.
pub(super) const LAG_MAX: Duration = Duration::from_millis(1_500);

/// Asks for the bound until it has reached `tx`. A replaced snapshot holds the bound until it is reclaimed, which the
/// threads of other tests can delay. So this waits in real time, and `ask` must not advance the server's clock.
pub(super) fn await_bound(tx: WritePointer, mut ask: impl FnMut() -> WritePointer) -> WritePointer {
    let started = Instant::now();
    loop {
        let bound = ask();
        if bound >= tx {
            return bound;
        }
        assert!(started.elapsed() < Duration::from_secs(30), "the short bound stays at {bound}, below {tx}");
        std::thread::yield_now();
    }
}

impl Harness {
    /// Advances the clock by a nanosecond, because the server computes its bounds only once for each time.
    pub(super) fn short_bound(&mut self, client: ConnectionId) -> WritePointer {
        let id = self.send_feed(client, FeedRequest::ShortBound);
        self.clock_only(Duration::from_nanos(1));
        match self.feed_reply(client, id) {
            Some(Ok(FeedReply::ShortBound(bound))) => bound,
            other => panic!("{other:?}"),
        }
    }

    /// The short bound once it has had every chance to advance at the present time.
    pub(super) fn highest_short_bound(&mut self, client: ConnectionId) -> WritePointer {
        (0..10).map(|_| self.short_bound(client)).max().unwrap()
    }
}

#[test]
fn short_bound_passes_a_commit_after_a_second_of_idleness() {
    let (mut server, client) = Machine::new().start_connected();
    let tx = server.finish(client, &["a"]);
    server.pass(Duration::from_secs(1));
    assert!(server.highest_short_bound(client) < tx);
    server.pass(LAG_MAX - Duration::from_secs(1));
    server.settle_down();
    let lsn = server.lsn(client);
    assert_eq!(await_bound(tx, || server.short_bound(client)), tx);
    assert_eq!(server.lsn(client), lsn);
    assert_eq!(server.clean_bound(client).visible, WritePointer(0));
}

#[test]
fn open_transaction_holds_the_short_bound_at_its_snapshot() {
    let (mut server, client) = Machine::new().start_connected();
    let seen = server.finish(client, &["a"]);
    let (unseen, _) = server.begin(client);
    let (reader, _) = server.begin(client);
    server.commit(client, unseen, &["a"]).unwrap();
    server.pass(LAG_MAX);
    await_bound(seen, || server.short_bound(client));
    assert!(server.highest_short_bound(client) < unseen);
    server.commit(client, reader, &["b"]).unwrap();
    server.pass(LAG_MAX);
    await_bound(reader, || server.short_bound(client));
}

#[test]
fn reader_holds_the_short_bound_without_a_transaction() {
    let (mut server, client) = Machine::new().start_connected();
    let seen = server.finish(client, &["a"]);
    server.feed(client, FeedRequest::HoldShortBound { hold: 7, at: Some(seen) }).unwrap();
    let unseen = server.finish(client, &["a"]);
    server.pass(LAG_MAX);
    await_bound(seen, || server.short_bound(client));
    assert_eq!(server.highest_short_bound(client), seen);
    server.feed(client, FeedRequest::HoldShortBound { hold: 7, at: None }).unwrap();
    await_bound(unseen, || server.short_bound(client));
}

#[test]
fn hold_outlasts_restarts_for_the_snapshot_age() {
    let (mut server, mut client) = Machine::new().start_connected();
    let seen = server.finish(client, &["a"]);
    let unseen = server.finish(client, &["a"]);
    server.feed(client, FeedRequest::HoldShortBound { hold: 7, at: Some(seen) }).unwrap();
    for _ in 0..2 {
        (server, client) = server.restart();
        server.pass(2 * LAG_MAX);
        assert!(server.highest_short_bound(client) <= seen);
    }
    server.pass(Duration::from_secs(60));
    await_bound(unseen, || server.short_bound(client));

    // No hold was in use in this run, so the next run does not wait.
    let later = server.finish(client, &["a"]);
    (server, client) = server.restart();
    server.pass(LAG_MAX);
    await_bound(later, || server.short_bound(client));
}

#[test]
fn restart_holds_the_short_bound_whatever_the_wall_clock() {
    let (mut server, client) = Machine::new().start_connected();
    let tx = server.finish(client, &["a"]);
    let (mut server, client) = server.restart();
    server.machine.clock.step_wall_ms(5_000);
    server.pass(Duration::from_millis(900));
    assert_eq!(server.highest_short_bound(client), WritePointer(0));
    server.pass(LAG_MAX);
    await_bound(tx, || server.short_bound(client));
}

#[test]
fn chosen_snapshot_age_is_also_that_of_the_short_bound() {
    for (snapshot_age_ms, short_age_ms) in [(1_000, None), (5_000, None), (60_000, Some(60_000))] {
        let mut machine = Machine::new();
        machine.options.snapshot_age_ms = snapshot_age_ms;
        let (mut server, client) = machine.start_connected();
        let mut settings = FeedSettings::default();
        settings.short_age_ms = short_age_ms;
        server.pipeline.set_feed_settings(settings).unwrap();
        let tx = server.finish(client, &["a"]);
        server.pass(Duration::from_millis(snapshot_age_ms.into()));
        assert!(server.highest_short_bound(client) < tx);
        server.pass(LAG_MAX - Duration::from_secs(1));
        await_bound(tx, || server.short_bound(client));
        assert!(server.clean_bound(client).visible < tx, "only the visibility bound has a margin of a second");
    }
}
