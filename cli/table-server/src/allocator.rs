//! The allocator of the binary, which is mimalloc, and its options.
//!
//! With huge pages, each thread's heap grows in steps of 2 MiB, and a table server takes twice the memory. So the heap
//! does not ask for them. The crate's feature `no_thp` turns them off for the whole process, and would take them from
//! the conflict index too. A table server goes that far only where the kernel uses them unasked.
//!
//! mimalloc keeps freed memory for a while. A large transaction frees several copies of its buffer as it grows, and
//! these would exceed the server's limit on buffers. So large allocations bypass the heap, and are returned at once.
//!
//! The binary uses mimalloc because a table server frees on one thread what another thread has allocated, which is slow
//! with glibc's allocator. The libraries choose no allocator.

use std::ffi::c_long;
use std::fs;

/// A larger allocation gets a mapping of its own from the system.
const HEAP_OBJECT_KIB_MAX: c_long = 4 << 10;
/// With less memory than this, freed memory goes back to the system at once. Keeping it for a while saves page faults,
/// but takes 50 MiB and more under a heavy load.
const AMPLE_MEMORY_BYTES: u64 = 1 << 30;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The standard library allocates before `main`, and that first allocation maps the heap. So the loader has to set the
/// options. mimalloc's own constructor has a priority and runs earlier, or else it would deny the process huge pages.
#[used]
// SAFETY: the loader calls each entry of this section once, as a C function. This function only sets variables.
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = set_options;

extern "C" fn set_options() {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_max_object_size, HEAP_OBJECT_KIB_MAX);
    mimalloc::option_set_enabled(mimalloc::sys::mi_option_allow_thp, false);
}

/// Has the allocator keep no freed memory, if the machine or the cgroup has only `memory_bytes` and these are few.
pub(crate) fn fit_to(memory_bytes: u64) {
    if memory_bytes < AMPLE_MEMORY_BYTES {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    }
}

/// Turns huge pages off for this process if the kernel would give them to the heap unasked.
pub(crate) fn refuse_unasked_huge_pages() {
    // A kernel without this file has no transparent huge pages.
    let setting = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default();
    if setting.contains("[always]")
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::warn!(%error, "huge pages cannot be turned off, and may double the memory: use the setting madvise");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    #[test]
    fn heap_asks_for_no_huge_pages() {
        let allocated = Box::new(0_u8);
        let address = &raw const *allocated as usize;
        let is_heap = |line: &&str| {
            let range = line.split_once(' ').and_then(|(range, _)| range.split_once('-'));
            let parse = |hex| usize::from_str_radix(hex, 16).unwrap();
            range.is_some_and(|(start, end)| (parse(start)..parse(end)).contains(&address))
        };
        let maps = fs::read_to_string("/proc/self/smaps").unwrap();
        let flags = maps.lines().skip_while(|line| !is_heap(line)).find(|line| line.starts_with("VmFlags:")).unwrap();
        assert!(!flags.contains(" hg"), "{flags}");
    }

    #[test]
    fn only_a_small_machine_gets_freed_memory_back_at_once() {
        let keeps_freed_memory = |memory_mib: u64| {
            super::fit_to(memory_mib << 20);
            mimalloc::option_get(mimalloc::sys::mi_option_purge_delay) > 0
        };
        assert_eq!([4096, 256].map(keeps_freed_memory), [true, false]);
    }
}
