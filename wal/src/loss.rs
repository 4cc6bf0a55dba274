//! Evidence that a log has lost its end, which a crash, a power cut and a full disk never leave.
//!
//! A segment has its full length, durably, before its first write, and keeps that length until a later segment is durable. So a last
//! segment whose groups run into the end of a shorter file was cut, or has lost its successor. A segment that was filled keeps its
//! length, and only a [note](crate::storage::notes) shows that it had a successor.

use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::group::Fault;
use crate::options::SEGMENT_BYTES_MIN;
use crate::segment::SegmentHeader;
use crate::segment_sizes::{GROWING_SPARE_BYTES, SHORT_SEGMENT_SPARE_BYTES};
use crate::storage::{Files, Listing, notes};

/// What shows that a log once went on after its end.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Loss {
    /// A segment's file is shorter than it was prepared, and no later segment continues it.
    #[error("{file} ends after {bytes} bytes, so it was truncated or the next segment is missing")]
    ShortSegment {
        /// The file.
        file: String,
        /// Its length.
        bytes: u64,
    },
    /// The log does not reach a segment that had durable groups.
    #[error("{file} was a part of the log, and is missing or unreadable")]
    MissingSegment {
        /// The file.
        file: String,
    },
    /// The history of a feed has a commit that the log lacks.
    #[error("the folder `history` has commit {history}, but the log ends at commit {log}")]
    BehindHistory {
        /// The log's last commit.
        log: u64,
        /// The history's last commit.
        history: u64,
    },
    /// An earlier start has found a loss, and has not made up for it.
    #[error("an earlier start has left the file `{}`", notes::INCOMPLETE)]
    Unrepaired,
}

impl Loss {
    /// The loss that the notes in a directory show, if its log ends in the segment `last`.
    pub(crate) fn in_notes(files: &dyn Files, listing: &Listing, last: u64) -> Option<Loss> {
        if listing.others.iter().any(|name| name == notes::INCOMPLETE) {
            return Some(Loss::Unrepaired);
        }
        let reached = listing.others.iter().filter_map(|name| notes::reached_segment(name)).max()?;
        (reached > last).then(|| Loss::MissingSegment { file: files.display(FileName::Segment(reached)) })
    }

    /// The loss that a last segment of `bytes` shows, whose complete groups are followed by `fault`. `first_write_end`
    /// is where the segment's first write ends.
    pub(crate) fn in_last_segment(
        files: &dyn Files,
        header: &SegmentHeader,
        (bytes, fault): (u64, Option<Fault>),
        first_write_end: u64,
    ) -> Option<Loss> {
        let is_short = match (fault, header.prepared_bytes) {
            (None | Some(Fault::EndOfFile | Fault::Length { .. }), Some(prepared)) => bytes < prepared.into(),
            (Some(Fault::Length { .. }), None) => true,
            (None | Some(Fault::EndOfFile), None) => !is_usual_length(bytes, first_write_end),
            // The unwritten space after the groups is still there.
            (Some(_), _) => false,
        };
        is_short.then(|| Loss::short_segment(files, header.origin.segment, bytes))
    }

    /// The loss that a segment after the log's end shows, if its file is too short for any first write.
    pub(crate) fn in_stub(files: &dyn Files, segment: u64, bytes: u64) -> Option<Loss> {
        (bytes < 2 * BLOCK_BYTES as u64).then(|| Loss::short_segment(files, segment, bytes))
    }

    pub(crate) fn short_segment(files: &dyn Files, segment: u64, bytes: u64) -> Loss {
        Loss::ShortSegment { file: files.display(FileName::Segment(segment)), bytes }
    }
}

/// Whether a segment whose header does not give its length may have been prepared with `bytes`.
fn is_usual_length(bytes: u64, first_write_end: u64) -> bool {
    let lengths_on_full_disk = [SHORT_SEGMENT_SPARE_BYTES, GROWING_SPARE_BYTES].map(|spare| first_write_end + spare);
    bytes.is_multiple_of(SEGMENT_BYTES_MIN) || lengths_on_full_disk.contains(&bytes)
}
