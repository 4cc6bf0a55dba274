//! The names of the files of a data directory.

use std::fmt;

/// A file of the log. Names come from counters that the log itself keeps, never from a clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FileName {
    /// `identity`: the sequencer ID and format version.
    Identity,
    /// `segment-<id>`: groups, or space prepared for them.
    Segment(u64),
    /// `image-<lsn>`: the saved state that covers the log up to a position.
    Image(u64),
}

/// Suffix of a file under construction. Such files are removed at the next start.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";

impl FileName {
    /// Parses a name. Accepts only the exact spelling that the log writes.
    pub fn parse(name: &str) -> Option<FileName> {
        let parsed = if name == "identity" {
            FileName::Identity
        } else if let Some(id) = name.strip_prefix("segment-") {
            FileName::Segment(id.parse().ok()?)
        } else {
            FileName::Image(name.strip_prefix("image-")?.parse().ok()?)
        };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileName::Identity => f.write_str("identity"),
            FileName::Segment(id) => write!(f, "segment-{id:020}"),
            FileName::Image(lsn) => write!(f, "image-{lsn:020}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_sort_by_number() {
        for file in [FileName::Identity, FileName::Segment(0), FileName::Segment(u64::MAX), FileName::Image(12)] {
            assert_eq!(FileName::parse(&file.to_string()), Some(file));
        }
        assert!(FileName::Segment(9).to_string() < FileName::Segment(10).to_string());
    }

    #[test]
    fn non_canonical_names_are_rejected() {
        for name in ["segment-1", "segment-+0000000000000000001", "segment-", "image-x", "identity.tmp", "lock", ""] {
            assert_eq!(FileName::parse(name), None, "{name}");
        }
    }
}
