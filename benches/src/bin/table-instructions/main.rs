//! Counts the instructions that an embedded table server takes for a transfer, for a cached get and for a serializable transfer.
//!
//! `table-instructions DIRECTORY` prints the counts, and `benches/budgets.sh` compares them with their limits. The
//! program starts a copy of itself as the server, under callgrind. It sends the load from its own process, so the
//! counts have all threads of the server and nothing of the client. The directory must be empty.
//!
//! | file | job |
//! |---|---|
//! | `main.rs` | the samples, and the choice among them |
//! | `server.rs` | the counted process: a table server that applies its commits on command |
//! | `counter.rs` | starts that process, sends its commands, and reads callgrind's counts |
//! | `bank.rs` | the load: transfers and gets over a socket, with a check of every reply |
//!
//! **Steady counts.** The machine may be so busy that the server stalls for seconds. Three things keep that from
//! changing a count. Requests arrive in rounds of 64 in one write, so the server's batches have a fixed size. The
//! commits of a sample are applied together, so the applier's steps have a fixed size too. And the median of several
//! samples is reported, so the timers that fire during one stall do not count.
#![forbid(unsafe_code)]

mod bank;
mod counter;
mod server;

use std::env;
use std::path::Path;

use crate::bank::{ACCOUNTS, Bank, DEPTH};
use crate::counter::Counter;

/// As in the `seriatim` binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TRANSFER_SAMPLES: usize = 3;
const GET_SAMPLES: usize = 50;
/// A sample of gets is short, so that most samples pass with hardly any timer.
const GETS_PER_SAMPLE: usize = 10 * DEPTH;

fn main() {
    let arguments = Vec::from_iter(env::args().skip(1));
    match &arguments[..] {
        [role, directory] if role == server::ROLE => server::serve(Path::new(directory)),
        [directory] => measure(Path::new(directory)),
        _ => panic!("usage: table-instructions DIRECTORY"),
    }
}

fn measure(directory: &Path) {
    let mut counter = Counter::start(directory);
    let mut bank = Bank::open(counter.address());
    counter.apply_up_to(bank.last_transaction());
    // These reads fill the cache.
    bank.check_balances(&bank::shuffled_accounts(0));
    println!("transfer {}", count_transfer(&mut counter, &mut bank, false));
    println!("get {}", count_get(&mut counter, &mut bank));
    println!("serializable {}", count_transfer(&mut counter, &mut bank, true));
    counter.stop();
}

/// The instructions of a transfer: its begin with two reads, its commit with two writes, and their way to the store.
fn count_transfer(counter: &mut Counter, bank: &mut Bank, is_serializable: bool) -> u64 {
    let mut counts = Vec::new();
    for sample in 0..TRANSFER_SAMPLES {
        // Each account is written once. The applier would leave out the first of two writes to a row.
        let accounts = bank::shuffled_accounts(sample);
        counter.take_instructions();
        bank.transfer_in_pairs(&accounts, is_serializable);
        let overwrites = counter.apply_up_to(bank.last_transaction());
        let instructions = counter.take_instructions();
        // A write that is no overwrite leaves garbage, whose collection a minute later would escape the count.
        if overwrites >= ACCOUNTS as u64 {
            counts.push(instructions / (ACCOUNTS / 2) as u64);
        }
    }
    eprintln!("samples of a transfer: {counts:?}");
    median(counts).expect("the store takes all writes of some sample as overwrites")
}

/// The instructions of a get outside a transaction. These gets also check every balance that the transfers have left.
fn count_get(counter: &mut Counter, bank: &mut Bank) -> u64 {
    let accounts = bank::shuffled_accounts(0);
    let mut counts = Vec::new();
    counter.take_instructions();
    for sample in accounts.as_chunks::<GETS_PER_SAMPLE>().0.iter().cycle().take(GET_SAMPLES) {
        bank.check_balances(sample);
        counts.push(counter.take_instructions() / GETS_PER_SAMPLE as u64);
    }
    median(counts).expect("there are samples")
}

/// The middle count. Of an even number of counts, it is the higher of the two in the middle.
fn median(mut counts: Vec<u64>) -> Option<u64> {
    counts.sort_unstable();
    counts.get(counts.len() / 2).copied()
}
