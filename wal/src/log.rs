//! The write path: collects records into groups, and writes the groups.
//!
//! ```text
//!  append ──▶ open group ──submit──▶ in flight ──poll──▶ durable group ──▶ the caller publishes and replies
//!             (a buffer)             (buffers that the storage owns)
//! ```
//! One group is in flight while the next fills, so groups grow with the load and no timer is needed: submit at
//! the end of every turn, and again after every durable group. On a slow volume, [`Log::submit_overlapping`] starts further
//! groups meanwhile. They become durable in order all the same.

mod buffers;
mod images;
mod opening;

use std::collections::VecDeque;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use crate::error::{AppendError, ImageFailed, Poisoned, SaveError, SubmitError};
use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::group::{Digest, Group, GroupHeader, Stamp, padded_group_bytes};
use crate::identity::{Origin, SequencerId};
use crate::image::ImageHeader;
use crate::lsn::Lsn;
use crate::open_group::OpenGroup;
use crate::options::Options;
use crate::record::RecordBuffer;
use crate::segment::SegmentFlags;
use crate::segments::{Place, Segments};
use crate::storage::{Buffer, Content, Finished, Job, OverlapBug, Pace, SegmentWrite, Storage, Wait, is_out_of_space};
use buffers::Buffers;
use images::Images;

/// Writes an image file with this content.
type ImageWriter = Box<dyn FnOnce(&mut dyn io::Write, &[u8]) -> io::Result<()> + Send>;

/// Attempts of one [`Log::wait`] to write a group for which the disk has no space: about 3 s.
const FULL_DISK_ATTEMPTS: u32 = 30;

/// The most bytes of groups that are in flight together. Larger writes are limited by the volume's bandwidth, and a start has to
/// copy all these groups.
const OVERLAP_BYTES_MAX: usize = 256 << 10;

/// A log in one data directory.
///
/// Only opening and the `wait` methods block. Dropping the log waits for the writes in flight; records in the open group
/// are lost, as in a crash.
pub struct Log<S: Storage> {
    storage: S,
    options: Options,
    /// The length of segments that suits the volume's size, if that is less than the configured length.
    bytes_for_volume: Option<u64>,
    store: SequencerId,
    segments: Segments,
    open: OpenGroup,
    /// The groups in flight, the oldest first. All are in one segment.
    flights: VecDeque<GroupHeader>,
    /// The newest group was written beside earlier groups.
    newest_overlaps: bool,
    /// Some group was, and no group that was written alone has become durable since.
    has_overlapped: bool,
    is_stopping: bool,
    /// See [`Log::is_incomplete`].
    is_incomplete: bool,
    buffers: Buffers,
    durable: Lsn,
    /// The records of [`Log::note_unlogged`].
    unlogged: u64,
    /// Digest of the last group written.
    chain_digest: Digest,
    /// Digest of the last durable group. Copying that group at a start does not change it.
    durable_digest: Digest,
    /// Stamp of the last group written.
    stamp: Option<Stamp>,
    /// The greatest commit time in the log. No new group gets a lower one.
    latest_time_ms: u64,
    /// The last durable group holds records, and no later group proves yet that it was complete.
    wants_closing: bool,
    images: Images,
    poisoned: Option<Poisoned>,
    /// The disk had no space for the oldest group in flight, which the storage is writing again.
    refused: Option<Arc<io::Error>>,
    /// The shortage that is reported while [`Storage::lacks_reserve`].
    no_reserve: io::Error,
    stats: Stats,
}

/// A group whose write has begun.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Submitted {
    /// Its first record.
    pub first: Lsn,
    /// Its last record; the one before `first` if it has none.
    pub last: Lsn,
    /// Bytes written, including headers and padding.
    pub bytes: u64,
}

/// Counters since the log was opened, and current gauges.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Stats {
    /// Durable groups with records.
    pub groups: u64,
    /// Durable groups without records.
    pub closing_groups: u64,
    /// Durable records.
    pub records: u64,
    /// Bytes of the durable records, including kinds and lengths.
    pub payload_bytes: u64,
    /// Bytes written to segments: payload, headers and padding.
    pub written_bytes: u64,
    /// Segments in use.
    pub segments_used: usize,
    /// Segments ready for use.
    pub segments_ready: usize,
    /// Whether [`Log::shortage`] reports an error.
    pub segment_shortage: bool,
    /// Images saved.
    pub images_saved: u64,
    /// Files that could not be removed or truncated.
    pub untidy_files: u64,
}

impl<S: Storage> Log<S> {
    /// Appends a record to the open group and returns its LSN. The record is not durable yet.
    ///
    /// # Errors
    /// If the group or the disk is full, or the record is too large. Nothing is appended then.
    pub fn append(&mut self, kind: u8, payload: &[u8]) -> Result<Lsn, AppendError> {
        self.check_poison()?;
        let bytes_max = self.options.record_bytes_max();
        if payload.len() > bytes_max {
            return Err(AppendError::TooLarge { bytes: payload.len(), bytes_max });
        }
        let after = self.open.bytes_with(payload);
        let bytes_max = self.options.group_payload_bytes_max();
        if self.open.records() > 0 && after > bytes_max {
            return Err(AppendError::Full { bytes: self.open.payload_bytes(), bytes_max });
        }
        self.check_room(after)?;
        self.open.push(kind, payload);
        Ok(self.appended())
    }

    /// Appends all records if the open group takes them. Otherwise appends none and returns false; [`Log::append`] of
    /// each then takes those that fit, and gives the reason for the rest. An empty group takes as much as one record may have.
    #[must_use]
    pub fn try_append_all(&mut self, records: &RecordBuffer) -> bool {
        let after = self.open.payload_bytes() + records.bytes().len();
        let fits = self.check_poison().is_ok()
            && after <= self.options.record_bytes_max()
            && (self.open.records() == 0 || after <= self.options.group_payload_bytes_max())
            && self.check_room(after).is_ok();
        if fits {
            self.open.push_all(records);
        }
        fits
    }

    /// Checks that there is disk space for a group with `payload_bytes` of records.
    ///
    /// # Errors
    /// [`AppendError::DiskFull`] or [`AppendError::NoSegment`].
    pub fn check_room(&self, payload_bytes: usize) -> Result<(), AppendError> {
        self.segments.check_space(padded_group_bytes(payload_bytes) as u64).map_err(|error| {
            if is_out_of_space(&error) { AppendError::DiskFull(error) } else { AppendError::NoSegment(error) }
        })
    }

    /// Starts writing the open group. Returns `None` if it is empty, another group is in flight, or no segment is ready
    /// for it. In the last two cases, [`Log::wake_fd`] signals when to retry.
    ///
    /// # Errors
    /// If the stamp's term is older than the log's, or the log is poisoned.
    pub fn submit(&mut self, stamp: &Stamp) -> Result<Option<Submitted>, SubmitError> {
        self.check_poison()?;
        if self.open.records() == 0 { Ok(None) } else { self.start_group(stamp, false) }
    }

    /// As [`Log::submit`], but also while groups are in flight, as far as [`Log::may_overlap`] allows.
    ///
    /// # Errors
    /// As [`Log::submit`].
    pub fn submit_overlapping(&mut self, stamp: &Stamp) -> Result<Option<Submitted>, SubmitError> {
        self.check_poison()?;
        let overlaps = self.may_overlap(self.open.payload_bytes());
        if self.open.records() == 0 { Ok(None) } else { self.start_group(stamp, overlaps) }
    }

    /// Whether groups are in flight, and a group with `payload_bytes` of records could be written beside them.
    pub fn may_overlap(&self, payload_bytes: usize) -> bool {
        let Some(oldest) = self.flights.front() else { return false };
        if self.flights.len() >= self.storage.pace().writes_max || self.refused.is_some() || self.is_stopping {
            return false;
        }
        let padded = padded_group_bytes(payload_bytes);
        let in_flight: usize = self.flights.iter().map(GroupHeader::padded_bytes).sum();
        // A segment's first write has the volume to itself, because recovery relies on its first block.
        oldest.block > 1 && self.segments.fits_active(padded as u64) && in_flight + padded <= OVERLAP_BYTES_MAX
    }

    /// Lets no further group overlap another, because the log is about to be closed. Returns true once a start would find at
    /// most one group in doubt. Otherwise that start writes a segment of version 3.
    pub fn end_overlaps(&mut self) -> bool {
        self.is_stopping = true;
        !self.has_overlapped
    }

    /// How the volume is best written to now.
    pub fn pace(&self) -> Pace {
        self.storage.pace()
    }

    /// See [`Storage::set_watched`].
    pub fn set_watched(&mut self, is_watched: bool) {
        self.storage.set_watched(is_watched);
    }

    /// Starts writing an empty group, so that the last durable group has a successor and recovery can detect damage to
    /// it. Call this when the log is idle and before closing it. Returns `None` if no closing group is needed, a group
    /// is in flight, or the open group has records.
    ///
    /// # Errors
    /// As [`Log::submit`].
    pub fn close_group(&mut self, stamp: &Stamp) -> Result<Option<Submitted>, SubmitError> {
        self.check_poison()?;
        if self.open.records() == 0 && self.wants_closing { self.start_group(stamp, false) } else { Ok(None) }
    }

    /// Returns each group once, when it and all earlier groups have become durable: publish its records, then reply. The
    /// group stays readable until the next submit. Never blocks. [`Log::wake_fd`] may not signal again for a further group that
    /// is durable already.
    ///
    /// # Errors
    /// If a write or sync has ever failed. Lack of space, which a copy-on-write file system can report even for a
    /// prepared segment, is not a failure: the group stays in flight and [`Log::shortage`] returns the cause.
    pub fn poll(&mut self) -> Result<Option<Group<'_>>, Poisoned> {
        self.step(Wait::No, true)
    }

    /// Like [`Log::poll`], but waits for the oldest group in flight. If the open group lacks a segment, waits for a background
    /// job to finish and returns `None`: submit again.
    ///
    /// # Errors
    /// As [`Log::poll`], and if the disk has no space for the group for some seconds.
    pub fn wait(&mut self) -> Result<Option<Group<'_>>, Poisoned> {
        self.wait_at_most(FULL_DISK_ATTEMPTS, false)
    }

    /// As [`Log::wait`], but returns `None` and leaves the group in flight while the disk has no space for it.
    ///
    /// # Errors
    /// As [`Log::poll`].
    pub fn wait_unless_full(&mut self) -> Result<Option<Group<'_>>, Poisoned> {
        // The second attempt has the storage's reserve.
        self.wait_at_most(2, true)
    }

    fn wait_at_most(&mut self, attempts: u32, keeps_trying: bool) -> Result<Option<Group<'_>>, Poisoned> {
        for attempt in 1..=attempts {
            if self.step(Wait::Yes, keeps_trying || attempt < attempts)?.is_some() {
                return Ok(self.durable_group());
            }
            if self.refused.is_none() {
                break;
            }
        }
        Ok(None)
    }

    /// Becomes readable when [`Log::poll`] or [`Log::image_saved`] has a result; suits edge-triggered pollers. `None`
    /// if the storage completes everything immediately: then poll after each submit.
    ///
    /// The kernel may interrupt a poller on this thread (`EINTR`) to finish a write. Poll the log then too.
    pub fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        self.storage.wake_fd()
    }

    /// Saves an image of the state up to and including record `covers`, in the background. `content` writes the state
    /// from an immutable view. Afterwards, surplus images are removed and obsolete segments are recycled.
    ///
    /// # Errors
    /// If another image is being written, `covers` is not durable, or an image already covers it.
    pub fn save_image(&mut self, covers: Lsn, content: Content) -> Result<(), SaveError> {
        self.check_poison()?;
        self.images.start(covers, self.durable)?;
        let header = self.image_header(covers);
        let file = FileName::Image(covers.0);
        self.storage.start(Job::Save { file, content: Box::new(move |out| header.write(out, content)) });
        Ok(())
    }

    /// Bytes of the groups after the newest image, including those of earlier runs. Starting an image resets the count.
    pub fn bytes_since_image(&self) -> u64 {
        self.images.backlog_bytes()
    }

    /// Whether an image is due, given an interval of `every_bytes` of log. Takes constant time.
    ///
    /// An image is due early if many short runs have each left a segment, or if recovery read segments from a version
    /// that trusted the page cache. After a failed image the interval is one eighth. Returns false while an image is
    /// being written or the newest one covers every durable record.
    pub fn wants_image(&self, every_bytes: u64) -> bool {
        self.images.is_due(self.durable, every_bytes)
    }

    /// Writes the state up to the last durable record to `out`, byte for byte as an image file; `content` writes the state.
    ///
    /// # Errors
    /// Any error of `out` or `content`.
    pub fn write_image(
        &self,
        out: &mut dyn io::Write,
        content: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> io::Result<()> {
        self.image_header(self.durable).write(out, content)
    }

    /// As [`Log::write_image`] for the records that are durable now, to be called later or on another thread.
    pub fn image_writer(&self) -> ImageWriter {
        let header = self.image_header(self.durable);
        Box::new(move |out, content| header.write(out, |out| out.write_all(content)))
    }

    /// For an owner whose state advances without writes: counts records as one group, and has later images cover them and
    /// be dated at least at this time. Nothing may be appended afterwards.
    #[inline]
    pub fn note_unlogged(&mut self, records: u64, time_ms: u64) {
        self.latest_time_ms = self.latest_time_ms.max(time_ms);
        self.unlogged += records;
        self.stats.records += records;
        self.stats.groups += u64::from(records > 0);
    }

    fn image_header(&self, durable: Lsn) -> ImageHeader {
        let (stamp, covers) = (self.stamp.unwrap_or_default(), durable.plus(self.unlogged));
        ImageHeader { store: self.store, covers, token: stamp.token, created_ms: self.latest_time_ms }
    }

    /// The length of segments that suits the volume, if that is less than [`Options::segment_bytes`]. For a growing log
    /// the length changes with the free space.
    #[inline]
    pub fn segment_bytes_for_volume(&self) -> Option<u64> {
        match (self.bytes_for_volume, self.segments.limited_bytes()) {
            (Some(for_size), Some(for_free_space)) => Some(for_size.min(for_free_space)),
            (for_size, for_free_space) => for_size.or(for_free_space),
        }
    }

    /// The log's storage.
    pub fn storage(&self) -> &S {
        &self.storage
    }

    /// 64 random bits; see [`Storage::random`].
    pub fn random(&mut self) -> u64 {
        self.storage.random()
    }

    /// Returns the result of each [`Log::save_image`] once. Never blocks.
    pub fn image_saved(&mut self) -> Option<Result<Lsn, ImageFailed>> {
        self.maintain(Wait::No);
        self.images.take_result()
    }

    /// Waits until the image that is being written is saved.
    ///
    /// # Errors
    /// If it could not be written.
    pub fn wait_for_image(&mut self) -> Result<(), ImageFailed> {
        while self.images.is_saving() && self.maintain(Wait::Yes) {}
        self.images.take_result().map_or(Ok(()), |saved| saved.map(|_| ()))
    }

    /// The largest payload of one record.
    pub fn record_bytes_max(&self) -> usize {
        self.options.record_bytes_max()
    }

    /// Record bytes at which the open group is full.
    pub fn group_bytes_max(&self) -> usize {
        self.options.group_payload_bytes_max()
    }

    /// The stamp of the last group written; `None` in a new log.
    pub fn last_stamp(&self) -> Option<Stamp> {
        self.stamp
    }

    /// The greatest commit time in the log, in ms since the Unix epoch. A group that is submitted with a lower one gets this one.
    pub fn latest_time_ms(&self) -> u64 {
        self.latest_time_ms
    }

    /// Digest of the last group that was written, durable or not.
    pub fn written_digest(&self) -> Digest {
        if self.flights.is_empty() && self.poisoned.is_none() { self.durable_digest } else { self.chain_digest }
    }

    /// The sequencer ID of the directory.
    pub fn store(&self) -> SequencerId {
        self.store
    }

    /// The last record appended.
    pub fn appended(&self) -> Lsn {
        self.open.last()
    }

    /// The last record that is durable.
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// Records in the open group.
    pub fn open_len(&self) -> u32 {
        self.open.records()
    }

    /// Bytes of the records in the open group.
    pub fn open_bytes(&self) -> usize {
        self.open.payload_bytes()
    }

    /// Whether a group is in flight.
    pub fn is_in_flight(&self) -> bool {
        !self.flights.is_empty()
    }

    /// Whether a closing group is due if no record arrives. False while no segment can take it, so that the caller does
    /// not spin; [`Log::wake_fd`] signals when one is ready.
    pub fn wants_closing(&self) -> bool {
        self.wants_closing && self.segments.has_place(padded_group_bytes(0) as u64)
    }

    /// Digest of the last durable group. Through the chain it covers the whole log.
    pub fn digest(&self) -> Digest {
        self.durable_digest
    }

    /// Whether durable records outlive the process and a power cut: not in memory, and not on lossy storage.
    pub fn is_durable(&self) -> bool {
        self.storage.is_durable()
    }

    /// Describes the I/O engine, the sync method and the reason for choosing them, for the operator.
    pub fn write_path(&self) -> String {
        self.storage.write_path()
    }

    /// The error that currently prevents preparing a segment, if any. The segments that are already prepared remain:
    /// 128 MiB by default. A growing log has less, and keeps the last of them for a restart. A caller that now refuses
    /// new work keeps that space for accepted work and for a restart, and so avoids [`AppendError::DiskFull`].
    ///
    /// On a copy-on-write file system also: the disk has no space for the group in flight, or for the storage's reserve.
    pub fn shortage(&self) -> Option<&std::io::Error> {
        let shortage = self.refused.as_ref().or(self.segments.shortage()).map(AsRef::as_ref);
        shortage.or_else(|| self.storage.lacks_reserve().then_some(&self.no_reserve))
    }

    /// The [`Log::shortage`] if its cause is not lack of space but, for example, an I/O error. Freeing space will not end it.
    pub fn segment_failure(&self) -> Option<&std::io::Error> {
        self.shortage().filter(|error| !is_out_of_space(error))
    }

    /// Counters.
    pub fn stats(&self) -> Stats {
        let (segments_used, segments_ready) = self.segments.counts();
        let segment_shortage = self.shortage().is_some();
        Stats { segments_used, segments_ready, segment_shortage, ..self.stats.clone() }
    }

    fn check_poison(&self) -> Result<(), Poisoned> {
        self.poisoned.clone().map_or(Ok(()), Err)
    }

    fn start_group(&mut self, stamp: &Stamp, overlaps: bool) -> Result<Option<Submitted>, SubmitError> {
        if let Some(newest) = self.stamp.map(|stamp| stamp.token).filter(|newest| *newest > stamp.token) {
            return Err(SubmitError::OldToken { token: stamp.token, newest });
        }
        if self.is_in_flight() && !(overlaps && self.buffers.ensure_free()) {
            return Ok(None);
        }
        self.maintain(Wait::No);
        let padded = padded_group_bytes(self.open.payload_bytes());
        let Some(place) = self.segments.place(padded as u64, self.open.first(), &mut self.storage) else {
            return Ok(None);
        };
        self.latest_time_ms = self.latest_time_ms.max(stamp.commit_time_ms);
        self.images.note_group(padded as u64);
        Ok(Some(self.write_open(&place, &Stamp { commit_time_ms: self.latest_time_ms, ..*stamp })))
    }

    /// Closes the open group, hands it to the storage, and opens a free buffer.
    fn write_open(&mut self, place: &Place, stamp: &Stamp) -> Submitted {
        let (next_buffer, before) = self.buffers.take();
        let origin = Origin { store: self.store, segment: place.segment, salt: place.salt };
        let flags = SegmentFlags { is_confirmed: self.storage.has_page_cache(), ..SegmentFlags::default() };
        let oldest = self.flights.front().filter(|_| self.storage.pace().bug != Some(OverlapBug::Unmarked));
        let overlap = oldest.map_or(0, |oldest| (place.offset / BLOCK_BYTES as u64) as u32 - oldest.block);
        let (header, range) = self.open.seal(origin, place, stamp, self.chain_digest, flags, overlap);
        let offset = if range.start == 0 { 0 } else { place.offset };
        let buffer = self.open.hand_over(next_buffer, before);
        let bytes = range.len() as u64;
        self.storage.write(SegmentWrite { segment: place.segment, offset, buffer, range });
        self.flights.push_back(header);
        self.newest_overlaps = overlap > 0;
        self.has_overlapped |= self.newest_overlaps;
        self.chain_digest = header.digest;
        self.stamp = Some(*stamp);
        self.stats.written_bytes += bytes;
        Submitted { first: header.first, last: header.last(), bytes }
    }

    fn step(&mut self, wait: Wait, may_retry: bool) -> Result<Option<Group<'_>>, Poisoned> {
        self.check_poison()?;
        let Some(written) = self.poll_storage(wait) else { return Ok(None) };
        let written = match written {
            Err(error) if may_retry && is_out_of_space(&error) && self.storage.retry_write() => {
                self.refused = Some(Arc::new(error));
                return Ok(None);
            }
            written => written,
        };
        self.refused = None;
        let header = self.flights.pop_front().expect("a write ended that was not in flight");
        match written {
            Ok(buffer) => {
                self.buffers.put_durable(buffer, header);
                self.on_durable(&header);
                Ok(self.durable_group())
            }
            Err(error) => {
                let offset = u64::from(header.block) * BLOCK_BYTES as u64;
                let poisoned = Poisoned { segment: header.segment, offset, error: Arc::new(error) };
                self.poisoned = Some(poisoned.clone());
                // No later group counts, even if it reaches the disk.
                self.flights.clear();
                Err(poisoned)
            }
        }
    }

    /// Collects all results from the storage, and returns that of the write.
    fn poll_storage(&mut self, wait: Wait) -> Option<std::io::Result<Buffer>> {
        let in_flight = self.is_in_flight();
        let padded = padded_group_bytes(self.open.payload_bytes()) as u64;
        let lacks_segment = !in_flight && self.open.records() > 0 && !self.segments.has_place(padded);
        let mut written = if in_flight { self.storage.written(wait) } else { None };
        let any_finished = self.maintain(if lacks_segment { wait } else { Wait::No });
        // Not clearing the signal while a write is in flight and nothing has finished saves a system call per turn.
        if any_finished || written.is_some() || !in_flight {
            self.storage.clear_wake();
            // A result that arrived between the check and the clearing has lost its signal.
            if in_flight && written.is_none() {
                written = self.storage.written(Wait::No);
            }
            if self.take_finished(Wait::No) {
                self.maintain(Wait::No);
            }
        }
        written
    }

    fn on_durable(&mut self, header: &GroupHeader) {
        assert!(header.last() >= self.durable, "durable went from {} back to {}", self.durable, header.last());
        self.durable = header.last();
        self.durable_digest = header.digest;
        self.assert_order();
        self.wants_closing = header.records > 0;
        self.has_overlapped &= self.newest_overlaps;
        if header.records > 0 {
            self.stats.groups += 1;
            self.stats.records += u64::from(header.records);
            self.stats.payload_bytes += u64::from(header.payload_bytes);
        } else {
            self.stats.closing_groups += 1;
        }
        self.segments.on_durable(&mut self.storage);
    }

    fn assert_order(&self) {
        let (durable, appended) = (self.durable, self.appended());
        assert!(durable <= appended, "durable {durable} passed appended {appended}");
    }

    /// The last durable group of this process, until the next submit.
    pub fn durable_group(&self) -> Option<Group<'_>> {
        self.buffers.durable_group()
    }

    /// Collects finished background jobs and starts those that are due. Returns whether any had finished.
    fn maintain(&mut self, wait: Wait) -> bool {
        let any = self.take_finished(wait);
        if any {
            while self.take_finished(Wait::No) {}
        }
        self.segments.top_up(&mut self.storage);
        any
    }

    fn take_finished(&mut self, wait: Wait) -> bool {
        let Some(finished) = self.storage.finished(wait) else { return false };
        match finished {
            Finished::Prepared { segment, result } => self.segments.on_prepared(segment, result, &mut self.storage),
            Finished::Saved { file: _, result } => self.on_saved(result),
            Finished::Untidy { .. } => self.stats.untidy_files += 1,
        }
        true
    }

    fn on_saved(&mut self, result: std::io::Result<u64>) {
        if self.images.finish(result, &mut self.storage) {
            self.stats.images_saved += 1;
            self.cover();
        }
    }

    /// Marks the log up to the oldest kept image as obsolete.
    fn cover(&mut self) {
        if let Some(oldest) = self.images.oldest_kept() {
            self.segments.cover(oldest);
        }
    }
}
