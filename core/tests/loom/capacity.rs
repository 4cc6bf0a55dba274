//! Models of the limits that racing threads must keep exactly.

use super::*;

/// Runs `work` on two threads, with the arguments 0 and 1.
fn race<T: Send + 'static>(
    sequencer: &Arc<Sequencer>,
    work: impl Fn(&Sequencer, usize) -> T + Copy + Send + 'static,
) -> [T; 2] {
    let other = spawn(sequencer, move |sequencer| work(sequencer, 1));
    [work(sequencer, 0), other.join().unwrap()]
}

/// With capacity for one checked set, exactly one of two concurrent checks keeps its set.
#[test]
fn racing_checks_keep_the_limit_exact() {
    model(3, &["the first", "the second"], || {
        let (sequencer, _harness) = harness(Limits { pending_ids_max: harness::SET_COST, ..limits() });
        let open = [begin(&sequencer).first, begin(&sequencer).first];
        let kept = race(&sequencer, move |sequencer, thread| harness::check_keeps(sequencer, open[thread], &[]));
        match (kept, sequencer.pending_len()) {
            ([true, false], 1) => Ok("the first"),
            ([false, true], 1) => Ok("the second"),
            other => Err(format!("kept and counted: {other:?}")),
        }
    });
}

/// With capacity for one label, exactly one of two new labels gets an ID.
#[test]
fn racing_labels_keep_the_limit_exact() {
    model(3, &["the first", "the second"], || {
        let (sequencer, _harness) = harness(limits());
        let texts = race(&sequencer, |sequencer, thread| sequencer.label(sequencer.label_id(["a", "b"][thread])));
        match texts.each_ref().map(Option::as_deref) {
            [Some("a"), None] => Ok("the first"),
            [None, Some("b")] => Ok("the second"),
            other => Err(format!("labels: {other:?}")),
        }
    });
}

/// Two threads that add the last possible label both get its ID.
#[test]
fn racing_threads_agree_on_the_last_label() {
    model(3, &["one ID"], || {
        let (sequencer, _harness) = harness(limits());
        match race(&sequencer, |sequencer, _| sequencer.label_id("a")) {
            [first, second] if first == second && first != LabelId::NONE => Ok("one ID"),
            other => Err(format!("IDs: {other:?}")),
        }
    });
}
