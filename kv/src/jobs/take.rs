//! Gives the due jobs of a queue to workers, all in one transaction.

use std::sync::Mutex;

use seriatim_core::CommitNumber;
use seriatim_wire::tables::PAGE_BYTES;
use seriatim_wire::tables::jobs::{Policy, TakenJob};

use super::due::Decision;
use super::head::Wanted;
use super::{Board, JobKey, Queue};
use crate::error::Error;
use crate::lock;

/// The most times that one transaction asks for further jobs, after some have turned out to be gone, busy or given up.
const ROUNDS_MAX: usize = 8;

/// A worker that wants a job.
#[derive(Clone, Copy, Debug)]
pub struct Taker {
    /// The number of the worker's process.
    pub process: u64,
    /// The worker's settings.
    pub policy: Policy,
}

/// One transaction's use of the board. The board's lock is never held during a read.
pub struct Pass<'a> {
    board: &'a Mutex<Board>,
    snapshot: CommitNumber,
    skipped: usize,
    offered: Vec<JobKey>,
    /// The receipts of the suspects that the transaction has leased.
    suspects: Vec<JobKey>,
}

impl<'a> Pass<'a> {
    /// `snapshot` is the last commit that the transaction sees. It passes over the first `skipped` jobs if there are enough.
    pub fn new(board: &'a Mutex<Board>, snapshot: CommitNumber, skipped: usize) -> Pass<'a> {
        Pass { board, snapshot, skipped, offered: Vec::new(), suspects: Vec::new() }
    }

    /// Leases a job to each worker, as far as the queue's head has due jobs and the transaction stays small.
    pub fn take(&mut self, queue: &mut Queue<'_>, takers: &[Taker]) -> Result<Vec<Option<TakenJob>>, Error> {
        let now_ms = queue.rows.now_ms();
        let mut taken = Vec::from_iter(takers.iter().map(|_| None));
        let mut waiting = Vec::from_iter(0..takers.len());
        for _ in 0..ROUNDS_MAX {
            let mut board = lock(self.board);
            waiting.retain(|index| !board.is_reserved(takers[*index].process, queue.name, now_ms));
            let mut free = Vec::from_iter(waiting.iter().map(|index| takers[*index].process));
            free.sort_unstable();
            free.dedup();
            free.retain(|process| board.is_free(*process, now_ms));
            let keys = board.head(queue.name).offer(self.wanted(queue, waiting.len(), free.len()));
            drop(board);
            self.offered.extend(&keys);
            if keys.is_empty() {
                break;
            }
            for (job, key) in queue.due_jobs(&keys)?.into_iter().zip(keys) {
                let mut board = lock(self.board);
                let Some(job) = job else {
                    board.head(queue.name).note_absent(key, self.snapshot);
                    continue;
                };
                waiting.retain(|index| !board.is_reserved(takers[*index].process, queue.name, now_ms));
                if waiting.is_empty() {
                    board.head(queue.name).withdraw(key);
                    continue;
                }
                let grace_until_ms = queue.hooks.grace_until_ms(board.grace_until_ms);
                let place = match job.decide(&takers[waiting[0]].policy, now_ms, grace_until_ms) {
                    Decision::NotBefore(ready_ms) => {
                        board.head(queue.name).postpone(key, ready_ms);
                        continue;
                    }
                    Decision::GiveUp => {
                        drop(board);
                        queue.give_up_due(&job)?;
                        continue;
                    }
                    Decision::Lease { is_suspect: false } => 0,
                    Decision::Lease { is_suspect: true } => {
                        let is_free = |index: &usize| board.is_free(takers[*index].process, now_ms);
                        let Some(place) = waiting.iter().position(is_free) else {
                            board.head(queue.name).note_suspect(key, now_ms);
                            continue;
                        };
                        let Taker { process, policy } = takers[waiting[place]];
                        let receipt = key.leased(now_ms, policy.lease_ms.get());
                        board.note_suspect(process, receipt, job.must_run_alone(&policy).then_some(queue.name), now_ms);
                        self.suspects.push(receipt);
                        place
                    }
                };
                drop(board);
                let index = waiting.remove(place);
                let leased = queue.lease(&job, takers[index].policy.lease_ms.get())?;
                let (receipt, id) = (leased.pack(), key.id.to_string());
                taken[index] = Some(TakenJob { receipt, id, attempt: leased.attempts, payload: job.payload });
            }
        }
        Ok(taken)
    }

    /// Tells the board that the transaction has not committed.
    pub fn withdraw(&mut self, queue: &str) {
        let mut board = lock(self.board);
        for key in self.offered.drain(..) {
            board.head(queue).withdraw(key);
        }
        for receipt in self.suspects.drain(..) {
            board.note_ended(receipt);
        }
    }

    fn wanted(&self, queue: &Queue<'_>, jobs: usize, suspects: usize) -> Wanted {
        let (now_ms, bytes) = (queue.rows.now_ms(), PAGE_BYTES.saturating_sub(queue.payload_bytes));
        Wanted { now_ms, snapshot: self.snapshot, jobs, suspects, bytes, skipped: self.skipped }
    }
}
