//! The IDs and limits of transaction labels. `labels.rs` assigns the IDs.

/// Maximum length of a label: 64 bytes. A longer label is truncated at a character boundary.
pub const LABEL_BYTES_MAX: usize = 64;
/// Maximum number of distinct labels in one run: 65 535. A transaction with any further label gets none.
pub const LABELS_MAX: usize = u16::MAX as usize;

/// How long labels are kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum LabelRetention {
    /// Not at all.
    Off,
    /// While the transaction is open.
    Active,
    /// Also with recent commits, so that a conflict reports the winner's label.
    #[default]
    Committed,
}

/// The ID of a label; 0 means no label.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub struct LabelId(pub(crate) u16);

impl LabelId {
    /// No label.
    pub const NONE: LabelId = LabelId(0);
}
