//! Groups by io_uring: the kernel writes from our buffers while the caller's thread goes on.
//!
//! A group is one request (`O_DIRECT`, `RWF_DSYNC`), or two linked ones (write, then `fdatasync`). The buffer belongs to
//! this module from the submission to the last completion; if that completion cannot be had, the buffer is leaked, since a
//! buffer that is freed while the device reads it puts foreign bytes into the log.
#![allow(unsafe_code)] // a request's memory has to stay until it is answered

use std::fs::File;
use std::io;
use std::mem::ManuallyDrop;
use std::sync::Arc;

use crate::storage::ring::{KernelRing, Request, Ring};
use crate::storage::transfer::{Next, Transfer};
use crate::storage::wake::Wake;
use crate::storage::writer::Sync;
use crate::storage::{Buffer, SegmentWrite, Wait};

/// A ring and the write it has.
pub(crate) struct Uring<R: Ring = KernelRing> {
    ring: R,
    sync: Sync,
    flight: Option<Flight>,
    /// The write that failed last, if the kernel has let go of it.
    pub(crate) failed: Option<SegmentWrite>,
}

struct Flight {
    file: Arc<File>,
    write: ManuallyDrop<SegmentWrite>,
    transfer: Transfer,
    /// Answers that are still to come.
    due: u32,
    /// Requests may lie in the queue that the kernel has not taken yet.
    is_queued: bool,
    written: Option<io::Result<usize>>,
    synced: Option<io::Result<()>>,
}

impl Uring {
    /// # Errors
    /// If the kernel or a filter denies io_uring, or there is no memory for it.
    pub(crate) fn new(sync: Sync, buffers: &[Buffer], wake: Wake) -> io::Result<Uring> {
        Ok(Uring::over(KernelRing::new(buffers, wake)?, sync))
    }

    /// As if the kernel had not taken any files.
    #[cfg(test)]
    pub(crate) fn forget_files(&mut self) {
        self.ring.forget_files();
    }
}

impl<R: Ring> Uring<R> {
    fn over(ring: R, sync: Sync) -> Uring<R> {
        Uring { ring, sync, flight: None, failed: None }
    }

    pub(crate) fn set_sync(&mut self, sync: Sync) {
        assert!(self.flight.is_none(), "the sync method changes only between writes");
        self.sync = sync;
    }

    pub(crate) fn write(&mut self, file: Arc<File>, write: SegmentWrite) {
        assert!(self.flight.is_none(), "a second write to segment {} at {}", write.segment, write.offset);
        self.flight = Some(Flight {
            file,
            transfer: Transfer::new(write.range.len(), self.sync == Sync::Direct),
            write: ManuallyDrop::new(write),
            due: 0,
            is_queued: false,
            written: None,
            synced: None,
        });
        self.queue();
        // What goes wrong here shows up again in `written`, which tries again.
        let _ = self.submit(0);
    }

    pub(crate) fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        loop {
            self.flight.as_ref()?;
            self.reap();
            match self.judge() {
                Some(Next::Done) => {
                    let flight = self.flight.take().expect("a flight that was judged");
                    return Some(Ok(ManuallyDrop::into_inner(flight.write).buffer));
                }
                Some(Next::Failed(error)) => {
                    // All answers are in, so the kernel has let go of the buffer.
                    let flight = self.flight.take().expect("a flight that was judged");
                    self.failed = Some(ManuallyDrop::into_inner(flight.write));
                    return Some(Err(error));
                }
                Some(Next::Write) => self.queue(),
                None => {}
            }
            let want = if wait == Wait::Yes { 1 } else { 0 };
            match self.submit(want) {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => {
                    // The kernel may have some of the requests or none: the buffer is never touched again.
                    self.flight = None;
                    return Some(Err(error));
                }
            }
        }
    }

    /// Puts the rest of the write into the queue.
    fn queue(&mut self) {
        let flight = self.flight.as_mut().expect("a write to queue");
        let dsync = self.sync == Sync::Direct;
        // SAFETY: buffer and file lie in the flight until every answer is in (`due` is 0), and are leaked if that never
        // comes: `Flight` keeps the write in a `ManuallyDrop`, which only `written` and `drop` open, and only then. No one
        // has a reference to the buffer meanwhile, so no one changes what the device reads. Shown by
        // `a_log_dropped_in_flight_writes_its_own_bytes`.
        unsafe { self.ring.push(&flight.file, &flight.write, flight.transfer.done(), dsync) };
        flight.due = if dsync { 1 } else { 2 };
        flight.is_queued = true;
        (flight.written, flight.synced) = (None, None);
    }

    /// Gives the kernel what it has not taken, and waits for `want` answers. Says whether it is worth to look for answers.
    fn submit(&mut self, want: usize) -> io::Result<bool> {
        let Some(flight) = &mut self.flight else { return Ok(false) };
        let is_held_back = self.ring.holds_answers_back();
        if want == 0 && !flight.is_queued && !is_held_back {
            return Ok(false);
        }
        match self.ring.submit_and_wait(want) {
            Ok(()) => {
                flight.is_queued = self.ring.has_queued();
                Ok(want > 0 || is_held_back)
            }
            Err(error) => match error.raw_os_error() {
                Some(libc::EINTR) => Ok(true),
                // Short of memory for the moment: with a wait at once again, without one at the next look.
                Some(libc::EAGAIN | libc::EBUSY) => Ok(want > 0),
                _ => Err(error),
            },
        }
    }

    fn reap(&mut self) {
        let Some(flight) = &mut self.flight else { return };
        while let Some((request, result)) = self.ring.answer() {
            let result = match result {
                code if code < 0 => Err(io::Error::from_raw_os_error(-code)),
                bytes => Ok(bytes as usize),
            };
            match request {
                Request::Write => flight.written = Some(result),
                Request::Sync => flight.synced = Some(result.map(|_| ())),
            }
            flight.due = flight.due.checked_sub(1).expect("one answer for each request");
        }
    }

    /// What the answers mean, once all are in.
    fn judge(&mut self) -> Option<Next> {
        let flight = self.flight.as_mut().filter(|flight| flight.due == 0)?;
        let written = flight.written.take()?;
        Some(match self.sync {
            Sync::Direct => flight.transfer.on_write(written),
            Sync::Buffered => {
                let synced = flight.synced.take().expect("the answer to a sync");
                flight.transfer.on_write_then_sync(written, synced)
            }
        })
    }
}

impl<R: Ring> Drop for Uring<R> {
    fn drop(&mut self) {
        // The write goes on to its end: its bytes are ours to lose, but not its buffer. Should the kernel refuse to say
        // when that is, the buffer stays for ever.
        let _ = self.written(Wait::Yes);
    }
}

/// A ring that answers as it is told to, over a real file.
#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::field::BLOCK_BYTES;

    const BLOCKS: usize = 4;
    const BYTES: usize = BLOCKS * BLOCK_BYTES;
    /// More than a write is tried in vain.
    const ALWAYS: u32 = 10_000;

    /// What goes wrong: the answer to a write or a sync, or to handing requests over, so many times in a row.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum Fault {
        /// A negative code, or bytes written.
        Write(i32),
        Sync(i32),
        Submit(i32),
        /// The kernel takes the requests and says nothing yet.
        Late,
    }

    struct Queued {
        bytes: *const u8,
        length: usize,
        offset: u64,
        dsync: bool,
    }

    struct FakeRing {
        file: Arc<File>,
        fault: Fault,
        times: u32,
        queue: VecDeque<Queued>,
        answers: VecDeque<(Request, i32)>,
        /// Bytes written since the last sync, which a power cut could take.
        dirty: Arc<std::sync::atomic::AtomicUsize>,
    }

    impl FakeRing {
        fn fails(&mut self, is_it: impl Fn(Fault) -> Option<i32>) -> Option<i32> {
            let code = is_it(self.fault).filter(|_| self.times > 0)?;
            self.times -= 1;
            Some(code)
        }

        fn perform(&mut self, queued: &Queued) {
            use std::sync::atomic::Ordering::Relaxed;
            let injected = self.fails(|fault| if let Fault::Write(code) = fault { Some(code) } else { None });
            let result = injected.unwrap_or(queued.length as i32).min(queued.length as i32);
            if result > 0 {
                // SAFETY: what `push` was promised: the bytes are there until this is answered.
                let bytes = unsafe { std::slice::from_raw_parts(queued.bytes, result as usize) };
                self.file.write_all_at(bytes, queued.offset).unwrap();
                if !queued.dsync {
                    self.dirty.fetch_add(result as usize, Relaxed);
                }
            }
            self.answers.push_back((Request::Write, result));
            if queued.dsync {
                return;
            }
            let injected = self.fails(|fault| if let Fault::Sync(code) = fault { Some(code) } else { None });
            let result = match injected {
                _ if result != queued.length as i32 => -libc::ECANCELED,
                Some(code) => code,
                None => {
                    self.dirty.store(0, Relaxed);
                    0
                }
            };
            self.answers.push_back((Request::Sync, result));
        }
    }

    impl Ring for FakeRing {
        // SAFETY: the caller's part is that of the trait: the buffer stays where it is until the answer has come.
        unsafe fn push(&mut self, _file: &File, write: &SegmentWrite, done: usize, dsync: bool) {
            let bytes = &write.buffer[write.range.start + done..write.range.end];
            let offset = write.offset + done as u64;
            self.queue.push_back(Queued { bytes: bytes.as_ptr(), length: bytes.len(), offset, dsync });
        }

        fn submit_and_wait(&mut self, _want: usize) -> io::Result<()> {
            if let Some(code) = self.fails(|fault| if let Fault::Submit(code) = fault { Some(code) } else { None }) {
                return Err(io::Error::from_raw_os_error(code));
            }
            if self.fails(|fault| (fault == Fault::Late).then_some(0)).is_none() {
                while let Some(queued) = self.queue.pop_front() {
                    self.perform(&queued);
                }
            }
            Ok(())
        }

        fn has_queued(&mut self) -> bool {
            !self.queue.is_empty()
        }

        fn holds_answers_back(&mut self) -> bool {
            true
        }

        fn answer(&mut self) -> Option<(Request, i32)> {
            self.answers.pop_front()
        }
    }

    /// Writes once with that fault; the answer, after checking that success means that all is there and synced.
    fn write(sync: Sync, fault: Fault, times: u32) -> Result<(), i32> {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.set_len(2 * BYTES as u64).unwrap();
        let dirty = Arc::default();
        let ring = FakeRing {
            file: Arc::clone(&file),
            fault,
            times,
            queue: VecDeque::new(),
            answers: VecDeque::new(),
            dirty: Arc::clone(&dirty),
        };
        let mut uring = Uring::over(ring, sync);
        let mut buffer = Buffer::new(0, BYTES).unwrap();
        buffer.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at % 251) as u8 + 1);
        let expected = buffer.to_vec();
        uring.write(Arc::clone(&file), SegmentWrite { segment: 1, offset: BYTES as u64, buffer, range: 0..BYTES });
        let answer = loop {
            // As an event loop does it, and then as one that waits.
            if let Some(answer) = uring.written(Wait::No) {
                break answer;
            }
            if let Some(answer) = uring.written(Wait::Yes) {
                break answer;
            }
        };
        assert!(uring.written(Wait::Yes).is_none(), "an answer comes once");
        match answer {
            Ok(buffer) => {
                assert!(buffer[..] == expected, "the buffer comes back as it was");
                let mut found = vec![0; BYTES];
                file.read_exact_at(&mut found, BYTES as u64).unwrap();
                assert!(found == expected, "{sync:?} {fault:?} {times}: taken for success, and not all is there");
                assert_eq!(dirty.load(std::sync::atomic::Ordering::Relaxed), 0, "{sync:?} {fault:?}: not synced");
                Ok(())
            }
            Err(error) => Err(error.raw_os_error().unwrap_or(-1)),
        }
    }

    const CODES: [i32; 16] = [
        libc::EPERM,
        libc::EINTR,
        libc::EIO,
        libc::ENXIO,
        libc::EBADF,
        libc::EAGAIN,
        libc::ENOMEM,
        libc::EFAULT,
        libc::EBUSY,
        libc::EINVAL,
        libc::EFBIG,
        libc::ENOSPC,
        libc::EROFS,
        libc::EOPNOTSUPP,
        libc::ECANCELED,
        libc::EDQUOT,
    ];

    #[test]
    fn every_code_of_every_operation_is_an_error_unless_it_passes() {
        for sync in [Sync::Direct, Sync::Buffered] {
            for code in CODES {
                let passes = [libc::EINTR, libc::EAGAIN].contains(&code);
                let faults = match sync {
                    Sync::Direct => vec![Fault::Write(-code)],
                    Sync::Buffered => vec![Fault::Write(-code), Fault::Sync(-code)],
                };
                for fault in faults {
                    let expected = if passes { Ok(()) } else { Err(code) };
                    assert_eq!(write(sync, fault, 1), expected, "{sync:?} {fault:?} once");
                    assert!(write(sync, fault, ALWAYS).is_err(), "{sync:?} {fault:?} always");
                }
            }
        }
    }

    #[test]
    fn a_short_write_of_any_length_goes_on() {
        for sync in [Sync::Direct, Sync::Buffered] {
            for bytes in (0..=BYTES as i32).step_by(509).chain([1, 4095, 4096, 4097, BYTES as i32 - 1]) {
                for times in [1, 2, 5] {
                    assert_eq!(write(sync, Fault::Write(bytes), times), Ok(()), "{sync:?} {bytes} bytes {times} times");
                }
            }
            assert!(write(sync, Fault::Write(0), ALWAYS).is_err(), "{sync:?}: no byte, for ever");
        }
    }

    #[test]
    fn requests_that_the_kernel_does_not_take_are_offered_again_or_fail() {
        for sync in [Sync::Direct, Sync::Buffered] {
            for code in CODES {
                let passes = [libc::EINTR, libc::EAGAIN, libc::EBUSY].contains(&code);
                // The first attempt's error is seen at the second.
                let expected = if passes { Ok(()) } else { Err(code) };
                assert_eq!(write(sync, Fault::Submit(code), 1), Ok(()), "{sync:?} {code} at once");
                assert_eq!(write(sync, Fault::Submit(code), 3), expected, "{sync:?} {code} three times");
            }
            assert_eq!(write(sync, Fault::Late, 7), Ok(()), "{sync:?}: answers that come late");
        }
    }
}
