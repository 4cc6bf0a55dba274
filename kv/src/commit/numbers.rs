//! The numbers that are known only at the commit: the total after an add, and the number in the key of an append.
//!
//! Both come from a counter with a bound, so `tx/decide.rs` finds them, and the commit takes place only if they are still right.
//!
//! **Appends.** Each append adds 1 to its table's counter in [`ORDER`](crate::rows::internal::ORDER). Its number is the new total plus
//! the write pointer of the judge. The totals grow in the order of commits. So do the pointers, because a judge has begun after every
//! earlier append of another round has committed, or its own commits are refused. So no key appears below a key that a reader has seen.
//!
//! The pointer is a time, so the numbers are far above those that programs choose. But an import can bring numbers from a database whose
//! clock was ahead. It then first sets the counter to the greatest of them, and from then on the total alone is the number.
//!
//! **An append replaces nothing.** A program may have put the key that an append chooses. So the judge tests that key as it does for an
//! insert. If the key is taken, the transaction skips numbers by adding more to the counter, and is decided again.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use seriatim_core::{WritePointer, tuple};

use crate::rows::Buffer;
use crate::rows::row::Table;

/// A number that its transaction gets at the commit. See [`Tx::add_and_get`](crate::Tx::add_and_get) and
/// [`Tx::append`](crate::Tx::append).
#[derive(Clone, Debug)]
pub struct PendingNumber(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The result of the latest decision. Only the thread that has the transaction writes it.
    number: AtomicI64,
    /// Stored with `Release` after the last change of `number`, and loaded with `Acquire`.
    has_committed: AtomicBool,
}

impl PendingNumber {
    /// The number. `None` unless the attempt that has asked for it has committed.
    pub fn get(&self) -> Option<i64> {
        self.0.has_committed.load(Ordering::Acquire).then(|| self.if_committed())
    }

    /// The number that holds if the transaction commits as it was last decided.
    pub(crate) fn if_committed(&self) -> i64 {
        self.0.number.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, number: i64) {
        self.0.number.store(number, Ordering::Relaxed);
    }

    pub(crate) fn note_commit(&self) {
        self.0.has_committed.store(true, Ordering::Release);
    }
}

/// The part of a condition on a counter that turns the counter's total into a number.
pub(crate) struct Numbering {
    pub pending: PendingNumber,
    /// The counter after the add, as of the condition's latest test.
    pub total: Cell<Option<i64>>,
    /// `None` if the total itself is the number.
    pub append: Option<Append>,
}

impl Numbering {
    pub fn new(append: Option<Append>) -> Box<Numbering> {
        Box::new(Numbering { pending: PendingNumber(Arc::default()), total: Cell::new(None), append })
    }
}

/// A put that still lacks the end of its key.
pub(crate) struct Append {
    /// The table, in the generation that the transaction sees.
    pub table: Table,
    pub prefix: Vec<u8>,
    /// The value as the stores get it.
    pub stored: Vec<u8>,
}

impl Append {
    /// A number whose row is as long as any can be. It takes all eight bytes, and a row has two bytes for each zero.
    pub const LONGEST: i64 = 1 << 56;

    /// A counter cannot reach this total by counting. One that has it was set by an import.
    pub const SET_TOTAL_MIN: i64 = 1 << 56;

    /// The number of the append that brings its table's counter to `total`. `None` if it exceeds 64 bits.
    pub fn number(total: i64, judge: WritePointer) -> Option<i64> {
        if total >= Append::SET_TOTAL_MIN { Some(total) } else { total.checked_add_unsigned(judge.0) }
    }

    pub fn key(&self, number: i64) -> Vec<u8> {
        [&self.prefix[..], &tuple::pack((number,))].concat()
    }
}

/// The writes and the messages of a transaction from before its first decision.
pub(crate) struct Undecided {
    pub writes: Buffer,
    pub messages: Vec<(String, Vec<u8>)>,
}
