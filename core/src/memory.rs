//! Lazily allocated zeroed arrays, and cache prefetching.
//!
//! The conflict index and the table of open transactions are large and mostly empty after a start. The operating system
//! hands out zeroed pages on first touch, and a page starts a cache line.

#[cfg(not(loom))]
use std::marker::PhantomData;
use std::ops::Deref;

#[cfg(not(loom))]
use memmap2::{MmapMut, MmapOptions};

use crate::sync::{AtomicU32, AtomicU64};

/// Size of a huge page on x86-64. Other architectures have none that are smaller.
pub(crate) const LARGE_PAGE_BYTES: usize = 2 << 20;

/// The page size of an array.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pages {
    /// Normal pages, so that only the used parts take memory.
    Small,
    /// Huge pages where available (Linux, 2 MiB on x86-64). They avoid TLB misses in random reads of a large array.
    Large,
}

/// Types for which all bits zero is a value, and which need no drop.
///
/// # Safety
/// Both must hold.
pub(crate) unsafe trait Zeroed: Default {}

// SAFETY: an atomic integer has the representation of its integer, and zero is one. (Loom's are never made this way.)
unsafe impl Zeroed for AtomicU32 {}
// SAFETY: as above.
unsafe impl Zeroed for AtomicU64 {}
// SAFETY: an array is its items and nothing else.
unsafe impl<T: Zeroed, const N: usize> Zeroed for [T; N] where [T; N]: Default {}

/// A fixed number of zeroed `T`, the first of which starts a cache line.
#[cfg(not(loom))]
pub(crate) struct ZeroedArray<T> {
    memory: MmapMut,
    len: usize,
    items: PhantomData<T>,
}

#[cfg(not(loom))]
impl<T> ZeroedArray<T> {
    /// An array of `len` zeroes, whose memory is touched when it is used.
    pub(crate) fn new(len: usize, pages: Pages) -> ZeroedArray<T>
    where
        T: Zeroed,
    {
        assert!(size_of::<T>() > 0 && align_of::<T>() <= 8 && len > 0);
        let bytes = size_of::<T>().checked_mul(len).expect("the array fits memory");
        let memory = MmapOptions::new().len(bytes).map_anon();
        let memory = memory.unwrap_or_else(|error| panic!("{bytes} bytes of memory: {error}"));
        #[cfg(target_os = "linux")]
        if pages == Pages::Large {
            // Only a hint: if it fails, the array gets normal pages.
            let _ = memory.advise(memmap2::Advice::HugePage);
        }
        ZeroedArray { memory, len, items: PhantomData }
    }
}

#[cfg(not(loom))]
impl<T> Deref for ZeroedArray<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        // SAFETY: `new` mapped `len` items, and a page is aligned for any `T` with an alignment of at most 8. The
        // mapping starts zeroed, and zero is a valid `T`. It is private and lives as long as the array.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr().cast(), self.len) }
    }
}

/// Loom's atomics have to be made one by one.
#[cfg(loom)]
pub(crate) struct ZeroedArray<T>(Box<[T]>);

#[cfg(loom)]
impl<T> ZeroedArray<T> {
    pub(crate) fn new(len: usize, _: Pages) -> ZeroedArray<T>
    where
        T: Zeroed,
    {
        ZeroedArray((0..len).map(|_| T::default()).collect())
    }
}

#[cfg(loom)]
impl<T> Deref for ZeroedArray<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

/// Prefetches the cache line of `item`. Has no other effect.
#[inline]
pub fn prefetch<T>(item: &T) {
    prefetch_line(std::ptr::from_ref(item).cast());
}

/// Prefetches all cache lines of `item`, which should have only a few.
#[inline]
pub fn prefetch_all<T>(item: &T) {
    const LINE_BYTES: usize = 64;
    let start: *const u8 = std::ptr::from_ref(item).cast();
    for offset in (0..size_of::<T>()).step_by(LINE_BYTES).chain(size_of::<T>().checked_sub(1)) {
        prefetch_line(start.wrapping_add(offset));
    }
}

#[inline]
fn prefetch_line(address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(loom)))]
    // SAFETY: a prefetch reads nothing and cannot fault; the instruction is part of every x86_64.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(all(target_arch = "x86_64", not(loom))))]
    let _ = address;
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::sync::Ordering::Relaxed;

    #[test]
    fn array_is_zeroed_aligned_and_writable() {
        for (len, pages) in [(1, Pages::Small), (7, Pages::Large), (1 << 16, Pages::Large)] {
            let array = ZeroedArray::<[AtomicU64; 8]>::new(len, pages);
            assert_eq!(array.len(), len);
            assert_eq!(array.as_ptr().addr() % 64, 0);
            assert!(array.iter().flatten().all(|word| word.load(Relaxed) == 0));
            array[len - 1][7].store(9, Relaxed);
            prefetch(&array[len - 1]);
            assert_eq!(array[len - 1][7].load(Relaxed), 9);
        }
    }
}
