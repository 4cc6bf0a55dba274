//! P19: embedded transactions in memory, one at a time, for `benches/budgets.sh` to count.

use seriatim_benches::change_sets;
use seriatim_core::{BeginOptions, ChangeSet};
use seriatim_engine::{Embedded, Options};

fn main() {
    let count = std::env::args().nth(1).and_then(|count| count.parse().ok()).expect("the number of transactions");
    let sequencer = Embedded::in_memory(&Options::default()).expect("the default limits agree");
    counted(&sequencer, &change_sets(1, count, 4));
}

#[inline(never)]
fn counted(sequencer: &Embedded, sets: &[ChangeSet]) {
    for set in sets {
        let begun = sequencer.begin(&BeginOptions::default()).expect("no limit is reached");
        sequencer.commit(begun.first, set).expect("nothing conflicts");
    }
}
