//! The operations that `DESIGN.md` calls lock-free finish while another thread is stopped at any instruction.
#![cfg(not(loom))]
#![allow(unsafe_code, reason = "stops a thread with a signal, and has to know when that thread is in the allocator")]

mod harness;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::os::unix::thread::{JoinHandleExt, RawPthread};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use harness::{Harness, NOW, begin, harness, writes};
use seriatim_core::*;

const STOPS: usize = 300;
const SIGUSR1: i32 = 10;

/// The states of the thread that gets the signal.
const RUNNING: u8 = 0;
const SIGNALLED: u8 = 1;
const STOPPED: u8 = 2;
const RESUMED: u8 = 3;
static STATE: AtomicU8 = AtomicU8::new(RUNNING);
static IS_OVER: AtomicBool = AtomicBool::new(false);

thread_local! {
    static IS_ALLOCATING: Cell<bool> = const { Cell::new(false) };
}

/// The system's allocator has locks of its own, so a thread is never stopped inside that allocator.
struct Marking;

fn marked<T>(call: impl FnOnce() -> T) -> T {
    IS_ALLOCATING.set(true);
    let result = std::hint::black_box(call)();
    IS_ALLOCATING.set(false);
    result
}

// SAFETY: every call is handed on to the system's allocator as it came, and a cell without a destructor is set around it.
unsafe impl GlobalAlloc for Marking {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of `alloc`.
        marked(|| unsafe { System.alloc(layout) })
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of `dealloc`, and the memory came from `System`.
        marked(|| unsafe { System.dealloc(pointer, layout) });
    }
}

#[global_allocator]
static MARKING: Marking = Marking;

unsafe extern "C" {
    fn signal(number: i32, handler: extern "C" fn(i32)) -> usize;
    fn pthread_kill(thread: RawPthread, number: i32) -> i32;
}

extern "C" fn stop_here(_: i32) {
    if !IS_ALLOCATING.get() {
        STATE.store(STOPPED, SeqCst);
        wait_while(STOPPED);
    }
    STATE.store(RUNNING, SeqCst);
}

fn wait_while(state: u8) {
    while STATE.load(SeqCst) == state {
        thread::sleep(Duration::from_micros(50));
    }
}

/// Begins, commits and publishes, and so passes through every lock of an ordinary transaction.
fn work(sequencer: &Sequencer, mut harness: Harness) {
    let mut scratch = Scratch::new();
    while !IS_OVER.load(SeqCst) {
        let tx = begin(sequencer).first;
        let _ = sequencer.commit(NOW, tx, &writes(&[1, 2, 3]), &mut scratch);
        harness.publish();
    }
}

fn lock_free_operations(sequencer: &Sequencer) {
    let tx = begin(sequencer).first;
    assert!(sequencer.timestamps(1).unwrap().0 > tx);
    assert!(!sequencer.snapshot().is_visible(tx));
    assert!(matches!(sequencer.abort(tx), End::Ended { .. }));
}

#[test]
fn lock_free_operations_pass_a_stopped_thread() {
    let limits = Limits { conflict_index_bytes: 1 << 16, ..Limits::default() };
    let (sequencer, harness) = harness(limits, 1_000, 1 << 40);
    let (shared, (started, has_started)) = (Arc::clone(&sequencer), mpsc::channel());
    let worker = thread::spawn(move || {
        // The first use of the epochs initialises them under a lock.
        drop(shared.snapshot());
        started.send(()).unwrap();
        work(&shared, harness);
    });
    has_started.recv().unwrap();
    // SAFETY: the handler only uses atomics, a thread-local cell without a destructor, and `nanosleep`.
    unsafe { signal(SIGUSR1, stop_here) };
    let mut stops = 0;
    while stops < STOPS {
        // A signal that comes before the worker has gone on would stop the worker at the same instruction again.
        let ticket = sequencer.next_ticket();
        while sequencer.next_ticket() == ticket {
            thread::yield_now();
        }
        STATE.store(SIGNALLED, SeqCst);
        // SAFETY: the thread has not been joined, so its handle is valid.
        assert_eq!(unsafe { pthread_kill(worker.as_pthread_t(), SIGUSR1) }, 0);
        wait_while(SIGNALLED);
        if STATE.load(SeqCst) == STOPPED {
            let (shared, (done, is_done)) = (Arc::clone(&sequencer), mpsc::channel());
            thread::spawn(move || {
                lock_free_operations(&shared);
                done.send(()).unwrap();
            });
            is_done.recv_timeout(Duration::from_secs(60)).expect("an operation waits for the stopped thread");
            stops += 1;
            STATE.store(RESUMED, SeqCst);
            wait_while(RESUMED);
        }
    }
    IS_OVER.store(true, SeqCst);
    worker.join().unwrap();
}
