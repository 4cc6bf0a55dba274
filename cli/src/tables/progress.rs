//! The progress line of a long command.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use seriatim_console::output::{escape, write_stderr};

const INTERVAL: Duration = Duration::from_secs(1);

/// A line on the terminal, which is erased when this is dropped.
pub struct Progress {
    shown_at: Instant,
    is_drawn: bool,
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

    pub fn draw(&mut self, line: &str) {
        if io::stderr().is_terminal() {
            write_stderr(&format!("\r\x1b[K{}", escape(line)));
            self.is_drawn = true;
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_drawn {
            write_stderr("\r\x1b[K");
        }
    }
}
