//! A real `fork()`. A test that calls it has to be the only test in its process.

use std::io::{Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `work` in a child. The returned closure waits for the child, and yields the numbers that it returned.
pub fn fork(work: &mut dyn FnMut() -> Vec<u64>) -> impl FnOnce() -> Vec<u64> + use<> {
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    // SAFETY: the child calls only the allocator, which glibc keeps usable, and the code under test.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // SAFETY: no preconditions. A child that hangs fails the test.
        unsafe { libc::alarm(60) };
        let result = catch_unwind(AssertUnwindSafe(work)).map_err(|panic| panic.downcast_ref::<String>().cloned());
        let _ = writer.write_all(serde_json::json!(result).to_string().as_bytes());
        // SAFETY: no preconditions.
        unsafe { libc::_exit(0) };
    }
    move || {
        let mut result = String::new();
        reader.read_to_string(&mut result).unwrap();
        // SAFETY: a null status is allowed.
        assert_eq!(unsafe { libc::waitpid(child, std::ptr::null_mut(), 0) }, child);
        serde_json::from_str::<Result<Vec<u64>, Option<String>>>(&result).expect("the child has finished").unwrap()
    }
}
