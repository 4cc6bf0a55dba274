//! Panic handling: the server exits and leaves a report in its data directory, for which the next server raises an
//! alarm.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use seriatim_console::logs;

/// File name of the panic report.
const REPORT_FILE: &str = "panicked";
/// Rust's conventional exit code after a panic.
const PANICKED: i32 = 101;

/// Makes a panic in any thread save a report and exit. A supervisor would not notice a server that has lost one thread.
pub fn exit_on_panic(directory: Option<PathBuf>) {
    std::panic::set_hook(Box::new(move |panic| {
        match logs::as_json() {
            true => {
                tracing::error!(panic = %panic, "a thread panicked and the server exits; acknowledged commits are safe")
            }
            false => {
                // The default hook would block on a full pipe.
                logs::write_line(&panic.to_string());
                let trace = Backtrace::capture();
                if trace.status() == BacktraceStatus::Captured {
                    logs::write_line(&trace.to_string());
                }
                tracing::error!("a thread panicked and the server exits; acknowledged commits are safe");
            }
        }
        if let Some(directory) = &directory {
            let trace = Backtrace::force_capture();
            let thread = std::thread::current();
            let thread = thread.name().unwrap_or("unnamed");
            let report = format!("seriatim {}\nthread {thread}: {panic}\n\n{trace}", crate::VERSION);
            let file = seriatim_wal::create_private_file(&directory.join(REPORT_FILE));
            if let Err(error) = file.and_then(|mut file| file.write_all(report.as_bytes())) {
                tracing::error!("cannot write the panic report: {error}");
            }
        }
        logs::drain();
        std::process::exit(PANICKED);
    }));
}

/// Time of the last panic report in this directory, in ms since the Unix epoch; 0 if there is none.
pub fn last_panic_ms(directory: &Path) -> u64 {
    let left = fs::metadata(directory.join(REPORT_FILE)).and_then(|left| left.modified());
    left.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map_or(0, |since| since.as_millis() as u64)
}
