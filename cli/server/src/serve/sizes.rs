//! Fits the defaults of a server's sizes to its machine, and refuses a machine that is too small for any sizes.

use std::path::Path;

use seriatim_net::ServerLimits;
use seriatim_net::machine::{Machine, Part};

use super::warnings::Given;

/// The least memory with which a server starts.
const MEMORY_MIB_MIN: u64 = 64;
/// The least volume for a new log whose segments are allocated in advance. It needs four of them, and its reserve.
pub const SEQUENCER_VOLUME_MIB_MIN: u64 = 128;
/// The least volume for a new embedded database, whose segments grow with use.
pub const EMBEDDED_VOLUME_MIB_MIN: u64 = 64;

/// The sizes of one server. A setting that is given always has its value.
#[derive(Clone, Copy)]
pub struct Sizes<'a> {
    /// The settings that the operator has set.
    pub given: &'a Given,
    /// The server's machine.
    pub machine: Machine,
    /// The kind of the server's conflict index.
    pub index: Part,
}

impl<'a> Sizes<'a> {
    /// The sizes of a server with this data directory, which need not exist yet.
    pub fn new(given: &'a Given, directory: Option<&Path>, index: Part) -> Sizes<'a> {
        Sizes { given, machine: Machine::with_directory(directory), index }
    }

    /// The bytes for a setting whose flag has the value `megabytes`, by default or as it was given.
    pub fn bytes(self, setting: &str, megabytes: u32, part: Part) -> u64 {
        let bytes = u64::from(megabytes) << 20;
        if self.given.has(setting) { bytes } else { self.machine.fit(part, bytes) }
    }

    /// The same for a setting that counts items of `item_bytes`.
    pub fn items(self, setting: &str, count: u32, part: Part, item_bytes: u64) -> u32 {
        if self.given.has(setting) { count } else { self.machine.fit_items(part, count, item_bytes) }
    }

    /// Shrinks the buffers for large requests, unread replies and unsynced commits, which have no setting.
    pub fn fit_waiting_bytes(self, limits: &mut ServerLimits) {
        limits.waiting_bytes_max = self.machine.fit(Part::PortBuffers, limits.waiting_bytes_max as u64) as usize;
    }

    /// Fails if the machine is too small. A directory that has data already is never refused for its volume, so that
    /// the data can be read.
    ///
    /// # Errors
    /// With the size that the server needs.
    pub fn check(self, directory: Option<&Path>, volume_mib_min: u64) -> Result<(), String> {
        let memory_mib = self.machine.memory_bytes >> 20;
        // A size that the operator has set overrides this check.
        if memory_mib < MEMORY_MIB_MIN && !self.given.has("conflict-index-mb") {
            return Err(format!(
                "the machine or cgroup has {memory_mib} MiB of memory, and the server needs {MEMORY_MIB_MIN} MiB: raise \
                 the limit"
            ));
        }
        let is_new = |directory: &&Path| ["identity", "log", "store"].iter().all(|name| !directory.join(name).exists());
        match (directory.filter(is_new), self.machine.volume_bytes.map(|bytes| bytes >> 20)) {
            (Some(directory), Some(volume_mib)) if volume_mib < volume_mib_min => Err(format!(
                "the volume of {} has {volume_mib} MiB, and the server needs {volume_mib_min} MiB: choose a larger volume \
                 with --data",
                directory.display()
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command, FromArgMatches};

    use super::*;

    fn given(flags: &[&str]) -> Given {
        let command = Command::new("serve").no_binary_name(true).arg(Arg::new("cache_mb").long("cache-mb"));
        Given::from_arg_matches(&command.get_matches_from(flags)).unwrap()
    }

    fn sizes(given: &Given, memory_mib: u64) -> Sizes<'_> {
        Sizes {
            given,
            machine: Machine { memory_bytes: memory_mib << 20, volume_bytes: None },
            index: Part::IndexAlone,
        }
    }

    #[test]
    fn only_a_default_shrinks() {
        assert_eq!(sizes(&given(&[]), 256).bytes("cache-mb", 64, Part::Cache), 16 << 20);
        assert_eq!(sizes(&given(&["--cache-mb", "64"]), 256).bytes("cache-mb", 64, Part::Cache), 64 << 20);
    }

    #[test]
    fn machine_with_too_little_memory_is_told_what_it_needs() {
        assert!(sizes(&given(&[]), 48).check(None, 0).unwrap_err().contains("needs 64 MiB"));
        assert_eq!(sizes(&given(&[]), 64).check(None, 0), Ok(()));
    }
}
