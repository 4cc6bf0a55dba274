//! Reads an archive: finds its gapless log ranges and loads one, starting from an image.
//!
//! An archive holds only complete groups, so any fault before the end of a file is damage.

use std::sync::Arc;

use crate::chain::take_superseded;
use crate::error::OpenError;
use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::group::{Digest, Fault, Stamp};
use crate::image::{ImageFile, image_created_ms};
use crate::inspection::Inspection;
use crate::lsn::Lsn;
use crate::ownership::io_error;
use crate::recovered::{Extent, Image, Recovered};
use crate::segment::{FirstBlock, SegmentHeader, before};
use crate::storage::{Files, origin};
use crate::verification::verify_groups;

/// A gapless run of segments, and the images from which it can be replayed.
#[derive(Clone, Debug)]
pub struct LogRange {
    /// The first record.
    pub first: Lsn,
    /// The last record in a complete group.
    pub last: Lsn,
    /// When the first group was written, in ms since the Unix epoch.
    pub begun_ms: u64,
    /// The stamp of the last complete group.
    pub last_stamp: Stamp,
    /// Images in it, oldest first.
    pub images: Vec<ArchivedImage>,
    /// Bytes of its segments.
    pub bytes: u64,
    segments: Vec<SegmentHeader>,
}

/// An image in a log range. Only its header was verified, so it may be damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchivedImage {
    /// The last record whose effect it holds.
    pub covers: Lsn,
    /// When the last group before it was written, in ms since the Unix epoch.
    pub created_ms: u64,
    /// Its length.
    pub bytes: u64,
}

impl LogRange {
    /// How many segments it has.
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// The end of a segment's groups, according to its successor.
    fn end_of(&self, at: usize) -> Option<usize> {
        self.segments.get(at + 1).map(|next| next.previous_end as usize)
    }
}

impl Inspection {
    /// Whether a server has used this directory. A server leaves the file `origin` and preallocated space, whereas an
    /// archive ends with a group.
    ///
    /// # Errors
    /// If the last segment cannot be read.
    pub fn was_served(&mut self) -> Result<bool, OpenError> {
        if self.files.0.path().join(origin::NAME).exists() {
            return Ok(true);
        }
        let mut segments = self.listing.files.iter().filter(|(name, _)| matches!(name, FileName::Segment(_)));
        let Some((last, _)) = segments.next_back() else { return Ok(false) };
        let bytes = self.files.load(*last, u64::MAX).map_err(io_error(&self.files, "read", *last))?;
        let is_empty = |block: &[u8]| block.iter().all(|byte| *byte == 0);
        Ok([bytes.first_chunk::<BLOCK_BYTES>(), bytes.last_chunk()].into_iter().flatten().any(|block| is_empty(block)))
    }

    /// The gapless log ranges of an archive, in order.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn stretches(&mut self) -> Result<Vec<LogRange>, OpenError> {
        let mut stretches: Vec<LogRange> = Vec::new();
        let mut before_bytes = 0;
        // A segment with an invalid header becomes a gap; `Inspection::faults` reports it.
        let mut used = self.used()?;
        take_superseded(&mut used);
        for header in used {
            let bytes = self.listing.bytes_of(FileName::Segment(header.origin.segment));
            let goes_on = |stretch: &&mut LogRange| {
                let last = stretch.segments.last().expect("a stretch has a segment");
                header.previous == last.origin.segment && u64::from(header.previous_end) <= before_bytes
            };
            match stretches.last_mut().filter(goes_on) {
                Some(stretch) => {
                    stretch.bytes += bytes;
                    stretch.segments.push(header);
                }
                None => stretches.push(LogRange {
                    first: header.first,
                    last: before(&header),
                    begun_ms: header.created_ms,
                    last_stamp: Stamp::default(),
                    images: Vec::new(),
                    bytes,
                    segments: vec![header],
                }),
            }
            before_bytes = bytes;
        }
        for stretch in &mut stretches {
            // A run that crashed during its first write leaves a segment without groups.
            for header in stretch.segments.iter().rev() {
                let groups = self.groups(header.origin.segment)?;
                let last =
                    groups.as_ref().and_then(|groups| groups.iter().next_back().map(|(_, group)| *group.header()));
                if let Some(last) = last {
                    (stretch.last, stretch.last_stamp) = (last.last(), last.stamp);
                    break;
                }
            }
            stretch.images = self.images_between(before(&stretch.segments[0]), stretch.last)?;
        }
        Ok(stretches)
    }

    fn images_between(&mut self, first: Lsn, last: Lsn) -> Result<Vec<ArchivedImage>, OpenError> {
        let mut images = Vec::new();
        for (covers, bytes) in self.listing.images().filter(|(covers, _)| (first..=last).contains(covers)) {
            let name = FileName::Image(covers.0);
            let head = self.files.head(name, BLOCK_BYTES).map_err(io_error(&self.files, "read", name))?;
            images.extend(image_created_ms(&head).map(|created_ms| ArchivedImage { covers, created_ms, bytes }));
        }
        Ok(images)
    }

    /// An image file, every byte checked; `None` if it is damaged.
    ///
    /// # Errors
    /// If it is not there or cannot be read.
    pub fn image(&mut self, covers: Lsn) -> Result<Option<Image>, OpenError> {
        let name = FileName::Image(covers.0);
        let file = self.files.load(name, u64::MAX).map_err(io_error(&self.files, "read", name))?;
        let is_whole = ImageFile::read(&file).is_ok_and(|image| image.store == self.store && image.covers == covers);
        Ok(is_whole.then_some(Image { covers, file }))
    }

    /// Loads the groups of a range after `image`, or all of them without an image. Reads segment by segment while
    /// `goes_on`, given the commit time and commit count reached, returns true. Damage after that point is ignored.
    ///
    /// # Errors
    /// If a group is damaged, or a file cannot be read.
    pub fn read_stretch(
        &mut self,
        stretch: &LogRange,
        image: Option<Image>,
        goes_on: impl Fn(u64, u64) -> bool,
    ) -> Result<Recovered, OpenError> {
        let next = image.as_ref().map_or(stretch.first, |image| image.covers.plus(1));
        let start = stretch.segments.iter().rposition(|segment| segment.first <= next).unwrap_or(0);
        let (mut durable, mut last_stamp, mut extents) = (Lsn(next.0 - 1), None::<Stamp>, Vec::new());
        for (at, header) in stretch.segments.iter().enumerate().skip(start) {
            if last_stamp.is_some_and(|last| !goes_on(header.created_ms, last.commits)) {
                break;
            }
            let checked = self.check_segment(header, stretch.end_of(at))?;
            durable = durable.max(checked.last);
            last_stamp = checked.stamp.or(last_stamp);
            extents.push(checked.extent);
            if let Some((offset, fault)) = checked.fault {
                if checked.stamp.is_some_and(|last| !goes_on(last.commit_time_ms, last.commits)) {
                    break;
                }
                let file = self.files.display(FileName::Segment(header.origin.segment));
                return Err(OpenError::Corrupt { file, offset, fault, successor: None });
            }
        }
        let latest_time_ms = last_stamp.map_or(0, |stamp| stamp.commit_time_ms);
        Ok(Recovered { image, last_stamp, latest_time_ms, ..Recovered::new(self.store, extents, durable) })
    }

    /// Verifies every segment of an archive, and returns file, offset and fault for each damaged one.
    /// [`Inspection::images`] verifies the images.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn faults(&mut self, stretches: &[LogRange]) -> Result<Vec<(String, u64, Fault)>, OpenError> {
        let mut faults = Vec::new();
        for (name, _) in self.listing.files.clone() {
            let FileName::Segment(segment) = name else { continue };
            if !matches!(self.first_block(segment)?, FirstBlock::Used(header) if header.origin.segment == segment) {
                faults.push((self.files.display(name), 0, Fault::SegmentHeader));
            }
        }
        for stretch in stretches {
            let mut due: Option<(Lsn, Digest)> = None;
            for (at, header) in stretch.segments.iter().enumerate() {
                let file = self.files.display(FileName::Segment(header.origin.segment));
                if due.is_some_and(|due| due != (header.first, header.digest)) {
                    let (previous, previous_end) = (header.previous, header.previous_end);
                    faults.push((file.clone(), 0, Fault::SegmentChain { previous, previous_end }));
                }
                let checked = self.check_segment(header, stretch.end_of(at))?;
                due = checked.fault.is_none().then_some((checked.last.plus(1), checked.digest));
                faults.extend(checked.fault.map(|(offset, fault)| (file, offset, fault)));
            }
        }
        Ok(faults)
    }

    /// Verifies a segment up to `end`, or to the end of its file.
    fn check_segment(&mut self, header: &SegmentHeader, end: Option<usize>) -> Result<Checked, OpenError> {
        let name = FileName::Segment(header.origin.segment);
        let bytes = self.files.load(name, u64::MAX).map_err(io_error(&self.files, "read", name))?;
        let (mut last, mut digest, mut stamp) = (before(header), header.digest, None);
        let start = (header.first, header.digest);
        let end = end.unwrap_or(bytes.len());
        let (reached, fault) = verify_groups(header.origin, &bytes, end, start, |_, group| {
            (last, digest, stamp) = (group.last(), group.digest, Some(group.stamp));
        });
        let extent = Extent { bytes: Arc::new(bytes), end: reached, origin: header.origin };
        Ok(Checked { extent, last, digest, stamp, fault: fault.map(|fault| (reached as u64, fault)) })
    }
}

/// The result of verifying a segment.
struct Checked {
    extent: Extent,
    last: Lsn,
    digest: Digest,
    stamp: Option<Stamp>,
    /// The first fault and its offset.
    fault: Option<(u64, Fault)>,
}

impl Image {
    /// The whole file, as input for [`ImageFile::read`].
    pub fn file(&self) -> &[u8] {
        &self.file
    }
}
