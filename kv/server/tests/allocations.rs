//! A cached get allocates nothing in the table server. This is a program of its own, because it counts the allocations
//! of all threads but the test's.
#![allow(unsafe_code, reason = "implements a counting allocator")]

#[allow(dead_code, reason = "the suite uses the rest")]
#[path = "suite/support.rs"]
mod support;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};

use seriatim_wire::tables::Action::Get;
use seriatim_wire::tables::Write::Put;
use seriatim_wire::tables::{Call, Step, Writes};
use support::{Served, keys, once, values};

/// The system allocator, which counts the allocations of the server's threads.
struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

// SAFETY: every call is handed on to the system's allocator as it came. The provided `realloc` calls `alloc`.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(u64::from(!IS_CLIENT.get()), Ordering::Relaxed);
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of `dealloc`, and the memory came from `System`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

#[test]
fn cached_get_allocates_nothing() {
    const GETS: u64 = 1_000;
    IS_CLIENT.set(true);
    let served = Served::start();
    let (mut peer, get) = (served.connect(), Get(keys("t", &["a"])));
    peer.write(&[Put("t", b"a", b"1")]).unwrap();
    peer.read(get.clone());
    let call = Call::Transaction(Step::new(once(), Writes::default(), get.clone()));
    let mut requests = Vec::new();
    for id in 0..GETS {
        let mut frame = call.op().request(&mut requests, id);
        call.put(frame.body());
        frame.finish();
    }
    let mut round = || {
        let before = ALLOCATIONS.load(Ordering::Relaxed);
        peer.stream.write_all(&requests).unwrap();
        (0..GETS).for_each(|_| assert_eq!(peer.answer(get.clone()).unwrap().1, values(&[Some("1")])));
        ALLOCATIONS.load(Ordering::Relaxed) - before
    };
    // A turn of the server's loop allocates a little, and so does the background work that falls into some rounds.
    let fewest = (0..10).map(|_| round()).min().unwrap();
    assert!(fewest < GETS / 20, "{fewest} allocations for {GETS} gets");
}
