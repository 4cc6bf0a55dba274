//! The counted process: a table server over a durable embedded database, as `seriatim tables serve` runs it.
//!
//! The process prints the server's address. It then reads commands from its standard input, answers each with one line,
//! and ends with that input.
//!
//! **Applying.** The database's background threads apply commits by the clock. Under callgrind a round of theirs would
//! find a few hundred commits, or far fewer on a busy machine, and the fixed cost of a round would decide the count. So
//! each of these threads stops for good after its first write, and the command [`APPLY`] runs the same applier.

use std::io;
use std::path::Path;
use std::process;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;
use seriatim_kv::Db;
use seriatim_kv::store::partitions::Step;
use seriatim_kv::testing::ON_APPLIED;
use seriatim_net::{ServerOptions, StorageKind};
use seriatim_tables::{TableLimits, TableServer};

/// The first argument that makes the program a server.
pub const ROLE: &str = "serve";
/// The command that makes callgrind write its counts to a file, and start again from zero.
pub const DUMP: &str = "dump";
/// The function at whose start callgrind has to write that file.
pub const DUMP_FUNCTION: &str = "table_instructions::server::confirm_dump";
/// The command that brings all commits to the store. It is followed by the write pointer of the last commit. The answer
/// is the number of rows that the store has overwritten since the previous answer.
pub const APPLY: &str = "apply ";
/// A wait of this length means a fault, even on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The name that `kv` gives to its background threads.
const BACKGROUND_THREAD: &str = "seriatim-apply";
/// The pause between two looks at the sequencer's short bound.
const BOUND_POLL: Duration = Duration::from_millis(100);

static OVERWRITES: AtomicU64 = AtomicU64::new(0);

/// Serves a new database in `directory`, and ends the process when the standard input ends.
pub fn serve(directory: &Path) {
    ON_APPLIED.get_or_init(|| note_applied);
    let db = Db::open(directory).expect("the directory can be used");
    db.init_logged().expect("the store is empty");

    let listening = ServerOptions::new(StorageKind::Memory);
    let mut server = TableServer::start(db.clone(), &listening, TableLimits::default()).expect("a port is free");
    server.disable_busy_poll();
    println!("{}", server.address());
    thread::spawn(move || server.run().expect("the server does not fail"));

    for command in io::stdin().lines() {
        let command = command.expect("a command is text");
        if command == DUMP {
            confirm_dump();
        } else {
            let last = command.strip_prefix(APPLY).and_then(|pointer| pointer.parse().ok());
            apply_up_to(&db, WritePointer(last.expect("the command is known")));
            println!("{}", OVERWRITES.swap(0, Ordering::SeqCst));
        }
    }
    // Closing the database would wait for the stopped threads.
    process::exit(0);
}

/// Callgrind writes its file before this function runs, so the file is complete when the answer arrives.
#[inline(never)]
fn confirm_dump() {
    println!("dumped");
}

/// Waits until the commits up to `last` may overwrite, as the background threads do. Then applies them, syncs the
/// store, and releases them at the sequencer.
fn apply_up_to(db: &Db, last: WritePointer) {
    let deadline = Instant::now() + TIMEOUT;
    while db.short_bound().expect("the sequencer answers") < last {
        assert!(Instant::now() < deadline, "the short bound does not reach {last}");
        thread::sleep(BOUND_POLL);
    }
    db.catch_up().expect("the store takes the commits");
}

/// Runs on the applying thread after each write to the store.
fn note_applied(steps: &[Step<'_>]) {
    let overwrites: usize = steps.iter().map(|step| step.overwrites.len()).sum();
    OVERWRITES.fetch_add(overwrites as u64, Ordering::SeqCst);
    if thread::current().name() == Some(BACKGROUND_THREAD) {
        // A commit unparks the thread, but does not end a sleep.
        thread::sleep(Duration::MAX);
    }
}
