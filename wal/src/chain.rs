//! Selects the segments that form the log from all segments with a valid first block.
//!
//! Every start copies the last groups to a new segment, whose header ends the preceding log where the originals begin.
//! Two kinds of segment are therefore not part of the log:
//!
//! - An *unfinished copy*: the header reached the disk but a group did not. Trusting the header would discard the
//!   originals, which may have been acknowledged.
//! - A *superseded* segment: it holds only the originals, or no complete group, and a later segment continues from
//!   before it.

use std::io;

use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::group::GroupHeader;
use crate::segment::SegmentHeader;
use crate::storage::Files;
use crate::verification::verify_groups;

/// Takes the unfinished copies off the end of `used`, which is in order, and returns them.
pub(crate) fn take_unfinished_copies(
    files: &mut dyn Files,
    used: &mut Vec<SegmentHeader>,
) -> Result<Vec<SegmentHeader>, (FileName, io::Error)> {
    let mut unfinished = Vec::new();
    while let Some(last) = used.last().filter(|last| last.flags.is_copy()) {
        let name = FileName::Segment(last.origin.segment);
        if first_write_end(files, last).map_err(|error| (name, error))?.is_some() {
            break;
        }
        unfinished.extend(used.pop());
    }
    Ok(unfinished)
}

/// Takes the superseded segments out of `used`, which is in order, and returns them.
pub(crate) fn take_superseded(used: &mut Vec<SegmentHeader>) -> Vec<SegmentHeader> {
    let (mut chain, mut superseded) = (Vec::<SegmentHeader>::new(), Vec::new());
    for header in used.drain(..).rev() {
        let skips_it = |next: &SegmentHeader| {
            next.previous < header.origin.segment && (next.flags.is_confirmed || header.flags.is_copy())
        };
        if chain.last().is_some_and(skips_it) { superseded.push(header) } else { chain.push(header) }
    }
    used.extend(chain.into_iter().rev());
    superseded
}

/// The end offset of a segment's first group, or of all groups that it has copied; `None` if a group is incomplete.
pub(crate) fn first_write_end(files: &mut dyn Files, header: &SegmentHeader) -> io::Result<Option<usize>> {
    let name = FileName::Segment(header.origin.segment);
    let Ok(group) = GroupHeader::read(&files.head(name, 2 * BLOCK_BYTES)?, BLOCK_BYTES, header.origin) else {
        return Ok(None);
    };
    let end = (BLOCK_BYTES + group.padded_bytes()).max(header.flags.copy_end as usize);
    let bytes = files.head(name, end)?;
    let (_, fault) = verify_groups(header.origin, &bytes, end, (header.first, header.digest), |_, _| {});
    Ok(fault.is_none().then_some(end))
}
