//! A server that panics ends, and leaves word in its directory: the next one there tells of it.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use seriatim_console::logs;

/// The file that a panic leaves, with what it said.
const LEFT: &str = "panicked";
/// What a process ends with that has panicked, by Rust's custom.
const PANICKED: i32 = 101;

/// A server that has lost a thread is half alive, and whoever watches it would not know: it ends. What it says is kept.
pub fn end_on_panic(directory: Option<PathBuf>) {
    std::panic::set_hook(Box::new(move |panic| {
        match logs::as_json() {
            true => {
                tracing::error!(panic = %panic, "a thread panicked, and the server ends; what was acknowledged stands")
            }
            false => {
                // The default hook would block on a full pipe.
                logs::write_line(&panic.to_string());
                let trace = Backtrace::capture();
                if trace.status() == BacktraceStatus::Captured {
                    logs::write_line(&trace.to_string());
                }
                tracing::error!("a thread panicked, and the server ends; what was acknowledged stands");
            }
        }
        if let Some(directory) = &directory {
            let trace = Backtrace::force_capture();
            let thread = std::thread::current();
            let thread = thread.name().unwrap_or("without a name");
            let said = format!("seriatim {}\nthread {thread}: {panic}\n\n{trace}", crate::VERSION);
            let file = seriatim_wal::create_private_file(&directory.join(LEFT));
            if let Err(error) = file.and_then(|mut file| file.write_all(said.as_bytes())) {
                tracing::error!("write down why: {error}");
            }
        }
        logs::drain();
        std::process::exit(PANICKED);
    }));
}

/// When a server of this directory last panicked, in ms since the Unix epoch; 0 if none has left word.
pub fn last_panic_ms(directory: &Path) -> u64 {
    let left = fs::metadata(directory.join(LEFT)).and_then(|left| left.modified());
    left.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map_or(0, |since| since.as_millis() as u64)
}
