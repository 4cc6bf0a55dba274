//! The size above which a request is processed in slices, and the sizes of those slices.

/// Sizes of slices. They are constant in a server; a simulation makes them tiny, so that ordinary commits are sliced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slicing {
    /// A change set with more IDs, or a list of as many bytes, is processed in slices.
    pub large_ids: usize,
    /// IDs that are copied, checked or stored in one step.
    pub step_ids: usize,
    /// IDs that one group of the log takes while other clients wait for groups.
    pub group_ids: usize,
}

impl Slicing {
    /// A set just below the threshold takes about a millisecond, a step a tenth of that, and a group 256 KiB.
    pub const DEFAULT: Slicing = Slicing { large_ids: 1 << 14, step_ids: 1 << 9, group_ids: 1 << 15 };
}
