//! Transactions that stay open while a test goes on. Each waits in its closure, on a thread of its own.

use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use seriatim_kv::core::{CommitNumber, WritePointer};
use seriatim_kv::{Db, Error, RunOptions, Tx};

use super::once;

type Work = Box<dyn FnOnce(&mut Tx<'_>) -> Result<(), Error> + Send>;

/// Dropping it aborts the transaction.
pub struct OpenTx {
    pub pointer: WritePointer,
    work: mpsc::Sender<Work>,
    thread: JoinHandle<Result<Option<CommitNumber>, Error>>,
}

impl OpenTx {
    pub fn begin(db: &Db) -> OpenTx {
        let (db, (work, awaited_work), (begun, pointer)) = (db.clone(), mpsc::channel::<Work>(), mpsc::channel());
        let thread = thread::spawn(move || {
            let done = db.run_with(RunOptions { timeout_ms: Some(3_600_000), ..once() }, |tx| {
                begun.send(tx.write_pointer()).unwrap();
                awaited_work.recv().map_err(Error::abort)?(tx)
            });
            done.map(|done| done.csn)
        });
        OpenTx { pointer: pointer.recv().expect("the transaction begins"), work, thread }
    }

    /// Does this work in the transaction, and waits for its commit.
    pub fn end(
        self,
        work: impl FnOnce(&mut Tx<'_>) -> Result<(), Error> + Send + 'static,
    ) -> Result<Option<CommitNumber>, Error> {
        self.work.send(Box::new(work)).unwrap();
        self.thread.join().unwrap()
    }
}
