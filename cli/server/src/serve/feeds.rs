//! The flags for feeds, which `serve` and the built-in sequencer of `tables serve` share.

use std::ops::RangeInclusive;

use clap::{Args, value_parser};
use seriatim_core::feed::TAIL_BYTES_MAX;
use seriatim_net::machine::Part;
use seriatim_net::{FeedSettings, HistorySettings};

use super::sizes::Sizes;

/// The sizes that a tail and a consumer may be given.
const FEED_MB: RangeInclusive<i64> = 1..=(TAIL_BYTES_MAX >> 20) as i64;

/// The limits of feeds.
#[derive(Args)]
pub struct FeedArgs {
    /// Megabytes of a feed's entries that a store may lack, up to 512. Beyond that, commits with writes to the feed are refused.
    /// The default shrinks on a small machine
    #[arg(long, value_name = "MB", default_value_t = 256, value_parser = value_parser!(u32).range(FEED_MB))]
    feed_tail_mb: u32,
    /// Seconds for which the entries of feeds stay on disk, to repair stores and for consumers that were away. Time during which
    /// the server is stopped does not count
    #[arg(long, value_name = "S", default_value_t = (HistorySettings::default().age_ms_max / 1000) as u32, value_parser = value_parser!(u32).range(1..))]
    feed_history_secs: u32,
    /// Megabytes on disk for that history; 0 turns it off and deletes it. The default shrinks on a small volume
    #[arg(long, value_name = "MB", default_value_t = (HistorySettings::default().bytes_max >> 20) as u32)]
    feed_history_mb: u32,
    /// Count a store as lacking the entries that any of its replicas lacks, so that an absent replica can stop commits
    #[arg(long)]
    feed_strict_replicas: bool,
    /// Seconds by which a consumer of a feed may lag before it is dropped. Default: as long as the history lasts, or 3600 without one
    #[arg(long, value_name = "S", value_parser = value_parser!(u32).range(1..))]
    feed_consumer_secs: Option<u32>,
    /// Megabytes by which a consumer of a feed may lag before it is dropped, up to 512. Default: as much as the history has, or 64
    /// without one
    #[arg(long, value_name = "MB", value_parser = value_parser!(u32).range(FEED_MB))]
    feed_consumer_mb: Option<u32>,
}

impl FeedArgs {
    pub(super) fn has_history(&self) -> bool {
        self.feed_history_mb > 0
    }

    /// The settings for a sequencer.
    pub fn settings(&self, sizes: Sizes<'_>) -> FeedSettings {
        let mut settings = FeedSettings::default();
        settings.tail_bytes_max = sizes.bytes("feed-tail-mb", self.feed_tail_mb, Part::Tail);
        settings.entry_bytes_max = u64::from(self.feed_tail_mb) << 20;
        settings.history.age_ms_max = u64::from(self.feed_history_secs) * 1000;
        settings.history.bytes_max = u64::from(self.feed_history_mb) << 20;
        settings.fitted_history_bytes = sizes.bytes("feed-history-mb", self.feed_history_mb, Part::History);
        settings.history.strict_replicas = self.feed_strict_replicas;
        if let Some(secs) = self.feed_consumer_secs {
            settings.consumer.age_ms = u64::from(secs) * 1000;
        }
        if let Some(megabytes) = self.feed_consumer_mb {
            settings.consumer.bytes = u64::from(megabytes) << 20;
        }
        settings
    }
}
