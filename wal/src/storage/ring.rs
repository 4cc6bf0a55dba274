//! A thin wrapper around the io_uring submission and completion queues. It does not interpret results.
#![allow(unsafe_code)] // requests name memory by its address

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use io_uring::{IoUring, opcode, squeue, types};

use crate::storage::overlap::WRITES_MAX;
use crate::storage::wake::Wake;
use crate::storage::{Buffer, SegmentWrite};

/// Registered bytes per buffer. Registered memory is pinned and counts against a limit, often 8 MiB. Larger groups use
/// unregistered writes.
const REGISTERED_BYTES_MAX: usize = 1 << 20;

/// Slots for registered files. Segments use them round-robin.
const FILE_SLOTS: usize = 4;

/// Entries of the submission queue: a write and a sync for each group.
const QUEUE_ENTRIES: u32 = 2 * WRITES_MAX as u32;

/// The operation of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u64)]
pub(crate) enum Request {
    Write = 0,
    Sync = 1,
}

/// A completed request, the index of its write's buffer, and its result. A negative result is an error code.
pub(crate) type Completion = (Request, usize, i32);

/// Submission and completion queues, real or simulated.
pub(crate) trait Ring {
    /// Queues a write of the buffer's range, skipping `done` bytes. With `dsync` the write is durable on completion.
    /// Otherwise a linked sync follows, which runs only after a full write.
    ///
    /// # Safety
    /// Until all its requests complete, the buffer must not move or change and the file must stay open.
    unsafe fn push(&mut self, file: &File, write: &SegmentWrite, done: usize, dsync: bool);

    /// Submits the queued requests and waits for `want` completions.
    fn submit_and_wait(&mut self, want: usize) -> io::Result<()>;

    /// Whether requests are queued that the kernel has not taken.
    fn has_queued(&mut self) -> bool;

    /// Whether the kernel defers completions until this thread makes a system call.
    fn defers_completions(&mut self) -> bool;

    /// The next completion, if any.
    fn completion(&mut self) -> Option<Completion>;
}

/// A real io_uring.
pub(crate) struct KernelRing {
    ring: IoUring,
    /// Registered bytes per buffer; 0 if registration failed.
    registered_bytes: usize,
    /// The buffers with a lower index are registered.
    registered_buffers: usize,
    /// The segment in each registered-file slot; `None` if registration failed.
    slots: Option<[Option<u64>; FILE_SLOTS]>,
    /// The ring signals it, and must not outlive it.
    _wake: Wake,
}

impl KernelRing {
    /// # Errors
    /// If the kernel or a filter denies io_uring, or there is no memory for it.
    pub(crate) fn new(buffers: &[Buffer], wake: Wake) -> io::Result<KernelRing> {
        let ring = new_ring()?;
        ring.submitter().register_eventfd(wake.as_raw_fd())?;
        let registered_bytes = buffers.iter().map(|buffer| buffer.len()).min().unwrap_or(0).min(REGISTERED_BYTES_MAX);
        let known: Vec<libc::iovec> = buffers
            .iter()
            .map(|buffer| libc::iovec { iov_base: buffer.as_ptr().cast_mut().cast(), iov_len: registered_bytes })
            .collect();
        // SAFETY: each entry is a prefix of a live anonymous mapping. The kernel pins the pages, so they stay valid
        // even after unmapping. The callers of `push` justify each read from them.
        let takes_buffers = unsafe { ring.submitter().register_buffers(&known) }.is_ok();
        let takes_files = ring.submitter().register_files(&[-1; FILE_SLOTS]).is_ok();
        Ok(KernelRing {
            ring,
            registered_bytes: if takes_buffers { registered_bytes } else { 0 },
            registered_buffers: buffers.len(),
            slots: takes_files.then_some([None; FILE_SLOTS]),
            _wake: wake,
        })
    }

    /// Simulates a kernel that cannot register files.
    #[cfg(test)]
    pub(crate) fn disable_file_slots(&mut self) {
        self.slots = None;
    }

    fn register_file(&mut self, segment: u64, file: &File) {
        let Some(slots) = &mut self.slots else { return };
        let slot = segment as usize % FILE_SLOTS;
        if slots[slot] == Some(segment) {
            return;
        }
        match self.ring.submitter().register_files_update(slot as u32, &[file.as_raw_fd()]) {
            Ok(1) => slots[slot] = Some(segment),
            _ => self.slots = None,
        }
    }
}

impl Ring for KernelRing {
    // SAFETY: as the trait requires, the caller keeps the buffer in place until completion.
    unsafe fn push(&mut self, file: &File, write: &SegmentWrite, done: usize, dsync: bool) {
        self.register_file(write.segment, file);
        let rest = write.range.start + done..write.range.end;
        let offset = write.offset + done as u64;
        let bytes = &write.buffer[rest.clone()];
        let (from, length) = (bytes.as_ptr(), u32::try_from(bytes.len()).expect("a group within its limit"));
        let flags = if dsync { libc::RWF_DSYNC } else { 0 };
        let index = write.buffer.index() as u16;
        let slot = types::Fixed((write.segment as usize % FILE_SLOTS) as u32);
        let fd = types::Fd(file.as_raw_fd());
        let is_registered = write.buffer.index() < self.registered_buffers && rest.end <= self.registered_bytes;
        let has_slot = self.slots.is_some();
        let written = match (is_registered, has_slot) {
            (true, true) => opcode::WriteFixed::new(slot, from, length, index).offset(offset).rw_flags(flags).build(),
            (true, false) => opcode::WriteFixed::new(fd, from, length, index).offset(offset).rw_flags(flags).build(),
            (false, true) => opcode::Write::new(slot, from, length).offset(offset).rw_flags(flags).build(),
            (false, false) => opcode::Write::new(fd, from, length).offset(offset).rw_flags(flags).build(),
        };
        let tag = |request: Request| u64::from(index) << 1 | request as u64;
        let written = written.user_data(tag(Request::Write));
        let datasync = types::FsyncFlags::DATASYNC;
        let synced = if has_slot {
            opcode::Fsync::new(slot).flags(datasync).build()
        } else {
            opcode::Fsync::new(fd).flags(datasync).build()
        };
        let linked = [written.clone().flags(squeue::Flags::IO_LINK), synced.user_data(tag(Request::Sync))];
        let requests = if dsync { std::slice::from_ref(&written) } else { &linked[..] };
        // SAFETY: the caller keeps the memory and the file.
        let queued = unsafe { self.ring.submission().push_multiple(requests) };
        assert!(queued.is_ok(), "the queue holds {} requests beyond its size", requests.len());
    }

    fn submit_and_wait(&mut self, want: usize) -> io::Result<()> {
        self.ring.submit_and_wait(want).map(drop)
    }

    fn has_queued(&mut self) -> bool {
        !self.ring.submission().is_empty()
    }

    fn defers_completions(&mut self) -> bool {
        self.ring.submission().taskrun()
    }

    fn completion(&mut self) -> Option<Completion> {
        let completion = self.ring.completion().next()?;
        let tag = completion.user_data();
        let request = if tag & 1 == Request::Sync as u64 { Request::Sync } else { Request::Write };
        Some((request, (tag >> 1) as usize, completion.result()))
    }
}

fn new_ring() -> io::Result<IoUring> {
    // Completions wait for this thread to enter the kernel, which it does every turn, instead of interrupting it.
    let cooperative = IoUring::builder().setup_coop_taskrun().setup_taskrun_flag().build(QUEUE_ENTRIES);
    // Kernels before 5.19 lack these flags.
    cooperative.or_else(|_| IoUring::builder().build(QUEUE_ENTRIES))
}
