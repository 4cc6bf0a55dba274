//! Which moments of a backup can be restored, if some of its files are damaged or none is.

use std::fmt;

use serde::{Serialize, Serializer};
use seriatim_core::feed::FeedPosition;
use seriatim_values::format::utc;

use crate::catalog::{Catalog, Damage, EntriesFile, Point, Stretch};

/// Consecutive moments that can all be restored.
#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    #[serde(serialize_with = "as_text")]
    pub from: FeedPosition,
    pub from_ms: u64,
    #[serde(serialize_with = "as_text")]
    pub to: FeedPosition,
    pub to_ms: u64,
}

fn as_text<S: Serializer>(position: &FeedPosition, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(position)
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}) to {} ({})", utc(self.from_ms), self.from, utc(self.to_ms), self.to)
    }
}

/// The last moment that a file of entries reaches. `None` if the file is intact.
fn end_before_damage(file: &EntriesFile, damage: &Damage) -> Option<Point> {
    let last_intact = file.blocks.damage_in(damage)?;
    // The first damaged entry may have the same time as the last intact one.
    Some(match last_intact {
        Some(entry) => Point { commit: entry.commit, at_ms: entry.at_ms.saturating_sub(1) },
        None => Point { commit: file.first.commit - 1, at_ms: file.first.at_ms.saturating_sub(1) },
    })
}

/// The ranges of one stretch, from the oldest to the newest.
pub fn ranges_of(stretch: &Stretch, damage: &Damage) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for copy in stretch.copies.iter().filter(|copy| copy.blocks.damage_in(damage).is_none()) {
        let damaged_at = stretch.entries_after(copy).iter().find_map(|file| end_before_damage(file, damage));
        let end = damaged_at.unwrap_or(stretch.end);
        if end.commit < copy.of.commit && copy.start_commit < copy.of.commit {
            // The damage is among the entries that complete the copy.
            continue;
        }
        let range = Range {
            from: stretch.position(copy.of.commit),
            from_ms: copy.of.at_ms,
            to: stretch.position(end.commit.max(copy.of.commit)),
            to_ms: end.at_ms.max(copy.of.at_ms),
        };
        match ranges.last_mut() {
            Some(previous) if previous.to.csn >= range.from.csn => {
                previous.to = range.to;
                previous.to_ms = range.to_ms;
            }
            _ => ranges.push(range),
        }
    }
    ranges
}

/// The ranges of a backup, for an error message.
pub fn describe(catalog: &Catalog, damage: &Damage) -> Option<String> {
    /// A backup with many gaps is described by its newest ranges.
    const SHOWN_MAX: usize = 4;
    let ranges = catalog.restorable().flat_map(|stretch| ranges_of(stretch, damage));
    let texts = Vec::from_iter(ranges.map(|range| range.to_string()));
    let hidden = texts.len().saturating_sub(SHOWN_MAX);
    let earlier = if hidden > 0 { format!(", and {hidden} earlier ranges") } else { String::new() };
    (!texts.is_empty()).then(|| format!("{}{earlier}", texts[hidden..].join(", and ")))
}
