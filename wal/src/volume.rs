//! The volume that holds a data directory: its space, and the length of segments that suits that space.

use std::path::Path;

use crate::history::DiskSpace;

/// A log has up to about 13 segments, which then take a tenth of the volume.
const SEGMENTS_IN_VOLUME: u64 = 128;
/// This many segments of a growing log fit into the free space, so that the log reuses its segments before that space ends.
const SEGMENTS_IN_FREE_SPACE: u64 = 16;
const SEGMENT_BYTES_MIN: u64 = 256 << 10;

/// The space of the volume on which `directory` is, or would be created. `None` if the volume does not tell its size.
pub fn disk_space(directory: &Path) -> Option<DiskSpace> {
    let directory = std::path::absolute(directory).ok()?;
    let found = directory.ancestors().find_map(|path| rustix::fs::statvfs(path).ok()).filter(|it| it.f_blocks > 0)?;
    Some(DiskSpace { free_bytes: found.f_bavail * found.f_frsize, total_bytes: found.f_blocks * found.f_frsize })
}

/// The length of segments for a volume that is too small for segments of `usual_bytes`. It is a power of two.
pub(crate) fn short_segment_bytes(volume_bytes: u64, usual_bytes: u64) -> Option<u64> {
    let bytes = rounded(volume_bytes / SEGMENTS_IN_VOLUME);
    (bytes < usual_bytes).then_some(bytes)
}

/// The length up to which the segments of a growing log may grow now.
pub(crate) fn growing_segment_bytes_max(space: DiskSpace) -> u64 {
    rounded((space.total_bytes / SEGMENTS_IN_VOLUME).min(space.free_bytes / SEGMENTS_IN_FREE_SPACE))
}

fn rounded(segment_bytes: u64) -> u64 {
    1 << segment_bytes.max(SEGMENT_BYTES_MIN).ilog2()
}
