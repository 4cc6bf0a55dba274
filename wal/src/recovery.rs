//! Recovery: finds the newest valid image, the groups after it, and the end of the log.
//!
//! The last valid group is followed by one of three things:
//!
//! - Nothing of this file generation: the log ends there.
//! - An incomplete group without a successor: a torn write. It was never acknowledged, and is discarded together with the
//!   groups that were written while it was in flight.
//! - An incomplete group with a *successor*, whose header says that the group was durable: damage. The directory is refused.
//!
//! A log that has lost its end looks like the first two, unless there is [evidence](crate::loss) of the loss.
//!
//! Recovery overwrites and erases nothing. The next group goes to a new segment, whose header records where this one
//! ended. That end is final, whatever bytes follow it. The exception is an unfinished copy of the last groups: see
//! [`crate::chain`].

use std::io;
use std::sync::Arc;

use crate::backlog::{Backlog, SHORT_SEGMENTS_MAX};
use crate::chain::{take_superseded, take_unfinished_copies};
use crate::error::{ForeignReason, OpenError, Successor};
use crate::field::{BLOCK_BYTES, u64_at};
use crate::file_name::FileName;
use crate::group::{Digest, Fault, GROUP_HEADER_BYTES, GroupHeader, Stamp, digest};
use crate::identity::{Origin, SequencerId, Unreadable};
use crate::image::{ImageHeader, image_created_ms};
use crate::loss::Loss;
use crate::lsn::Lsn;
use crate::options::Options;
use crate::ownership::{io_error, newer, other_sequencer};
use crate::recovered::{BadImage, Cut, Extent, Image, OwnedGroup, Recovered, copy_bytes};
use crate::segment::{FirstBlock, SegmentHeader};
use crate::segment_sizes::SegmentSizes;
use crate::storage::{FETCH_BYTES, FileBytes, Files, Listing, OverlapBug};
use crate::tail_check::{Proof, TailCheck, TailChecks};
use crate::verification::{fetch_group, verify_fetching};

/// Where the log ends.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Tail {
    /// The last segment in use and the end of its groups; both 0 in a new log.
    pub segment: u64,
    pub end: u32,
    /// The record that comes next.
    pub next: Lsn,
    /// Digest of the last group.
    pub digest: Digest,
    /// Digest of the last group, or of its original if it is a copy.
    pub original_digest: Digest,
    /// Stamp of the last group.
    pub stamp: Option<Stamp>,
}

/// The result of recovery, from which the log resumes.
pub(crate) struct Findings {
    pub recovered: Recovered,
    pub tail: Tail,
    /// Segments in use with their first records, in order.
    pub used: Vec<(u64, Lsn)>,
    /// Number of trailing `used` segments without a complete group.
    pub empty_tail: usize,
    /// Prepared, unused segments and their lengths, in order.
    pub ready: Vec<(u64, u64)>,
    /// Files to remove.
    pub waste: Vec<FileName>,
    /// Segments with much unused space after their groups, and the offsets to truncate them to.
    pub overlong: Vec<(u64, u64)>,
    /// Valid images, in order.
    pub images: Vec<Lsn>,
    /// A segment number above all that were found.
    pub next_segment: u64,
    pub backlog: Backlog,
    /// Segments that may be removed once a group of this run is durable. Until then the segment that supersedes them may be lost.
    pub superseded: Vec<u64>,
    /// The segment and offset up to which the log is known to be on the medium: before the groups in doubt, and before
    /// the first block that was written with them or after them.
    pub proven: (u64, u32),
    /// The segments that were read include one whose writer may have built on a group that the medium lacks.
    pub has_unconfirmed: bool,
    /// Segment lengths. The maximum is the configured one, or more if the groups in doubt need more.
    pub sizes: SegmentSizes,
}

/// Recovers a directory. The segment settings decide which prepared segments are kept. The result must not be used
/// before the returned checks have passed.
pub(crate) fn recover(
    files: &mut dyn Files,
    store: SequencerId,
    listing: &Listing,
    options: &Options,
    initial_segment_bytes: Option<u64>,
    bug: Option<OverlapBug>,
    pin: Arc<()>,
) -> Result<(Findings, TailChecks), OpenError> {
    let mut images: Vec<Lsn> = listing.images().map(|(covers, _)| covers).collect();
    let (image, bad_images) = newest_image(files, store, &mut images)?;
    let covers = image.as_ref().map_or(Lsn::ZERO, |image| image.covers);
    let segments = Segments::classify(files, store, listing)?;
    let mut walk = Walk::over(files, &segments, store);
    walk.cuts_damage = options.cuts_damage;
    walk.run(covers)?;
    if bug == Some(OverlapBug::OnlyLastCopied) {
        walk.in_doubt.drain(..walk.in_doubt.len().saturating_sub(1));
    }
    let loss = walk.loss(listing, options.segment_bytes);
    let (proven, last_groups) = (walk.proven(), walk.detach_in_doubt()?);
    let Walk { extents, tail, cut, begun, tail_checks, latest_time_ms, new_bytes, .. } = walk;
    let image_ms = image.as_ref().and_then(|image| image_created_ms(&image.file));
    let latest_time_ms = latest_time_ms.max(image_ms.unwrap_or(0));
    let durable = Lsn(tail.next.0 - 1);
    if durable < covers {
        tail_checks.run()?;
        return Err(missing(files, durable.plus(1), covers));
    }
    let copy_bytes = copy_bytes(&last_groups);
    let segment_bytes = options.segment_bytes.max(copy_bytes as u64);
    let sizes = SegmentSizes::new(initial_segment_bytes, segment_bytes);
    let has_unconfirmed = segments.used.iter().rev().take(extents.len()).any(|header| !header.flags.is_confirmed);
    let mut waste: Vec<FileName> = segments.damaged.iter().map(|id| FileName::Segment(*id)).collect();
    waste.extend(segments.unfinished.iter().map(|copy| FileName::Segment(copy.origin.segment)));
    // A crash may undo the removal of a segment that was begun, and only a later segment can supersede it.
    let last_begun = segments.last_begun().max(begun.unwrap_or(0));
    let is_ready = |&&(id, bytes): &&(u64, u64)| id > last_begun && sizes.contains(bytes) && bytes >= copy_bytes as u64;
    let (ready, useless): (Vec<(u64, u64)>, Vec<_>) = segments.unused.iter().partition(is_ready);
    waste.extend(useless.iter().map(|(id, _)| FileName::Segment(*id)));
    let last_filled = last_groups.last().map(|(header, _)| header.segment);
    let empty_tail = extents.iter().rev().take_while(|extent| Some(extent.origin.segment) != last_filled).count();
    let short = extents.iter().filter(|extent| (extent.end as u64) < segment_bytes / 2).count();
    let backlog = Backlog { bytes: new_bytes, is_overdue: short >= SHORT_SEGMENTS_MAX, has_failed: false };
    let findings = Findings {
        recovered: Recovered {
            store,
            image,
            bad_images,
            cut,
            loss,
            directory: files.directory(),
            identity_note: None,
            durable,
            last_stamp: tail.stamp,
            latest_time_ms,
            extents,
            last_groups,
            _pin: pin,
        },
        tail,
        used: segments.used.iter().map(|header| (header.origin.segment, header.first)).collect(),
        empty_tail,
        ready,
        waste,
        overlong: segments.overlong(listing, segment_bytes / 4),
        images,
        next_segment: segments.greatest + 1,
        backlog,
        superseded: segments.superseded.iter().map(|header| header.origin.segment).collect(),
        proven,
        has_unconfirmed,
        sizes,
    };
    Ok((findings, tail_checks))
}

/// Verifies every group from the first segment on, including those that an image covers.
pub(crate) fn check_all(files: &mut dyn Files, store: SequencerId, listing: &Listing) -> Result<Recovered, OpenError> {
    let segments = Segments::classify(files, store, listing)?;
    let covers = segments.before_first();
    let mut walk = Walk::over(files, &segments, store);
    walk.run(covers)?;
    let Walk { extents, tail, cut, tail_checks, latest_time_ms, .. } = walk;
    tail_checks.run()?;
    let durable = Lsn(tail.next.0 - 1);
    Ok(Recovered { cut, last_stamp: tail.stamp, latest_time_ms, ..Recovered::new(store, extents, durable) })
}

/// Loads the newest valid image and removes the invalid ones from `images`. They must not count as fallbacks, because
/// the list decides which segments are recycled.
fn newest_image(
    files: &mut dyn Files,
    store: SequencerId,
    images: &mut Vec<Lsn>,
) -> Result<(Option<Image>, Vec<BadImage>), OpenError> {
    let (mut newest, mut bad) = (None, Vec::new());
    for place in (0..images.len()).rev() {
        let covers = images[place];
        let name = FileName::Image(covers.0);
        let file = files.load(name, u64::MAX).map_err(io_error(files, "read", name))?;
        match ImageHeader::read(&file) {
            Ok(header) if header.store != store => return Err(other_sequencer(files, name, header.store, store)),
            Ok(header) if header.covers == covers => newest = newest.or(Some(Image { covers, file })),
            Err(Unreadable::Version(found)) => return Err(newer(files, name, found)),
            Ok(_) | Err(Unreadable::NotOurs | Unreadable::Damaged) => {
                images.remove(place);
                bad.push(BadImage { file: files.display(name), covers });
            }
        }
    }
    Ok((newest, bad))
}

/// The segments of a directory, classified by their first blocks.
#[derive(Default)]
struct Segments {
    /// In use, in order.
    used: Vec<SegmentHeader>,
    /// Prepared and unused, with their lengths, in order.
    unused: Vec<(u64, u64)>,
    /// With an invalid first block, in order.
    damaged: Vec<u64>,
    /// Started, but not part of the log: see [`crate::chain`].
    unfinished: Vec<SegmentHeader>,
    superseded: Vec<SegmentHeader>,
    greatest: u64,
}

impl Segments {
    fn classify(files: &mut dyn Files, store: SequencerId, listing: &Listing) -> Result<Segments, OpenError> {
        let mut segments = Segments::default();
        for (name, bytes) in &listing.files {
            let FileName::Segment(id) = *name else { continue };
            segments.greatest = segments.greatest.max(id);
            let head = files.head(*name, BLOCK_BYTES).map_err(io_error(files, "read", *name))?;
            match SegmentHeader::read(&head) {
                FirstBlock::Unused => segments.unused.push((id, *bytes)),
                FirstBlock::Used(header) if header.origin.store != store => {
                    return Err(other_sequencer(files, *name, header.origin.store, store));
                }
                FirstBlock::Used(header) if header.origin.segment != id => {
                    let reason = ForeignReason::Misnamed { segment: header.origin.segment };
                    return Err(OpenError::Foreign { file: files.display(*name), reason });
                }
                FirstBlock::Used(header) => segments.used.push(header),
                FirstBlock::Unreadable(Unreadable::Version(found)) => return Err(newer(files, *name, found)),
                FirstBlock::Unreadable(_) => segments.damaged.push(id),
            }
        }
        segments.unfinished = take_unfinished_copies(files, &mut segments.used)
            .map_err(|(name, error)| io_error(files, "read", name)(error))?;
        segments.superseded = take_superseded(&mut segments.used);
        Ok(segments)
    }

    /// The last segment with a valid first block; 0 if there is none.
    fn last_begun(&self) -> u64 {
        self.unfinished.first().or(self.used.last()).map_or(0, |header| header.origin.segment)
    }

    /// Segments with a successor and more than `waste_max` unused bytes.
    fn overlong(&self, listing: &Listing, waste_max: u64) -> Vec<(u64, u64)> {
        let ends = self.used.windows(2).filter_map(|pair| {
            let (id, end) = (pair[0].origin.segment, u64::from(pair[1].previous_end));
            let of = |(name, _): &&(FileName, u64)| *name == FileName::Segment(id);
            let bytes = listing.files.iter().find(of)?.1;
            (pair[1].previous == id && bytes.saturating_sub(end) > waste_max).then_some((id, end))
        });
        ends.collect()
    }

    /// The LSN just before the last gapless run of segments.
    fn before_first(&self) -> Lsn {
        let pairs = self.used.windows(2).rev();
        let whole = pairs.take_while(|pair| pair[1].previous == pair[0].origin.segment).count();
        let first = self.used.iter().rev().nth(whole);
        first.map_or(Lsn::ZERO, |segment| Lsn(segment.first.0.saturating_sub(1)))
    }

    /// Whether the segment exists but lacks a valid header.
    fn has_no_header(&self, id: u64) -> bool {
        self.damaged.contains(&id) || self.unused.iter().any(|(unused, _)| *unused == id)
    }

    /// The files after segment `id` that may hold a torn first write: those with a damaged header, and the next unused
    /// one.
    fn maybe_begun_after(&self, id: u64) -> Vec<u64> {
        let next_unused = |id| self.unused.iter().map(|(unused, _)| *unused).find(|unused| *unused > id);
        let damaged = self.damaged.iter().copied().filter(|damaged| *damaged > id);
        let mut files: Vec<u64> = damaged.chain(next_unused(id)).chain(next_unused(self.last_begun())).collect();
        files.dedup();
        files
    }
}

struct Walk<'a> {
    files: &'a mut dyn Files,
    segments: &'a Segments,
    extents: Vec<Extent>,
    store: SequencerId,
    tail: Tail,
    /// The last group, and those that were in flight when it was written, in order. No later group proves them durable.
    in_doubt: Vec<GroupHeader>,
    /// The fault after the last complete group.
    tail_fault: Option<Fault>,
    /// The end of the first write in the last segment that has a complete one.
    first_write_end: u64,
    cut: Option<Cut>,
    /// A segment whose first write was torn.
    begun: Option<u64>,
    tail_checks: TailChecks,
    cuts_damage: bool,
    /// The last record that the image covers.
    covers: Lsn,
    /// Bytes of the groups with records after `covers`, and of their closing groups.
    new_bytes: u64,
    latest_time_ms: u64,
}

impl<'a> Walk<'a> {
    fn over(files: &'a mut dyn Files, segments: &'a Segments, store: SequencerId) -> Walk<'a> {
        Walk {
            files,
            segments,
            extents: Vec::new(),
            store,
            tail: Tail::default(),
            in_doubt: Vec::new(),
            tail_fault: None,
            first_write_end: 0,
            cut: None,
            begun: None,
            tail_checks: TailChecks::default(),
            cuts_damage: false,
            covers: Lsn::ZERO,
            new_bytes: 0,
            latest_time_ms: segments.used.iter().map(|header| header.created_ms).max().unwrap_or(0),
        }
    }

    /// Verifies all groups needed after an image that ends at `covers`.
    fn run(&mut self, covers: Lsn) -> Result<(), OpenError> {
        self.tail.next = Lsn(1);
        self.covers = covers;
        let used = &self.segments.used;
        let Some(start) = used.iter().rposition(|segment| segment.first <= covers.plus(1)) else {
            return self.run_without_start(covers);
        };
        let start = self.before_closing_groups(start, covers);
        self.tail.next = used[start].first;
        (self.tail.digest, self.tail.original_digest) = (used[start].digest, used[start].digest);
        if used[start].first == Lsn(1) && used[start].digest != Digest::default() {
            return Err(self.corrupt(used[start].origin.segment, 0, Fault::Chain, None));
        }
        let sealed = |pair: &[SegmentHeader]| (FileName::Segment(pair[0].origin.segment), pair[1].previous_end.into());
        let _reading = self.files.read_ahead(used[start..].windows(2).map(sealed).collect());
        for (index, header) in used.iter().enumerate().skip(start) {
            match used.get(index + 1) {
                Some(next) => self.sealed(header, next)?,
                None => self.last(header)?,
            }
        }
        self.check_after_end()
    }

    /// Moves the start back while the segment begins exactly after the image and its predecessor exists. The
    /// predecessor may end with closing groups, which no image covers. They hold the latest stamp if this segment's
    /// first group is torn.
    fn before_closing_groups(&self, mut start: usize, covers: Lsn) -> usize {
        let used = &self.segments.used;
        // Consecutive runs may each have left such a segment.
        while start > 0 && used[start].first == covers.plus(1) && used[start].previous == used[start - 1].origin.segment
        {
            start -= 1;
        }
        start
    }

    fn run_without_start(&mut self, covers: Lsn) -> Result<(), OpenError> {
        let first_used = self.segments.used.first();
        if let Some(damaged) = self.segments.damaged.first()
            && (covers > Lsn::ZERO || first_used.is_some())
        {
            return Err(self.corrupt(*damaged, 0, Fault::SegmentHeader, None));
        }
        match first_used {
            Some(segment) => Err(missing(self.files, covers.plus(1), Lsn(segment.first.0 - 1))),
            None if covers > Lsn::ZERO => Err(missing(self.files, covers, covers)),
            None => self.check_after_end(),
        }
    }

    /// Verifies a segment with a successor: every byte up to its end was durable.
    fn sealed(&mut self, header: &SegmentHeader, next: &SegmentHeader) -> Result<(), OpenError> {
        let (id, next_id) = (header.origin.segment, next.origin.segment);
        let chain = Fault::SegmentChain { previous: next.previous, previous_end: next.previous_end };
        let end = next.previous_end as usize;
        let follows = Successor { file: self.files.display(FileName::Segment(next_id)), offset: 0 };
        if next.previous != id && self.segments.has_no_header(next.previous) {
            return Err(self.corrupt(next.previous, 0, Fault::SegmentHeader, Some(follows)));
        }
        if next.previous != id || end < BLOCK_BYTES || !end.is_multiple_of(BLOCK_BYTES) {
            return Err(self.corrupt(next_id, 0, chain, None));
        }
        let bytes = self.load_lazily(id, end as u64)?;
        let (reached, fault) = self.groups(header, &bytes, end)?;
        if let Some(fault) = fault {
            return Err(self.corrupt(id, reached, fault, Some(follows)));
        }
        if next.first != self.tail.next || next.digest != self.tail.digest {
            return Err(self.corrupt(next_id, 0, chain, None));
        }
        self.extents.push(Extent { bytes: Arc::new(bytes.into_fetched()), end, origin: header.origin });
        Ok(())
    }

    /// Verifies the segment that was being written.
    fn last(&mut self, header: &SegmentHeader) -> Result<(), OpenError> {
        let id = header.origin.segment;
        let name = FileName::Segment(id);
        // Waits for a write that a killed process may still have in flight. This does not prove the last group durable:
        // after a failed sync the kernel treats the pages as clean.
        self.files.sync(name).map_err(io_error(self.files, "sync", name))?;
        let bytes = Arc::new(self.load_lazily(id, u64::MAX)?);
        let (reached, fault) = self.groups(header, &bytes, bytes.len())?;
        let end = reached as usize;
        if header.flags.is_copy() && !header.flags.has_first_write(end) {
            return Err(self.changed(id, end));
        }
        self.tail_fault = fault;
        if let Some(fault) = fault {
            if !self.cuts_damage {
                let place = (self.files.display(name), reached);
                self.tail_checks.push(TailCheck::new(
                    Proof::Generation(header.origin),
                    bytes.clone(),
                    end,
                    place,
                    fault,
                ));
            }
            if was_begun(&bytes[end..], header.origin) {
                let records = GroupHeader::read(&bytes, end, header.origin).map_or(0, |header| header.records);
                self.cut = Some(Cut { file: self.files.display(name), offset: reached, records, fault });
            }
        }
        self.extents.push(Extent { bytes, end, origin: header.origin });
        Ok(())
    }

    /// Verifies groups up to `end`. Returns the offset reached, and the fault there if it is before `end`.
    ///
    /// Each group is fetched just before it is verified, so that the disk reads ahead meanwhile.
    fn groups(
        &mut self,
        header: &SegmentHeader,
        bytes: &FileBytes,
        end: usize,
    ) -> Result<(u64, Option<Fault>), OpenError> {
        let tail = &mut self.tail;
        let mut fetched = 0;
        let fetch_to = |needed: usize| {
            if needed > fetched {
                let from = std::mem::replace(&mut fetched, needed.next_multiple_of(FETCH_BYTES));
                bytes.fetch(from..fetched)?;
            }
            Ok(())
        };
        let verified = verify_fetching(header.origin, bytes, end, (tail.next, tail.digest), fetch_to, |at, group| {
            (tail.next, tail.digest, tail.stamp) = (group.next(), group.digest, Some(group.stamp));
            tail.original_digest =
                header.flags.copy_of.filter(|_| header.flags.ends_first_write(group)).unwrap_or(group.digest);
            if header.flags.ends_first_write(group) {
                self.first_write_end = (at + group.padded_bytes()) as u64;
            }
            let proven_block = GroupHeader::proven_block(bytes, at);
            self.in_doubt.retain(|earlier| earlier.segment == group.segment && earlier.block >= proven_block);
            self.in_doubt.push(*group);
            self.latest_time_ms = self.latest_time_ms.max(group.stamp.commit_time_ms);
            if group.last() > self.covers {
                self.new_bytes += group.padded_bytes() as u64;
            }
        });
        let (reached, fault) =
            verified.map_err(io_error(self.files, "read", FileName::Segment(header.origin.segment)))?;
        tail.segment = header.origin.segment;
        tail.end = u32::try_from(reached).expect("a segment within its limit");
        Ok((reached as u64, fault))
    }

    /// Checks the files that may have been written after the apparent end.
    fn check_after_end(&mut self) -> Result<(), OpenError> {
        let segments = self.segments;
        for copy in &segments.unfinished {
            // Its write began when everything before the original was durable.
            if (self.tail.segment, self.tail.end) < (copy.previous, copy.previous_end) {
                return Err(self.ends_early(copy.origin.segment, 0));
            }
        }
        segments.unfinished.iter().chain(&segments.superseded).try_for_each(|header| self.check_skipped(header))?;
        let files = self.segments.maybe_begun_after(self.tail.segment);
        files.into_iter().try_for_each(|id| self.check_headerless(id))
    }

    /// A segment outside the log may hold its first write, and torn writes after it. If it holds more, skipping it
    /// would lose acknowledged records.
    fn check_skipped(&mut self, header: &SegmentHeader) -> Result<(), OpenError> {
        let SegmentHeader { origin, first, digest, previous, previous_end, .. } = *header;
        let name = FileName::Segment(origin.segment);
        let bytes = Arc::new(self.load_lazily(origin.segment, u64::MAX)?);
        // The tail check fetches the rest.
        let fetch_to = |needed| bytes.fetch(0..needed);
        fetch_group(&bytes, BLOCK_BYTES, origin, fetch_to).map_err(io_error(self.files, "read", name))?;
        let group_bytes =
            GroupHeader::read(&bytes, BLOCK_BYTES, origin).map_or(BLOCK_BYTES, |group| group.padded_bytes());
        let first_write_end = (BLOCK_BYTES + group_bytes).max(header.flags.copy_end as usize);
        let verified = verify_fetching(origin, &bytes, first_write_end, (first, digest), fetch_to, |_, _| {});
        let (end, fault) = verified.map_err(io_error(self.files, "read", name))?;
        // The original is gone too, so the loss is reported.
        if let Some(fault) = fault.filter(|_| header.flags.is_copy() && digest == self.tail.digest) {
            // The original was in the directly preceding segment, which is truncated only after the copy is durable.
            let is_cut = |last: &Extent| (last.origin.segment, last.bytes.len()) == (previous, previous_end as usize);
            if origin.segment == previous + 1 && self.extents.last().is_some_and(is_cut) && header.flags.copies_records
            {
                return Err(self.corrupt(origin.segment, end as u64, fault, None));
            }
            let records = GroupHeader::read(&bytes, BLOCK_BYTES, origin).map_or(0, |group| group.records);
            self.cut = Some(Cut { file: self.files.display(name), offset: BLOCK_BYTES as u64, records, fault });
        }
        let fault = fault.unwrap_or(Fault::SegmentChain { previous, previous_end });
        let place = (self.files.display(name), BLOCK_BYTES as u64);
        self.tail_checks.push(TailCheck::new(Proof::Generation(origin), bytes, end, place, fault));
        Ok(())
    }

    /// Checks a segment without a valid header. Its first write holds the header, and started only after all earlier
    /// groups were durable. So its first group must continue the log or copy its end, and a successor of that group proves
    /// that the header was once valid.
    fn check_headerless(&mut self, id: u64) -> Result<(), OpenError> {
        let name = FileName::Segment(id);
        self.files.sync(name).map_err(io_error(self.files, "sync", name))?;
        let head = self.files.head(name, 2 * BLOCK_BYTES).map_err(io_error(self.files, "read", name))?;
        let first = GroupHeader::read_any_salt(&head, BLOCK_BYTES, self.store, id);
        let bytes = Arc::new(self.load_lazily(id, u64::MAX)?);
        let (proof, place) = (Proof::AnyGeneration(self.store, id), (self.files.display(name), 0));
        self.tail_checks.push(TailCheck::new(proof, bytes, BLOCK_BYTES, place, Fault::SegmentHeader));
        let is_copy = |group: GroupHeader| {
            group.first < self.tail.next || self.in_doubt.last().is_some_and(|last| last.previous == group.previous)
        };
        if first.is_some_and(is_copy) {
            self.begun = self.begun.max(Some(id));
            return Ok(());
        }
        // The log may end in a copy that was completed late, after a further start had copied the successor of the original.
        let last_digests = [self.tail.digest, self.tail.original_digest];
        if first.is_some_and(|group| group.first != self.tail.next || !last_digests.contains(&group.previous)) {
            return Err(self.ends_early(id, BLOCK_BYTES as u64));
        }
        if first.is_some() || self.segments.damaged.contains(&id) {
            let file = self.files.display(name);
            let records = first.map_or(0, |group| group.records);
            self.cut = Some(Cut { file, offset: 0, records, fault: Fault::SegmentHeader });
            self.begun = self.begun.max(Some(id));
        }
        Ok(())
    }

    /// Evidence that the log went on after the end that the walk has found. `segment_bytes` is the configured length.
    fn loss(&self, listing: &Listing, segment_bytes: u64) -> Option<Loss> {
        let (files, segments) = (&*self.files, self.segments);
        let bytes_of = |segment| listing.bytes_of(FileName::Segment(segment));
        let in_last_segment = || {
            let (header, bytes) = (segments.used.last()?, bytes_of(self.tail.segment));
            // An unfinished copy is a successor. `check_skipped` has judged whether it held records.
            let is_successor = |copy: &SegmentHeader| {
                (copy.previous, u64::from(copy.previous_end)) == (self.tail.segment, bytes)
                    && !copy.flags.copies_records
            };
            let has_configured_length = header.prepared_bytes.is_none() && bytes == segment_bytes;
            if has_configured_length || segments.unfinished.iter().any(is_successor) {
                return None;
            }
            Loss::in_last_segment(files, header, (bytes, self.tail_fault), self.first_write_end)
        };
        let in_unfinished_copy = |copy: &SegmentHeader| {
            let (segment, bytes) = (copy.origin.segment, bytes_of(copy.origin.segment));
            let is_short = copy.prepared_bytes.is_some_and(|prepared| bytes < prepared.into());
            if is_short {
                Some(Loss::short_segment(files, segment, bytes))
            } else {
                Loss::in_stub(files, segment, bytes)
            }
        };
        let in_next_file = || {
            // Segments are used in order, so no file after an unused one can have had groups.
            let next = segments.damaged.iter().copied().find(|damaged| *damaged > self.tail.segment)?;
            let follows_unused = segments.unused.iter().any(|(unused, _)| (self.tail.segment..next).contains(unused));
            Loss::in_stub(files, next, bytes_of(next)).filter(|_| !follows_unused)
        };
        segments
            .unfinished
            .iter()
            .find_map(in_unfinished_copy)
            .or_else(in_next_file)
            .or_else(in_last_segment)
            .or_else(|| Loss::in_notes(files, listing, self.tail.segment))
    }

    /// See [`Findings::proven`].
    fn proven(&self) -> (u64, u32) {
        let in_doubt = match self.in_doubt.first() {
            Some(group) if group.block > 1 => return (group.segment, group.block * BLOCK_BYTES as u32),
            Some(group) => Some(group.segment),
            None => self.extents.first().map(|extent| extent.origin.segment),
        };
        let header = self.segments.used.iter().find(|header| Some(header.origin.segment) == in_doubt);
        header.map_or((0, 0), |header| (header.previous, header.previous_end))
    }

    /// Moves the groups in doubt from their extent to the heap, and verifies the copies.
    fn detach_in_doubt(&mut self) -> Result<Vec<OwnedGroup>, OpenError> {
        let Some(first) = self.in_doubt.first() else { return Ok(Vec::new()) };
        let extent = self.extents.iter_mut().rfind(|extent| extent.origin.segment == first.segment);
        let extent = extent.expect("the extent of a group that was read");
        extent.end = first.block as usize * BLOCK_BYTES;
        let bytes = Arc::clone(&extent.bytes);
        let detach = |header: &GroupHeader| {
            let offset = header.block as usize * BLOCK_BYTES;
            let payload = bytes[offset + GROUP_HEADER_BYTES..][..header.payload_bytes as usize].to_vec();
            if digest(&bytes[offset..], &payload) != header.digest {
                return Err(self.changed(header.segment, offset));
            }
            Ok((*header, payload))
        };
        self.in_doubt.iter().map(detach).collect()
    }

    /// A group that existed in the page cache alone was evicted between two readings. The next start reads the medium.
    fn changed(&self, segment: u64, offset: usize) -> OpenError {
        let error = io::Error::other(format!("the group at byte {offset} changed while it was read"));
        io_error(self.files, "read", FileName::Segment(segment))(error)
    }

    /// The error for bytes at `offset` of `segment` that prove that the log continued after its apparent end.
    fn ends_early(&self, segment: u64, offset: u64) -> OpenError {
        let successor = Successor { file: self.files.display(FileName::Segment(segment)), offset };
        let fault = self.tail_fault.unwrap_or(Fault::EndOfFile);
        self.corrupt(self.tail.segment, u64::from(self.tail.end), fault, Some(successor))
    }

    fn load_lazily(&mut self, id: u64, bytes_max: u64) -> Result<FileBytes, OpenError> {
        let name = FileName::Segment(id);
        self.files.load_lazily(name, bytes_max).map_err(io_error(self.files, "read", name))
    }

    fn corrupt(&self, segment: u64, offset: u64, fault: Fault, successor: Option<Successor>) -> OpenError {
        OpenError::Corrupt { file: self.files.display(FileName::Segment(segment)), offset, fault, successor }
    }
}

/// Whether `bytes` starts with part of a write of this file generation.
fn was_begun(bytes: &[u8], origin: Origin) -> bool {
    bytes.len() >= BLOCK_BYTES && GroupHeader::has_magic(bytes) && u64_at(bytes, 40) == origin.salt
}

fn missing(files: &dyn Files, first: Lsn, last: Lsn) -> OpenError {
    OpenError::Missing { directory: files.directory(), first, last }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DiskOptions, DiskStorage, Log};

    /// Truncates one segment once it is mapped. A page past the end raises `SIGBUS`, like one on a bad sector.
    struct BadSector {
        files: DiskStorage,
        file: FileName,
        from: u64,
    }

    impl Files for BadSector {
        fn display(&self, file: FileName) -> String {
            self.files.display(file)
        }

        fn directory(&self) -> String {
            self.files.directory()
        }

        fn list(&mut self) -> io::Result<Listing> {
            self.files.list()
        }

        fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
            self.files.load(file, bytes_max)
        }

        fn load_lazily(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
            let bytes = self.files.load_lazily(file, bytes_max)?;
            if file == self.file {
                std::fs::File::options().write(true).open(self.display(file))?.set_len(self.from)?;
            }
            Ok(bytes)
        }

        fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
            self.files.head(file, bytes)
        }

        fn sync(&mut self, file: FileName) -> io::Result<()> {
            self.files.sync(file)
        }
    }

    #[test]
    fn unreadable_page_within_a_group_is_an_error_with_offset() {
        let options = Options { segment_bytes: 6 << 20, ..Options::default() };
        // A sealed segment and the last one, each with one group of three parts.
        for (segment, from) in [(1, 1 << 20), (1, 9 << 19), (2, 9 << 19)] {
            let directory = tempfile::tempdir().unwrap();
            let disk = || DiskStorage::new(directory.path(), DiskOptions::default());
            let (mut log, Recovered { store, .. }) = Log::open(disk(), options.clone()).unwrap();
            for _ in 0..2 {
                log.append(1, &vec![7; 5 << 20]).unwrap();
                while log.durable() < log.appended() {
                    log.submit(&Stamp::default()).unwrap();
                    log.wait().unwrap();
                }
            }
            drop(log);
            let mut files = BadSector { files: disk(), file: FileName::Segment(segment), from };
            let listing = files.list().unwrap();
            let error = recover(&mut files, store, &listing, &options, None, None, Arc::new(())).err().unwrap();
            let OpenError::Io { file, source, .. } = &error else { panic!("{error}") };
            assert_eq!(*file, files.display(files.file));
            assert!(source.to_string().starts_with(&format!("unreadable at byte {from}: ")), "{source}");
        }
    }
}
