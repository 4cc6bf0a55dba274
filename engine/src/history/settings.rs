//! The settings of a history.
//!
//! They are stored in the history's folder. Commands and programs open an embedded database without naming any settings, and the
//! defaults would then cut a history that the operator has made longer, or write one that the operator has turned off.

use std::io;

use seriatim_wal::HistoryFiles;

/// The file, which exists once the settings have differed from the defaults.
pub(super) const SETTINGS_FILE: &str = "settings";
const SETTINGS_BYTES_MAX: usize = 256;
/// A file is full at this size, or at this share of the history's size or age. A follow searches a file from its start, and
/// expiry removes it whole.
const FILE_BYTES_MAX: u64 = 16 << 20;
const FILES_MIN: u64 = 24;

/// Settings of the history that feeds keep on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct HistorySettings {
    /// The age at which entries expire, in ms for which the sequencer has run. Default 3 days.
    pub age_ms_max: u64,
    /// The size of the history of all feeds together, beyond which the oldest entries expire. Default 4 GiB; 0 turns it off.
    pub bytes_max: u64,
    /// Keep entries in the tail until all replicas of each store have confirmed them, and refuse commits if that fills the tail.
    /// Default false: a replica that is behind is repaired from the history if it is promoted.
    pub strict_replicas: bool,
}

impl Default for HistorySettings {
    fn default() -> HistorySettings {
        HistorySettings { age_ms_max: 3 * 24 * 3_600_000, bytes_max: 4 << 30, strict_replicas: false }
    }
}

impl HistorySettings {
    /// The size at which a file is full.
    pub(super) fn file_bytes(&self) -> u64 {
        FILE_BYTES_MAX.min(self.bytes_max / FILES_MIN)
    }

    /// The time after which a file takes no further block.
    pub(crate) fn file_ms(&self) -> u64 {
        self.age_ms_max / FILES_MIN
    }

    /// The stored settings; `None` if the file is malformed or unreadable.
    pub(super) fn read(files: &dyn HistoryFiles) -> Option<HistorySettings> {
        let text = String::from_utf8(files.read(SETTINGS_FILE, 0, SETTINGS_BYTES_MAX).ok()?).ok()?;
        let value = |key: &str| {
            // A line without its end may have lost digits in a crash.
            let mut lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
            lines.find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))
        };
        Some(HistorySettings {
            age_ms_max: value("age_ms_max")?.parse().ok()?,
            bytes_max: value("bytes_max")?.parse().ok()?,
            strict_replicas: value("strict_replicas")?.parse().ok()?,
        })
    }

    /// Stores them durably.
    pub(super) fn write(&self, files: &dyn HistoryFiles) -> io::Result<()> {
        let HistorySettings { age_ms_max, bytes_max, strict_replicas } = self;
        let text = format!("age_ms_max = {age_ms_max}\nbytes_max = {bytes_max}\nstrict_replicas = {strict_replicas}\n");
        files.write(SETTINGS_FILE, 0, &[text.as_bytes()])?;
        files.sync(SETTINGS_FILE)?;
        files.sync_names()
    }
}
