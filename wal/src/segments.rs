//! The segment life cycle: preparing, filling, recycling and removing segment files.
//!
//! A start begins with a copy of the last groups, in an unused segment. A growing log's segments are so short that a burst of
//! commits could use them all before the log learns that the disk is full. So such a log places a group only if a prepared
//! segment remains that can hold the group's copy. Only the first segment of a run is used without that.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::lsn::Lsn;
use crate::segment_sizes::SegmentSizes;
use crate::storage::{Job, Source, Storage};
use crate::volume::growing_segment_bytes_max;

/// The position assigned to a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub segment: u64,
    pub salt: u64,
    /// The length of the segment's file.
    pub segment_bytes: u64,
    /// Offset of the group. A segment's first write starts one block earlier.
    pub offset: u64,
    /// The previous segment and its end, if this is a segment's first group. Its write then includes the segment
    /// header.
    pub continues: Option<(u64, u32)>,
}

/// Where this run continues the log, and the cleanup that has to wait until its first group is durable.
#[derive(Default)]
pub(crate) struct Handover {
    /// The segment before this run's first one, and its end; 0 and 0 if there is none.
    pub continues: (u64, u32),
    /// The length to which that segment is truncated.
    pub cut_to: Option<u64>,
    /// Segments to remove.
    pub superseded: Vec<u64>,
}

/// All segments of a directory.
///
/// A file moves through existing → ready → active → used → spare, and is then removed or becomes ready under a new
/// number.
#[derive(Default)]
pub(crate) struct Segments {
    sizes: SegmentSizes,
    /// Padded bytes of the groups placed in this run.
    placed_bytes: u64,
    /// Padded bytes of the group that waits for a segment; 0 if none does.
    waiting_bytes: u64,
    /// The length of this run's first segment, until it is in use, if there is no space for a whole one.
    short_bytes: Option<u64>,
    ahead: usize,
    active: Option<Active>,
    /// Segments in use and their first LSNs, in order. The active one is last.
    used: VecDeque<(u64, Lsn)>,
    /// Prepared segments and their lengths, in the order of use. A segment has length 0 while it is being replaced.
    ready: VecDeque<(u64, u64)>,
    /// Segments prepared by an earlier process, and their lengths.
    existing: VecDeque<(u64, u64)>,
    /// Obsolete segments kept for recycling: at most as many as are in use, or `ahead` if that is more.
    spare: VecDeque<u64>,
    preparing: Option<Preparing>,
    /// The segment number of a failed preparation, which the next attempt reuses.
    failed: Option<u64>,
    shortage: Option<Arc<io::Error>>,
    next_id: u64,
    /// The segment that continues a filled one, until its first group is durable. No other group is in flight meanwhile.
    unnoted: Option<u64>,
    /// Empty once a group of this run is durable.
    handover: Handover,
    /// Number of trailing used segments without a durable group. A crash may lose them with their headers; the log then
    /// ends in the segment before them.
    empty_tail: usize,
    /// The log is obsolete up to this LSN, because the kept images cover it.
    covered: Lsn,
    /// Shared while a [`crate::Recovered`] may still read segment files.
    pin: Arc<()>,
}

#[derive(Clone, Copy)]
struct Active {
    id: u64,
    salt: u64,
    bytes: u64,
    /// Where the next group goes.
    end: u64,
}

#[derive(Clone, Copy)]
struct Preparing {
    id: u64,
    bytes: u64,
    source: Source,
}

impl Segments {
    pub(crate) fn new(sizes: SegmentSizes, ahead: usize, handover: Handover, pin: Arc<()>) -> Segments {
        Segments { sizes, ahead, next_id: 1, handover, pin, ..Segments::default() }
    }

    /// Adopts the segments from recovery. Both lists are in order, the last `empty_tail` of `used` hold no complete group,
    /// and `next_id` is above every number found.
    pub(crate) fn with_found(
        self,
        used: Vec<(u64, Lsn)>,
        empty_tail: usize,
        existing: Vec<(u64, u64)>,
        next_id: u64,
    ) -> Segments {
        Segments { used: used.into(), empty_tail, existing: existing.into(), next_id, ..self }
    }

    /// Assigns a position to a group of `padded` bytes that starts with record `first`; `None` if no segment is ready
    /// for it.
    pub(crate) fn place(&mut self, padded: u64, first: Lsn, storage: &mut dyn Storage) -> Option<Place> {
        assert!(BLOCK_BYTES as u64 + padded <= self.sizes.max, "a group of {padded} bytes fits no segment");
        if !self.has_place(padded) {
            self.request(padded, storage);
            return None;
        }
        self.placed_bytes += padded;
        self.waiting_bytes = 0;
        if !self.fits_active(padded) {
            return self.roll(padded, first, storage);
        }
        let active = self.active.as_mut()?;
        let place = Place {
            segment: active.id,
            salt: active.salt,
            segment_bytes: active.bytes,
            offset: active.end,
            continues: None,
        };
        active.end += padded;
        Some(place)
    }

    /// Makes sure that the next segment will be long enough for a group of `padded` bytes, which has no place yet.
    pub(crate) fn request(&mut self, padded: u64, storage: &mut dyn Storage) {
        self.waiting_bytes = padded;
        self.top_up(storage);
    }

    fn roll(&mut self, padded: u64, first: Lsn, storage: &mut dyn Storage) -> Option<Place> {
        let (id, bytes) = self.ready.pop_front()?;
        self.short_bytes = None;
        let sealed = self.active.take();
        if let Some(sealed) = sealed {
            storage.start(Job::Seal { segment: sealed.id, bytes: None });
            self.unnoted = Some(id);
        }
        let sealed = sealed.map(|active| (active.id, u32::try_from(active.end).expect("a segment within its limit")));
        let continues = sealed.unwrap_or(self.handover.continues);
        let offset = BLOCK_BYTES as u64;
        let salt = storage.random();
        self.active = Some(Active { id, salt, bytes, end: offset + padded });
        self.used.push_back((id, first));
        self.empty_tail += 1;
        self.top_up(storage);
        Some(Place { segment: id, salt, segment_bytes: bytes, offset, continues: Some(continues) })
    }

    /// Fails if a group of `padded` bytes cannot be placed now and segment preparation is failing.
    pub(crate) fn check_space(&self, padded: u64) -> Result<(), Arc<io::Error>> {
        match &self.shortage {
            Some(error) if !self.has_place(padded) => Err(Arc::clone(error)),
            _ => Ok(()),
        }
    }

    /// Whether a group of `padded` bytes can be placed now.
    pub(crate) fn has_place(&self, padded: u64) -> bool {
        self.fits_active(padded) || self.first_lacking(padded).is_none()
    }

    /// Whether a group of `padded` bytes would be placed in the segment of the last group.
    pub(crate) fn fits_active(&self, padded: u64) -> bool {
        let needs_no_spare = !self.sizes.is_growing() || self.ready.is_empty();
        self.has_room_in_active(padded) && (needs_no_spare || self.is_ready(0, self.sizes.with_restart(padded)))
    }

    fn has_room_in_active(&self, padded: u64) -> bool {
        self.active.as_ref().is_some_and(|active| active.end + padded <= active.bytes)
    }

    /// Whether the prepared segment at this index exists, and has room for `padded` bytes of groups.
    fn is_ready(&self, index: usize, padded: u64) -> bool {
        self.ready.get(index).is_some_and(|(_, bytes)| BLOCK_BYTES as u64 + padded <= *bytes)
    }

    /// The index of the first prepared segment that a group of `padded` bytes needs, and that is missing or too short.
    fn first_lacking(&self, padded: u64) -> Option<usize> {
        let lacks = |index, padded| (!self.is_ready(index, padded)).then_some(index);
        if !self.sizes.is_growing() || self.active.is_none() {
            lacks(0, padded)
        } else if self.has_room_in_active(padded) {
            lacks(0, self.sizes.with_restart(padded))
        } else {
            lacks(0, padded).or_else(|| lacks(1, self.sizes.with_restart(padded)))
        }
    }

    /// Starts the handover cleanup. With a group of this run durable, the earlier run's tail is no longer part of the
    /// log.
    pub(crate) fn on_durable(&mut self, storage: &mut dyn Storage) {
        if let Some(segment) = self.unnoted.take() {
            storage.note_reached(segment);
        }
        self.empty_tail = 0;
        let Handover { continues: (segment, _), cut_to, superseded } = std::mem::take(&mut self.handover);
        if cut_to.is_some() {
            storage.start(Job::Seal { segment, bytes: cut_to });
        }
        for segment in superseded {
            storage.start(Job::Remove(FileName::Segment(segment)));
        }
    }

    /// Releases obsolete segments. Unless a preparation is running, starts one if too few segments are ready or one
    /// of them is too short.
    pub(crate) fn top_up(&mut self, storage: &mut dyn Storage) {
        self.release(storage);
        let lacking = self.first_lacking(self.waiting_bytes);
        let is_urgent = lacking.is_some();
        if self.preparing.is_some() || (self.ready.len() >= self.ahead && !is_urgent) {
            return;
        }
        if self.sizes.is_growing()
            && let Some(space) = storage.volume_space()
        {
            self.sizes = self.sizes.with_ceiling(growing_segment_bytes_max(space));
        }
        let usual_bytes = self.sizes.after(self.placed_bytes, self.waiting_bytes);
        let mut bytes = self.short_bytes.filter(|_| is_urgent).unwrap_or(usual_bytes);
        let next = |segments: &mut Segments| {
            segments.failed.take().unwrap_or_else(|| {
                segments.next_id += 1;
                segments.next_id - 1
            })
        };
        let (id, source) = if let Some((id, usable_bytes)) = lacking.and_then(|index| self.ready.get_mut(index)) {
            // Too short for the waiting group. It is replaced and not skipped, because recovery looks for a torn first
            // write only in the next unused file. Even a failed attempt may unlink the old file, so that is never used.
            *usable_bytes = 0;
            (*id, Source::New)
        } else if let Some((id, found_bytes)) = self.existing.pop_front() {
            bytes = found_bytes;
            (id, Source::Existing)
        } else if !self.is_pinned()
            && let Some(spare) = self.spare.pop_front()
        {
            (next(self), Source::Recycle(spare))
        } else {
            (next(self), Source::New)
        };
        self.preparing = Some(Preparing { id, bytes, source });
        let again = self.shortage.is_some();
        storage.start(Job::Prepare { segment: id, bytes, source, is_urgent, again });
    }

    /// Records the result of a preparation. [`Segments::top_up`] starts the next.
    pub(crate) fn on_prepared(&mut self, segment: u64, result: io::Result<()>, storage: &mut dyn Storage) {
        let preparing = self.preparing.take().expect("a segment was requested");
        assert_eq!(preparing.id, segment, "the result is for the requested segment");
        let replaced = self.ready.iter_mut().find(|(id, _)| *id == segment);
        match result {
            Ok(()) => {
                match replaced {
                    Some((_, bytes)) => *bytes = preparing.bytes,
                    None => self.ready.push_back((segment, preparing.bytes)),
                }
                self.shortage.take_if(|_| self.short_bytes.is_none());
            }
            // A reused file that fails is removed. That also frees its space, in case the disk is full.
            Err(error) => match preparing.source {
                Source::New if replaced.is_some() => self.shortage = Some(Arc::new(error)),
                Source::New => {
                    self.failed = Some(segment);
                    self.shortage = Some(Arc::new(error));
                }
                Source::Recycle(old) => {
                    self.failed = Some(segment);
                    storage.start(Job::Remove(FileName::Segment(old)));
                }
                Source::Existing => storage.start(Job::Remove(FileName::Segment(segment))),
            },
        }
    }

    /// Marks the log up to `covered` as obsolete.
    pub(crate) fn cover(&mut self, covered: Lsn) {
        self.covered = self.covered.max(covered);
    }

    /// Releases obsolete segments, unless they are pinned.
    fn release(&mut self, storage: &mut dyn Storage) {
        let is_obsolete = |(_, first): &(u64, Lsn)| *first <= self.covered.plus(1);
        while self.used.get(1 + self.empty_tail).is_some()
            && self.used.get(1).is_some_and(is_obsolete)
            && !self.is_pinned()
        {
            let (id, _) = self.used.pop_front().expect("two segments in use");
            // This segment still has a truncation pending, so it must not be recycled.
            if self.handover.continues.0 == id {
                storage.start(Job::Remove(FileName::Segment(id)));
            } else {
                self.spare.push_back(id);
            }
        }
        // An image frees several segments at once, and the log needs as many before the next image. Removing them and
        // creating new ones would cost more I/O than the log itself.
        while self.spare.len() > self.ahead.max(self.used.len()) && !self.is_pinned() {
            let id = self.spare.pop_front().expect("a spare segment");
            storage.start(Job::Remove(FileName::Segment(id)));
        }
    }

    /// Removes one obsolete segment to free space at startup; false if there is none. Unlike recycling, removal does
    /// not disturb a mapping.
    pub(crate) fn remove_obsolete(&mut self, storage: &mut dyn Storage) -> bool {
        if self.used.len() <= 1 + self.empty_tail || self.used[1].1 > self.covered.plus(1) {
            return false;
        }
        let (id, _) = self.used.pop_front().expect("two segments in use");
        storage.start(Job::Remove(FileName::Segment(id)));
        true
    }

    /// Makes the next segment only `bytes` long; the caller places a group in it as soon as it is ready. False if that saves
    /// nothing or was tried.
    pub(crate) fn shorten_next(&mut self, bytes: u64) -> bool {
        bytes < self.sizes.after(0, self.waiting_bytes) && self.short_bytes.replace(bytes).is_none()
    }

    /// The length to which the volume limits the segments of a growing log, if it does. A longer segment that is still
    /// active counts instead, because the volume is measured again only after that segment.
    #[inline]
    pub(crate) fn limited_bytes(&self) -> Option<u64> {
        let bytes = self.sizes.ceiling.max(self.active.as_ref().map_or(0, |active| active.bytes));
        (bytes < self.sizes.max).then_some(bytes)
    }

    pub(crate) fn is_preparing(&self) -> bool {
        self.preparing.is_some()
    }

    fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pin) > 1
    }

    /// The error that currently prevents preparing a segment, if any.
    pub(crate) fn shortage(&self) -> Option<&Arc<io::Error>> {
        self.shortage.as_ref()
    }

    /// Segments in use and ready.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.used.len(), self.ready.len())
    }
}
