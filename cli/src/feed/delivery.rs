//! Standard output of `seriatim feed follow`, and how much of it is safe to acknowledge.
//!
//! | output | a line counts as delivered | so it survives |
//! |---|---|---|
//! | a file | once the file is synced | a kill and a crash |
//! | a pipe | if the reader had taken it at the last check, and is still there at this one | a kill, and a reader that exits |
//! | anything else | likewise, once it is written | a kill |

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use seriatim_console::output::json;
use seriatim_kv::FeedPosition;

use super::line::Line;

pub struct Delivery {
    out: File,
    kind: std::fs::FileType,
    /// The bytes that were written, and those that the reader had taken at the last check.
    written: u64,
    taken: u64,
    /// The end of each write that is not delivered yet, with its position. A full pipe limits their number.
    undelivered: VecDeque<(u64, FeedPosition)>,
}

impl Delivery {
    pub fn to_stdout() -> io::Result<Delivery> {
        let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Delivery { kind: out.metadata()?.file_type(), out, written: 0, taken: 0, undelivered: VecDeque::new() })
    }

    /// Writes lines in one call, so that a kill seldom cuts one. [`Delivery::check`] will return `position` for them.
    pub fn write<'a>(
        &mut self,
        lines: impl IntoIterator<Item = Line<'a>>,
        position: Option<FeedPosition>,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        lines.into_iter().try_for_each(|line| json::write_line(&mut bytes, &line, &[]))?;
        self.out.write_all(&bytes)?;
        self.written += bytes.len() as u64;
        self.undelivered.extend(position.map(|position| (self.written, position)));
        Ok(())
    }

    pub fn is_file(&self) -> bool {
        self.kind.is_file()
    }

    pub fn is_complete(&self) -> bool {
        self.undelivered.is_empty()
    }

    /// The last position that was delivered since the last check. Fails as a write does if the reader has gone.
    pub fn check(&mut self) -> io::Result<Option<FeedPosition>> {
        let mut polled = [PollFd::new(&self.out, PollFlags::empty())];
        if poll(&mut polled, Some(&Timespec::default()))? > 0 {
            return Err(ErrorKind::BrokenPipe.into());
        }
        if self.is_file() && !self.is_complete() {
            self.out.sync_data()?;
            self.taken = self.written;
        }
        let count = self.undelivered.partition_point(|(end, _)| *end <= self.taken);
        let unread = if self.kind.is_fifo() { rustix::io::ioctl_fionread(&self.out)? } else { 0 };
        self.taken = self.written.saturating_sub(unread);
        Ok(self.undelivered.drain(..count).next_back().map(|(_, position)| position))
    }
}
