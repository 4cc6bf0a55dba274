//! The part of the log after the newest image, which every start has to replay. It decides when the next image is due.

/// Number of short segments after the newest image at which an image is due. Every start leaves one, or several in a
/// growing log.
pub(crate) const SHORT_SEGMENTS_MAX: usize = 16;

/// After a failed image, the image interval is divided by this number.
const RETRY_DIVISOR: u64 = 8;

/// The log written since the newest image was started, including by earlier runs.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Backlog {
    /// Bytes of its groups, padding included.
    pub bytes: u64,
    /// Recovery found a reason for an image that does not depend on `bytes`.
    pub is_overdue: bool,
    /// The last image could not be written.
    pub has_failed: bool,
}

impl Backlog {
    pub(crate) fn wants_image(&self, every_bytes: u64) -> bool {
        self.is_overdue || self.bytes >= if self.has_failed { every_bytes / RETRY_DIVISOR } else { every_bytes }
    }
}
