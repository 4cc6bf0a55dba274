//! A bounded queue in front of stderr, so that a log collector that stops reading stops no commit.
//!
//! One mutex guards the queue and is never held during a write. `tracing-appender` does much the same, but only the owner of its
//! guard can flush it, and a server also exits from a panic hook and from its signal thread.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// At most 1 MiB of lines wait; further ones are dropped and counted.
const BYTES_MAX: usize = 1 << 20;
/// Pause before a full non-blocking pipe is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(20);

#[derive(Default)]
pub struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// Bytes of `lines` and of the line that is being written.
    bytes: usize,
    dropped: u64,
}

impl LogQueue {
    /// Lines that found the queue full, or whose write failed.
    pub fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// Waits until all lines are written, for at most `time`.
    pub fn drain(&self, time: Duration) {
        drop(self.changed.wait_timeout_while(self.lock(), time, |state| state.bytes > 0));
    }

    /// Writes lines for ever. `report` gets the number of newly dropped ones when `out` has caught up.
    pub fn write_to(&self, mut out: impl Write, report: impl Fn(u64)) -> ! {
        let mut reported = 0;
        loop {
            let state = self.changed.wait_while(self.lock(), |state| state.lines.is_empty());
            let line = state.unwrap_or_else(PoisonError::into_inner).lines.pop_front().unwrap_or_default();
            let is_written = write_line(&mut out, &line);
            let mut state = self.lock();
            state.dropped += u64::from(!is_written);
            if is_written && state.lines.is_empty() && state.dropped > reported {
                let new = state.dropped - std::mem::replace(&mut reported, state.dropped);
                // The report is a line itself.
                drop(state);
                report(new);
                state = self.lock();
            }
            state.bytes -= line.len();
            self.changed.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each call takes one whole line.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        if state.bytes + line.len() > BYTES_MAX {
            state.dropped += 1;
        } else {
            state.bytes += line.len();
            state.lines.push_back(line.to_vec());
            self.changed.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_line(out: &mut impl Write, mut line: &[u8]) -> bool {
    while !line.is_empty() {
        match out.write(line).map_err(|error| error.kind()) {
            Ok(count @ 1..) => line = &line[count..],
            Err(io::ErrorKind::Interrupted) => {}
            Err(io::ErrorKind::WouldBlock) => std::thread::sleep(RETRY_AFTER),
            Ok(0) | Err(_) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn full_queue_drops_whole_lines_and_reports_their_number() {
        let mut queue: &LogQueue = Box::leak(Box::default());
        let line = |number: usize| format!("{number:1023}");
        (0..1_030).for_each(|number| queue.write_all((line(number) + "\n").as_bytes()).unwrap());
        assert_eq!(queue.dropped(), 6);
        let (reader, writer) = io::pipe().unwrap();
        let report = move |count| { queue }.write_all(format!("{count} dropped\n").as_bytes()).unwrap();
        std::thread::spawn(move || queue.write_to(writer, report));
        let read = BufReader::new(reader).lines().take(1_025).map(Result::unwrap);
        assert!(read.eq((0..1_024).map(line).chain(["6 dropped".to_owned()])));
        queue.write_all(b"into a closed pipe\n").unwrap();
        queue.drain(Duration::from_secs(60));
        assert_eq!(queue.dropped(), 7);
    }
}
