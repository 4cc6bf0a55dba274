//! The stages in which a transaction may write and read. "How a transaction ends" in `PROTOCOL.md` has the rules.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use seriatim_types::BeginOptions;

use crate::util::clock::transaction_deadline;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    Open,
    /// Its commit was sent, and may have succeeded.
    Committing,
    /// It cannot commit. The caller needs the pointer to remove the writes.
    Refused,
    /// Its pointer is for a batch, or for a caller who ends it by its ID.
    HandedOver,
    /// A caller wanted its pointer after the deadline, so a commit would lack that write.
    Lapsed,
    /// An abort or an invalidation was sent.
    Left,
}

#[derive(Debug)]
pub(crate) struct Lifetime {
    pub asked: Instant,
    /// The limit at the begin. A later, greater one brings no cleaned version back.
    pub snapshot_age: Duration,
    deadline: Option<Instant>,
    /// Relaxed: it guards no other memory.
    stage: AtomicU8,
}

impl Lifetime {
    pub fn new(options: &BeginOptions, asked: Instant, snapshot_age: Duration) -> Lifetime {
        Lifetime {
            asked,
            snapshot_age,
            deadline: transaction_deadline(options, asked),
            stage: AtomicU8::new(Stage::Open as u8),
        }
    }

    pub fn is(&self, stages: &[Stage]) -> bool {
        among(self.stage.load(Ordering::Relaxed), stages)
    }

    /// Enters the stage `to` if it is in one of the stages `from`.
    pub fn go(&self, from: &[Stage], to: Stage) {
        let next = |stage| among(stage, from).then_some(to as u8);
        let _ = self.stage.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    pub fn is_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Whether a caller may have the write pointer.
    pub fn hands_out_pointer(&self) -> bool {
        if self.is_expired() {
            self.go(&[Stage::Open], Stage::Lapsed);
        }
        self.is(&[Stage::Open, Stage::Refused, Stage::HandedOver])
    }
}

fn among(stage: u8, stages: &[Stage]) -> bool {
    stages.iter().any(|each| *each as u8 == stage)
}
