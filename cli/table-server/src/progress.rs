//! The progress line of a long command.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use seriatim_backup::Observer;
use seriatim_console::output::{escape, note, write_stderr};

const INTERVAL: Duration = Duration::from_secs(1);

/// A line on the terminal, which is erased when this is dropped.
pub struct Progress {
    shown_at: Instant,
    is_drawn: bool,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress::new()
    }
}

impl Progress {
    pub fn new() -> Progress {
        Progress { shown_at: Instant::now(), is_drawn: false }
    }

    /// True once a second.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.shown_at.elapsed() >= INTERVAL;
        if is_due {
            self.shown_at = Instant::now();
        }
        is_due
    }

    /// Draws the rows of a step so far, once a second. `share` gives the work done and all of it, in any unit, if that is known.
    pub fn bar(&mut self, step: &str, rows: u64, share: impl FnOnce() -> Option<(u64, u64)>) {
        if self.is_due() {
            self.draw(&bar(step, rows, share()));
        }
    }

    pub fn draw(&mut self, line: &str) {
        if io::stderr().is_terminal() {
            write_stderr(&format!("\r\x1b[K{}", escape(line)));
            self.is_drawn = true;
        }
    }

    fn erase(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            write_stderr("\r\x1b[K");
        }
    }
}

impl Observer for Progress {
    fn rows(&mut self, step: &str, rows: u64, share: Option<(u64, u64)>) {
        self.bar(step, rows, || share);
    }

    fn commits(&mut self, step: &str, commit: u64, last: u64) {
        if self.is_due() {
            self.draw(&format!("{step}: at commit {commit} of {last}"));
        }
    }

    fn note(&mut self, text: &str) {
        self.erase();
        note!("seriatim: {text}");
    }
}

/// The line of [`Progress::bar`].
pub fn bar(step: &str, rows: u64, share: Option<(u64, u64)>) -> String {
    let Some((done, all)) = share.filter(|(_, all)| *all > 0) else { return format!("{step}: {rows} rows") };
    let percent = (done.min(all) * 100 / all) as usize;
    format!("{step} [{:<25}] {percent:>3} %, {rows} rows", "#".repeat(percent / 4))
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.erase();
    }
}
