//! The snapshot age after which a transaction ends.

use std::time::Duration;

use crate::shared::endings::table;
use crate::support::{Harness, last_error, once};
use seriatim_kv::Error;
use seriatim_kv::core::Status;

/// A restarted sequencer may announce a greater age, which brings no cleaned version back.
#[test]
fn transaction_keeps_the_snapshot_age_of_its_begin() {
    for is_ended in [false, true] {
        let harness = Harness::new(seriatim_kv::MemoryStore::new());
        harness.set(&table(), b"a", b"old");
        let sequencer = &harness.sequencer;
        sequencer.script().snapshot_age = Some(Duration::ZERO);
        let read = harness.db.run_with(once(), |tx| {
            if is_ended {
                sequencer.another_ends(tx.write_pointer(), Status::Aborted);
            }
            sequencer.script().snapshot_age = Some(Duration::from_secs(3600));
            tx.get(&table(), b"a")
        });
        assert!(if is_ended { matches!(last_error(read), Error::SnapshotTooOld { .. }) } else { read.is_ok() });
    }
}
