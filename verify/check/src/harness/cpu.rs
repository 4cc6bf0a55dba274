//! The CPU time of local processes, in seconds.

use std::{fs, io};

use rustix::time::{ClockId, clock_gettime};

/// `USER_HZ`, which is 100 on every current architecture.
const TICKS_PER_S: f64 = 100.0;
/// Fields of `/proc/PID/stat`, counted from the state.
const PARENT: usize = 1;
const ENDED_CHILDREN: [usize; 2] = [13, 14];

/// With the threads that have ended.
pub fn of_this_process() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The threads that a process has now.
pub fn of_threads(pid: u32) -> io::Result<f64> {
    let of_thread = |thread: io::Result<fs::DirEntry>| {
        // The first field is the time in ns. The thread may have ended since it was listed.
        let stat = fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?;
        stat.split_ascii_whitespace().next()?.parse::<f64>().ok()
    };
    let ns = fs::read_dir(format!("/proc/{pid}/task"))?.filter_map(of_thread).reduce(|sum, ns| sum + ns);
    ns.map(|ns| ns / 1e9).ok_or_else(|| io::Error::other("no time in schedstat"))
}

/// A process with its children, also those that have ended.
pub fn of_family(pid: u32) -> io::Result<f64> {
    let all = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let children: f64 = all.filter(|&one| parent(one) == Some(pid)).filter_map(|child| of_threads(child).ok()).sum();
    let ended: u64 = ENDED_CHILDREN.iter().filter_map(|&field| stat(pid, field)).sum();
    Ok(of_threads(pid)? + children + ended as f64 / TICKS_PER_S)
}

pub fn parent(pid: u32) -> Option<u32> {
    stat(pid, PARENT)?.try_into().ok()
}

fn stat(pid: u32, field: usize) -> Option<u64> {
    // The name, in brackets, may hold anything.
    let line = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    line.rsplit_once(')')?.1.split_ascii_whitespace().nth(field)?.parse().ok()
}
