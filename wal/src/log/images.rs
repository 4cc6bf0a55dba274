//! The images of a log: which exist, when the next one is due, and which are removed after it.

use std::collections::VecDeque;
use std::io;

use crate::backlog::Backlog;
use crate::error::{ImageFailed, SaveError};
use crate::file_name::FileName;
use crate::lsn::Lsn;
use crate::storage::{Job, Storage};

/// The image files, each named by the last record that it covers.
pub(super) struct Images {
    /// Oldest first.
    valid: VecDeque<Lsn>,
    /// Damaged images. They are removed once there are enough valid ones.
    damaged: Vec<Lsn>,
    /// The number of valid images that are kept.
    kept: usize,
    backlog: Backlog,
    saving: Option<Lsn>,
    saved: Option<Result<Lsn, ImageFailed>>,
}

impl Images {
    pub fn new(valid: Vec<Lsn>, damaged: Vec<Lsn>, kept: usize, backlog: Backlog) -> Images {
        Images { valid: valid.into(), damaged, kept, backlog, saving: None, saved: None }
    }

    #[inline]
    pub fn note_group(&mut self, bytes: u64) {
        self.backlog.bytes += bytes;
    }

    pub fn backlog_bytes(&self) -> u64 {
        self.backlog.bytes
    }

    #[inline]
    pub fn is_due(&self, durable: Lsn, every_bytes: u64) -> bool {
        let newest = self.valid.back().copied().unwrap_or(Lsn::ZERO);
        self.saving.is_none() && durable > newest && self.backlog.wants_image(every_bytes)
    }

    /// Notes that an image up to record `covers` is being saved, if that is allowed.
    pub fn start(&mut self, covers: Lsn, durable: Lsn) -> Result<(), SaveError> {
        if self.saving.is_some() {
            return Err(SaveError::Busy);
        }
        if covers > durable {
            return Err(SaveError::NotDurable { covers, durable });
        }
        if let Some(newest) = self.valid.back().copied().filter(|newest| *newest >= covers) {
            return Err(SaveError::NotNewer { newest });
        }
        self.saving = Some(covers);
        self.backlog = Backlog::default();
        Ok(())
    }

    pub fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Takes the result of saving, and removes the images that have become surplus. Returns whether it succeeded.
    pub fn finish(&mut self, result: io::Result<u64>, storage: &mut impl Storage) -> bool {
        let covers = self.saving.take().expect("an image was requested");
        self.saved = Some(match result {
            Ok(_) => Ok(covers),
            Err(source) => Err(ImageFailed { covers, source }),
        });
        if matches!(self.saved, Some(Err(_))) {
            self.backlog.has_failed = true;
            return false;
        }
        self.valid.push_back(covers);
        while self.valid.len() > self.kept {
            let oldest = self.valid.pop_front().expect("more images than are kept");
            storage.start(Job::Remove(FileName::Image(oldest.0)));
        }
        // The new image replaced any damaged one of the same name.
        self.damaged.retain(|bad| *bad != covers);
        if self.valid.len() == self.kept {
            for bad in self.damaged.drain(..) {
                storage.start(Job::Remove(FileName::Image(bad.0)));
            }
        }
        true
    }

    #[inline]
    pub fn take_result(&mut self) -> Option<Result<Lsn, ImageFailed>> {
        self.saved.take()
    }

    /// The oldest image that is kept. `None` with too few: the whole log is then the fallback for a damaged one.
    pub fn oldest_kept(&self) -> Option<Lsn> {
        self.valid.len().checked_sub(self.kept).map(|oldest| self.valid[oldest])
    }
}
