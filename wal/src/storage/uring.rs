//! The io_uring engine: the kernel writes from the log's buffers while the caller's thread continues.
//!
//! A group is one request (`O_DIRECT`, `RWF_DSYNC`) or two linked ones (write, then `fdatasync`). This module owns the
//! buffer from submission to the last completion. If that completion never arrives, the buffer is leaked: freeing it
//! while the device reads it would put unrelated bytes into the log.
//!
//! Several writes may be in flight, and the kernel completes them in any order. They are reported in the order in which they
//! were started, and only the oldest is continued after a short write.
//!
//! The kernel ties a request to the thread that submitted it, and fails what has not started when that thread ends. The
//! thread that finds such a failure starts the write again.
#![allow(unsafe_code)] // a request's memory must stay valid until completion

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::thread::{self, ThreadId};

use crate::storage::ring::{KernelRing, Request, Ring};
use crate::storage::sync::Sync;
use crate::storage::transfer::{Next, Transfer};
use crate::storage::wake::Wake;
use crate::storage::{Buffer, SegmentWrite, Wait};

/// A ring and its writes in flight.
pub(crate) struct Uring<R: Ring = KernelRing> {
    ring: R,
    sync: Sync,
    /// The oldest first.
    flights: VecDeque<Flight>,
    /// The last failed write, if the kernel no longer uses its buffer.
    pub(crate) failed: Option<SegmentWrite>,
}

struct Flight {
    file: Arc<File>,
    write: ManuallyDrop<SegmentWrite>,
    transfer: Transfer,
    /// Outstanding completions.
    due: u32,
    /// The submission queue may hold requests that the kernel has not consumed.
    is_queued: bool,
    /// The thread that submitted the requests.
    submitter: Option<ThreadId>,
    written: Option<io::Result<usize>>,
    synced: Option<io::Result<()>>,
}

impl Uring {
    /// # Errors
    /// If the kernel or a filter denies io_uring, or there is no memory for it.
    pub(crate) fn new(sync: Sync, buffers: &[Buffer], wake: Wake) -> io::Result<Uring> {
        Ok(Uring::over(KernelRing::new(buffers, wake)?, sync))
    }

    /// Simulates a kernel that cannot register files.
    #[cfg(test)]
    pub(crate) fn disable_file_slots(&mut self) {
        self.ring.disable_file_slots();
    }
}

impl<R: Ring> Uring<R> {
    fn over(ring: R, sync: Sync) -> Uring<R> {
        Uring { ring, sync, flights: VecDeque::new(), failed: None }
    }

    pub(crate) fn set_sync(&mut self, sync: Sync) {
        assert!(self.flights.is_empty(), "the sync method changes only between writes");
        self.sync = sync;
    }

    pub(crate) fn write(&mut self, file: Arc<File>, write: SegmentWrite) {
        let may_start = self.flights.is_empty() || self.sync.is_direct();
        assert!(may_start, "a second buffered write to segment {} at {}", write.segment, write.offset);
        self.flights.push_back(Flight {
            file,
            transfer: Transfer::new(write.range.len(), self.sync.is_direct()),
            write: ManuallyDrop::new(write),
            due: 0,
            is_queued: false,
            submitter: None,
            written: None,
            synced: None,
        });
        self.queue(self.flights.len() - 1);
        // `written` retries the submission and reports a lasting error.
        let _ = self.submit(0);
    }

    pub(crate) fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        loop {
            self.flights.front()?;
            self.reap();
            match self.next_step() {
                Some(Next::Done) => {
                    let flight = self.flights.pop_front().expect("a write is in flight");
                    return Some(Ok(ManuallyDrop::into_inner(flight.write).buffer));
                }
                Some(Next::Failed(error)) => {
                    // All requests have completed, so the kernel no longer uses the buffer.
                    let flight = self.flights.pop_front().expect("a write is in flight");
                    self.failed = Some(ManuallyDrop::into_inner(flight.write));
                    return Some(Err(error));
                }
                Some(Next::Write) => self.queue(0),
                None => {}
            }
            let want = if wait == Wait::Yes { 1 } else { 0 };
            match self.submit(want) {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => {
                    // The kernel may have consumed some of the requests, so the buffers are leaked.
                    self.flights.clear();
                    return Some(Err(error));
                }
            }
        }
    }

    /// Puts the rest of the write at this place among the flights into the queue.
    fn queue(&mut self, place: usize) {
        let flight = &mut self.flights[place];
        let dsync = self.sync == Sync::Direct;
        // SAFETY: the flight owns buffer and file until all requests complete (`due` is 0), and the buffer is leaked
        // otherwise: it is in a `ManuallyDrop`, which only `written` and `drop` unwrap, and only then. No other
        // reference to the buffer exists meanwhile, so it cannot change. Tested by
        // `a_log_dropped_in_flight_writes_its_own_bytes`.
        unsafe { self.ring.push(&flight.file, &flight.write, flight.transfer.done(), dsync) };
        flight.due = if dsync { 1 } else { 2 };
        flight.is_queued = true;
        (flight.written, flight.synced) = (None, None);
    }

    /// Submits queued requests and waits for `want` completions. Returns whether completions may be available.
    fn submit(&mut self, want: usize) -> io::Result<bool> {
        let is_held_back = self.ring.defers_completions();
        if want == 0 && !self.flights.iter().any(|flight| flight.is_queued) && !is_held_back {
            return Ok(false);
        }
        for flight in self.flights.iter_mut().filter(|flight| flight.is_queued) {
            flight.submitter = Some(thread::current().id());
        }
        match self.ring.submit_and_wait(want) {
            Ok(()) => {
                let has_queued = self.ring.has_queued();
                self.flights.iter_mut().for_each(|flight| flight.is_queued &= has_queued);
                Ok(want > 0 || is_held_back)
            }
            Err(error) => match error.raw_os_error() {
                Some(libc::EINTR) => Ok(true),
                // A temporary lack of memory. A blocking call retries now, a non-blocking one at the next poll.
                Some(libc::EAGAIN | libc::EBUSY) => Ok(want > 0),
                _ => Err(error),
            },
        }
    }

    fn reap(&mut self) {
        while let Some((request, buffer, result)) = self.ring.completion() {
            let flight = self.flights.iter_mut().find(|flight| flight.write.buffer.index() == buffer);
            // The write of a leaked buffer has no flight.
            let Some(flight) = flight else { continue };
            let result = match result {
                code if code < 0 => Err(io::Error::from_raw_os_error(-code)),
                bytes => Ok(bytes as usize),
            };
            match request {
                Request::Write => flight.written = Some(result),
                Request::Sync => flight.synced = Some(result.map(|_| ())),
            }
            flight.due = flight.due.checked_sub(1).expect("one completion per request");
        }
    }

    /// The next step of the oldest write, once all its requests have completed.
    fn next_step(&mut self) -> Option<Next> {
        let flight = self.flights.front_mut().filter(|flight| flight.due == 0)?;
        let written = flight.written.take()?;
        let next = match self.sync {
            Sync::Direct => flight.transfer.on_write(written),
            Sync::DirectThenFlush | Sync::Buffered => {
                let synced = flight.synced.take().expect("the sync has completed");
                flight.transfer.on_write_then_sync(written, synced)
            }
        };
        // No device reports these codes, so no failed sync is repeated here.
        if let Next::Failed(error) = &next
            && matches!(error.raw_os_error(), Some(libc::EFAULT | libc::ECANCELED))
            && flight.submitter != Some(thread::current().id())
        {
            flight.transfer = Transfer::new(flight.write.range.len(), self.sync.is_direct());
            return Some(Next::Write);
        }
        Some(next)
    }
}

impl<R: Ring> Drop for Uring<R> {
    fn drop(&mut self) {
        // A buffer must outlive its write, so wait for each. If the kernel does not report a completion, the buffer
        // is leaked.
        while self.written(Wait::Yes).is_some() {}
    }
}

/// Tests with a fault-injecting ring over a real file.
#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::field::BLOCK_BYTES;
    use crate::storage::ring::Completion;

    const BLOCKS: usize = 4;
    const BYTES: usize = BLOCKS * BLOCK_BYTES;
    /// More than the retry limit of a write.
    const ALWAYS: u32 = 10_000;

    /// The injected result of a write, sync or submission.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum Fault {
        /// A negative code, or bytes written.
        Write(i32),
        Sync(i32),
        Submit(i32),
        /// The submission succeeds, but nothing completes yet.
        Late,
    }

    struct Queued {
        bytes: *const u8,
        length: usize,
        offset: u64,
        dsync: bool,
        buffer: usize,
    }

    struct FakeRing {
        file: Arc<File>,
        fault: Fault,
        times: u32,
        queue: VecDeque<Queued>,
        completions: VecDeque<Completion>,
        /// Bytes written since the last sync, which a power cut could lose.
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
                // SAFETY: the caller of `push` keeps the bytes alive until completion.
                let bytes = unsafe { std::slice::from_raw_parts(queued.bytes, result as usize) };
                self.file.write_all_at(bytes, queued.offset).unwrap();
                if !queued.dsync {
                    self.dirty.fetch_add(result as usize, Relaxed);
                }
            }
            self.completions.push_back((Request::Write, queued.buffer, result));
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
            self.completions.push_back((Request::Sync, queued.buffer, result));
        }
    }

    impl Ring for FakeRing {
        // SAFETY: as the trait requires, the caller keeps the buffer in place until completion.
        unsafe fn push(&mut self, _file: &File, write: &SegmentWrite, done: usize, dsync: bool) {
            let bytes = &write.buffer[write.range.start + done..write.range.end];
            let offset = write.offset + done as u64;
            self.queue.push_back(Queued {
                bytes: bytes.as_ptr(),
                length: bytes.len(),
                offset,
                dsync,
                buffer: write.buffer.index(),
            });
        }

        fn submit_and_wait(&mut self, _want: usize) -> io::Result<()> {
            if let Some(code) = self.fails(|fault| if let Fault::Submit(code) = fault { Some(code) } else { None }) {
                return Err(io::Error::from_raw_os_error(code));
            }
            if self.fails(|fault| (fault == Fault::Late).then_some(0)).is_none() {
                // The last write completes first.
                while let Some(queued) = self.queue.pop_back() {
                    self.perform(&queued);
                }
            }
            Ok(())
        }

        fn has_queued(&mut self) -> bool {
            !self.queue.is_empty()
        }

        fn defers_completions(&mut self) -> bool {
            true
        }

        fn completion(&mut self) -> Option<Completion> {
            self.completions.pop_front()
        }
    }

    /// Performs one write with `fault` injected `times` in a row. On success, checks that all bytes are written and
    /// synced.
    fn write(sync: Sync, fault: Fault, times: u32) -> Result<(), i32> {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.set_len(2 * BYTES as u64).unwrap();
        let dirty = Arc::default();
        let ring = FakeRing {
            file: Arc::clone(&file),
            fault,
            times,
            queue: VecDeque::new(),
            completions: VecDeque::new(),
            dirty: Arc::clone(&dirty),
        };
        let mut uring = Uring::over(ring, sync);
        let mut buffer = Buffer::new(0, BYTES).unwrap();
        buffer.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at % 251) as u8 + 1);
        let expected = buffer.to_vec();
        uring.write(Arc::clone(&file), SegmentWrite { segment: 1, offset: BYTES as u64, buffer, range: 0..BYTES });
        let completion = loop {
            // Poll like an event loop, then block.
            if let Some(completion) = uring.written(Wait::No) {
                break completion;
            }
            if let Some(completion) = uring.written(Wait::Yes) {
                break completion;
            }
        };
        assert!(uring.written(Wait::Yes).is_none(), "an answer comes once");
        match completion {
            Ok(buffer) => {
                assert!(buffer[..] == expected, "the buffer comes back as it was");
                let mut found = vec![0; BYTES];
                file.read_exact_at(&mut found, BYTES as u64).unwrap();
                assert!(found == expected, "{sync:?} {fault:?} {times}: reported success with bytes missing");
                assert_eq!(dirty.load(std::sync::atomic::Ordering::Relaxed), 0, "{sync:?} {fault:?}: not synced");
                Ok(())
            }
            Err(error) => Err(error.raw_os_error().unwrap_or(-1)),
        }
    }

    #[test]
    fn writes_are_reported_in_order_with_their_own_results() {
        let cases = [(Sync::Direct, Fault::Write(-libc::EIO)), (Sync::DirectThenFlush, Fault::Sync(-libc::EIO))];
        for (sync, fault) in cases {
            let file = Arc::new(tempfile::tempfile().unwrap());
            let (queue, completions, dirty) = Default::default();
            let ring = FakeRing { file: Arc::clone(&file), fault: Fault::Late, times: 3, queue, completions, dirty };
            let mut uring = Uring::over(ring, sync);
            for index in 0..3 {
                let (offset, buffer) = ((index * BYTES) as u64, Buffer::new(index, BYTES).unwrap());
                uring.write(Arc::clone(&file), SegmentWrite { segment: 1, offset, buffer, range: 0..BYTES });
            }
            (uring.ring.fault, uring.ring.times) = (fault, 1);
            let results = std::iter::from_fn(|| uring.written(Wait::Yes));
            let buffers: Vec<_> = results.map(|result| result.ok().map(|buffer| buffer.index())).collect();
            assert_eq!(buffers, [Some(0), Some(1), None], "{sync:?}");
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
    fn only_transient_write_and_sync_errors_are_retried() {
        for sync in [Sync::Direct, Sync::DirectThenFlush, Sync::Buffered] {
            for code in CODES {
                let is_transient = [libc::EINTR, libc::EAGAIN].contains(&code);
                let faults = match sync {
                    Sync::Direct => vec![Fault::Write(-code)],
                    Sync::DirectThenFlush | Sync::Buffered => vec![Fault::Write(-code), Fault::Sync(-code)],
                };
                for fault in faults {
                    let expected = if is_transient { Ok(()) } else { Err(code) };
                    assert_eq!(write(sync, fault, 1), expected, "{sync:?} {fault:?} once");
                    assert!(write(sync, fault, ALWAYS).is_err(), "{sync:?} {fault:?} always");
                }
            }
        }
    }

    #[test]
    fn short_write_of_any_length_is_resumed() {
        for sync in [Sync::Direct, Sync::DirectThenFlush, Sync::Buffered] {
            for bytes in (0..=BYTES as i32).step_by(509).chain([1, 4095, 4096, 4097, BYTES as i32 - 1]) {
                for times in [1, 2, 5] {
                    assert_eq!(write(sync, Fault::Write(bytes), times), Ok(()), "{sync:?} {bytes} bytes {times} times");
                }
            }
            assert!(write(sync, Fault::Write(0), ALWAYS).is_err(), "{sync:?}: no byte, for ever");
        }
    }

    #[test]
    fn failed_submission_is_retried_or_reported() {
        for sync in [Sync::Direct, Sync::DirectThenFlush, Sync::Buffered] {
            for code in CODES {
                let is_transient = [libc::EINTR, libc::EAGAIN, libc::EBUSY].contains(&code);
                // The first attempt's error is seen at the second.
                let expected = if is_transient { Ok(()) } else { Err(code) };
                assert_eq!(write(sync, Fault::Submit(code), 1), Ok(()), "{sync:?} {code} at once");
                assert_eq!(write(sync, Fault::Submit(code), 3), expected, "{sync:?} {code} three times");
            }
            assert_eq!(write(sync, Fault::Late, 7), Ok(()), "{sync:?}: answers that come late");
        }
    }
}
