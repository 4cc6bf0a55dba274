//! The change IDs (key hashes for conflict checks) by which transactions conflict over a table's kind.
//!
//! A transaction that stores a kind, or relies on it, must conflict with a transaction that stores another kind for
//! that table. Transactions that store the same kind must not conflict, because the first writers of a table often run
//! at the same time.
//!
//! Each bit of the kind's fingerprint has two change IDs, for the values 0 and 1. A transaction reads the ID of the
//! opposite value. If it stores the kind, it also *marks* the ID of its own value. A mark is a write that conflicts
//! with reads but not with other marks, so two transactions conflict exactly if one of these bits differs.
//!
//! A transaction that empties or drops a table removes the kind of the table's generation. It marks both IDs of one
//! bit, so it wins against every transaction that stores a kind or relies on one. It also writes the kind's row, whose
//! ID each transaction marks that stores a kind. So it loses if such a transaction commits first.

use seriatim_core::{ChangeId, ChangeSet};

use crate::rows::kinds;
use crate::rows::row::{Table, change_id};

/// The number of bits of a table's fingerprint (a hash that includes its kind: counters, time to live) that tell two
/// kinds of one table apart.
const KIND_BITS: u8 = 32;

/// Declares that a transaction stores the kind of `table`.
pub(crate) fn declare_write(table: &Table, changes: &mut ChangeSet) {
    changes.marks.extend(marks(table));
    changes.marks.push(change_id(&kinds::row_of(table)));
    changes.reads.extend(reads(table));
}

/// The marks of a transaction that stores the kind of `table`, besides that of the kind's row.
pub(crate) fn marks(table: &Table) -> impl Iterator<Item = ChangeId> {
    ids(table, table.fingerprint())
}

/// The marks of a transaction that removes the kind of `table`, whichever kind that is.
pub(crate) fn marks_of_removal(table: &Table) -> impl Iterator<Item = ChangeId> {
    ids(table, 0).take(1).chain(ids(table, 1).take(1))
}

/// The reads that make a transaction fail if the table has got another kind than `table` has since its snapshot.
pub(crate) fn reads(table: &Table) -> impl Iterator<Item = ChangeId> {
    ids(table, !table.fingerprint())
}

fn ids(table: &Table, values: u64) -> impl Iterator<Item = ChangeId> {
    (0..KIND_BITS).map(move |bit| {
        let value = (values >> bit) as u8 & 1;
        ChangeId::of(&[b"\xffkind", &[bit, value][..], table.prefix()].concat())
    })
}
