//! The places of the feed's readers, which a restore brings back together with the entries that they have not processed.

use serde::{Deserialize, Serialize};
use seriatim_core::feed::{FeedInfo, HolderKind, HolderLimits};
use seriatim_core::{CommitNumber, StoreName};
use seriatim_kv::backup::HOLDER_PREFIX;
use seriatim_kv::replication::MOVE_HOLDER;

/// The holders of all consumers and followers, at one moment.
///
/// A reader releases only what it has processed, with effects that were committed before. So the places are right for
/// every later moment too, at which a reader may just be further.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Holders {
    /// The feed's last entry at that moment.
    pub commit: u64,
    pub places: Vec<Place>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Place {
    pub name: String,
    /// The reader has processed the entries up to this commit.
    pub released: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_dropped: bool,
    /// The holder's own limits, in ms and in bytes, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limits: Option<(u64, u64)>,
}

impl Holders {
    pub fn of(feed: &FeedInfo) -> Holders {
        let mut places = Vec::new();
        let is_of_reader = |name: &str| !name.starts_with(HOLDER_PREFIX) && name != MOVE_HOLDER;
        for holder in feed.holders.iter().filter(|holder| is_of_reader(holder.name.as_str())) {
            let limits = match holder.kind {
                HolderKind::Store { .. } => continue,
                HolderKind::Dropped | HolderKind::Consumer(HolderLimits::NONE) => None,
                HolderKind::Consumer(limits) => Some((limits.age_ms, limits.bytes)),
            };
            let (name, is_dropped) = (holder.name.as_str().to_owned(), holder.kind == HolderKind::Dropped);
            places.push(Place { name, released: holder.released.0, is_dropped, limits });
        }
        Holders { commit: feed.last.0, places }
    }

    /// The commit after which some reader needs the entries. A reader that has started since needs those after
    /// [`Holders::commit`].
    pub fn needed_after(&self) -> u64 {
        let live = self.places.iter().filter(|place| !place.is_dropped);
        live.map(|place| place.released).fold(self.commit, u64::min)
    }
}

impl Place {
    /// The holder as a restored sequencer takes it. `None` if no holder can have its name.
    pub fn holder(&self) -> Option<(StoreName, HolderKind, CommitNumber)> {
        let limits = self.limits.map_or(HolderLimits::NONE, |(age_ms, bytes)| HolderLimits { age_ms, bytes });
        let kind = if self.is_dropped { HolderKind::Dropped } else { HolderKind::Consumer(limits) };
        Some((StoreName::new(&self.name).ok()?, kind, CommitNumber(self.released)))
    }
}
