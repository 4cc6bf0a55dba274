//! Former names of public items, for programs that use them.
//!
//! Re-exports cannot warn. They are used where a type alias fails: for a trait, a tuple constructor or `use Enum::*`.

pub use crate::BatchAction as BatchAct;
pub use crate::SequencerId as StoreId;

/// Former name of [`crate::BatchInfo`].
#[deprecated(note = "renamed to `BatchInfo`")]
pub type BatchLine = crate::BatchInfo;

/// Former name of [`crate::PartInfo`].
#[deprecated(note = "renamed to `PartInfo`")]
pub type PartLine = crate::PartInfo;

/// Former name of [`crate::MemberInfo`].
#[deprecated(note = "renamed to `MemberInfo`")]
pub type MemberLine = crate::MemberInfo;

/// Former name of [`crate::TransactionInfo`].
#[deprecated(note = "renamed to `TransactionInfo`")]
pub type Listed = crate::TransactionInfo;

/// Former name of [`crate::FLAG_DEFER_SYNC`].
#[deprecated(note = "renamed to `FLAG_DEFER_SYNC`")]
pub const FLAG_PATIENT: u8 = crate::FLAG_DEFER_SYNC;
