//! Real-time order: an operation that completed before another started must be ordered before it, across all sessions.
//!
//! Each invariant has the same form: no value returned before a request may exceed the value that the request got.
//! Replies and requests are sorted by time and merged, with a running maximum.

use rustc_hash::FxHashMap;

use crate::anomaly::Kind;
use crate::findings::{Findings, member};
use crate::history::{History, Transaction};

/// A value of a transaction, with the time of its reply or request.
struct TimedValue {
    time: u64,
    value: u64,
    tx: u32,
}

/// Checks real-time order for rows with times, and session order for the others.
pub fn check(history: &History, findings: &mut Findings<'_>) {
    type Value = fn(&Transaction) -> Option<u64>;
    let begin_sent: Value = |tx| tx.begin.map(|begin| begin.sent);
    let begin_answered: Value = |tx| tx.begin?.answered;
    let end_sent: Value = |tx| tx.end.map(|end| end.sent);
    let end_answered: Value = |tx| tx.end?.answered;
    let snapshot: Value = |tx| tx.snapshot.csn;
    let (csn, pointer): (Value, Value) = (|tx| tx.csn, |tx| tx.pointer);
    let moments = |time: Value, value: Value| -> Vec<TimedValue> {
        let moment = |(number, tx)| Some(TimedValue { time: time(tx)?, value: value(tx)?, tx: number });
        history.transactions().filter_map(moment).collect()
    };
    let invariants: [(Kind, [Value; 2], [Value; 2]); 4] = [
        (Kind::StaleSnapshot, [end_answered, csn], [begin_sent, snapshot]),
        (Kind::SnapshotBack, [begin_answered, snapshot], [begin_sent, snapshot]),
        (Kind::PointerBack, [begin_answered, pointer], [begin_sent, pointer]),
        (Kind::CommitBack, [end_answered, csn], [end_sent, csn]),
    ];
    for (kind, before, after) in invariants {
        let [past, now] = [before, after].map(|[time, value]| moments(time, value));
        find_inversions(past, now, |earlier, later| {
            findings.add(kind, &[earlier.tx, later.tx], &[], || describe(history, kind, earlier, later));
        });
    }
    // The same check with commit numbers as the time axis: a snapshot comes after the commits it contains.
    let past = moments(csn, end_sent);
    let mut now = moments(snapshot, begin_answered);
    now.iter_mut().for_each(|moment| moment.time = moment.time.saturating_add(1));
    find_inversions(past, now, |earlier, later| {
        findings.add(Kind::EarlySnapshot, &[earlier.tx, later.tx], &[], || {
            let (commit, reader) = (member(history, earlier.tx), member(history, later.tx));
            format!(
                "the snapshot of {reader} contains commit {} of {commit}, which was requested {} ns after the snapshot \
                 was returned",
                earlier.time,
                earlier.value - later.value
            )
        });
    });
    sessions(history, findings);
}

/// Calls `found` for each entry of `now` whose value is below the maximum of the earlier entries of `past`.
fn find_inversions(
    mut past: Vec<TimedValue>,
    mut now: Vec<TimedValue>,
    mut found: impl FnMut(&TimedValue, &TimedValue),
) {
    past.sort_unstable_by_key(|moment| moment.time);
    now.sort_unstable_by_key(|moment| moment.time);
    let mut past = past.into_iter().peekable();
    let mut greatest: Option<TimedValue> = None;
    for later in now {
        while let Some(earlier) = past.next_if(|earlier| earlier.time < later.time) {
            if greatest.as_ref().is_none_or(|greatest| greatest.value < earlier.value) {
                greatest = Some(earlier);
            }
        }
        if let Some(greatest) = greatest.as_ref().filter(|greatest| greatest.value > later.value) {
            found(greatest, &later);
        }
    }
}

fn describe(history: &History, kind: Kind, earlier: &TimedValue, later: &TimedValue) -> String {
    let (one, other) = (member(history, earlier.tx), member(history, later.tx));
    let (before, after, ns) = (earlier.value, later.value, later.time - earlier.time);
    match kind {
        Kind::StaleSnapshot => format!(
            "{one} was acknowledged as commit {before}, {ns} ns before {other} sent its begin and got snapshot {after}"
        ),
        Kind::SnapshotBack => {
            format!("{one} got snapshot {before}, {ns} ns before {other} sent its begin and got snapshot {after}")
        }
        Kind::PointerBack => {
            format!("{one} got write pointer {before}, {ns} ns before {other} sent its begin and got {after}")
        }
        _ => {
            format!("{one} was acknowledged as commit {before}, {ns} ns before {other} sent its commit and got {after}")
        }
    }
}

/// A session's highest snapshot and commit number so far, each with its transaction.
#[derive(Default)]
struct Last {
    snapshot: Option<(u64, u32)>,
    csn: Option<(u64, u32)>,
}

/// Checks session order. Rows with a `begin` time are covered by the real-time checks instead.
fn sessions(history: &History, findings: &mut Findings<'_>) {
    let mut sessions: FxHashMap<u64, Last> = FxHashMap::default();
    for (number, tx) in history.transactions() {
        let Some(session) = tx.session else { continue };
        let last = sessions.entry(session).or_default();
        if let (Some(snapshot), None) = (tx.snapshot.csn, tx.begin) {
            let invariants =
                [(Kind::StaleSnapshot, last.csn, "commit"), (Kind::SnapshotBack, last.snapshot, "snapshot")];
            for (kind, before, what) in invariants {
                let Some((value, earlier)) = before.filter(|(value, _)| *value > snapshot) else { continue };
                findings.add(kind, &[earlier, number], &[], || {
                    let (one, other) = (member(history, earlier), member(history, number));
                    format!("{one} had {what} {value}, and {other} of the same session got snapshot {snapshot} later")
                });
            }
        }
        last.snapshot = last.snapshot.max(tx.snapshot.csn.map(|csn| (csn, number)));
        last.csn = last.csn.max(tx.csn.map(|csn| (csn, number)));
    }
}
