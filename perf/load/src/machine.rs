//! The information needed to reproduce a run: command line, commit and machine.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// The provenance of a run.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RunInfo {
    /// The program with its arguments.
    pub command: Vec<String>,
    /// The commit of the build, with `-dirty` if the tree was modified; empty if unknown.
    pub commit: String,
    /// When the report was made, in seconds since 1970.
    pub unix_s: u64,
    /// The machine.
    pub machine: Machine,
}

impl RunInfo {
    /// Describes this process at the current time.
    pub fn here() -> RunInfo {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        RunInfo {
            command: std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect(),
            commit: env!("SERIATIM_COMMIT").to_owned(),
            unix_s: since.as_secs(),
            machine: Machine::this(),
        }
    }
}

/// Hardware and kernel of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Machine {
    /// The CPU model name; empty if unknown.
    pub processor: String,
    /// Processors that this process may use.
    pub processors: usize,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Operating system and version of its kernel.
    pub kernel: String,
}

impl Machine {
    /// Describes this machine.
    pub fn this() -> Machine {
        let text = |file| fs::read_to_string(file).unwrap_or_default();
        let system = rustix::system::uname();
        Machine {
            processor: value_of(&text("/proc/cpuinfo"), "model name").unwrap_or_default().to_owned(),
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: kib_of(&text("/proc/meminfo"), "MemTotal").unwrap_or_default() << 10,
            kernel: format!("{} {}", system.sysname().to_string_lossy(), system.release().to_string_lossy()),
        }
    }
}

/// Resident memory of this process, in bytes. `None` if the kernel does not report it.
pub fn resident_bytes() -> Option<u64> {
    Some(kib_of(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS")? << 10)
}

/// The value of the first line `name : value`.
fn value_of<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines().find_map(|line| {
        let (key, value) = line.split_once(':')?;
        (key.trim() == name).then_some(value.trim())
    })
}

fn kib_of(text: &str, name: &str) -> Option<u64> {
    value_of(text, name)?.strip_suffix("kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_values_are_found_by_exact_name() {
        let text = "MemTotal:       16384 kB\nMemFree: 1 kB\nmodel name\t: A B\n";
        assert_eq!((kib_of(text, "MemTotal"), kib_of(text, "Mem")), (Some(16384), None));
        assert_eq!(value_of(text, "model name"), Some("A B"));
    }

    #[test]
    fn run_info_describes_this_machine() {
        let here = RunInfo::here();
        assert!(!here.command.is_empty() && here.machine.processors > 0 && !here.machine.kernel.is_empty(), "{here:?}");
        assert!(resident_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }
}
