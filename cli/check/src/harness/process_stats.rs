//! CPU usage of another process, from `/proc`.

use std::fs;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

/// Sleeps for `time` and returns the share of one CPU that the process used meanwhile.
pub fn cpu_share(pid: u32, time: Duration) -> io::Result<f64> {
    let (started, before) = (Instant::now(), cpu_seconds(pid)?);
    thread::sleep(time);
    Ok((cpu_seconds(pid)? - before) / started.elapsed().as_secs_f64())
}

fn cpu_seconds(pid: u32) -> io::Result<f64> {
    // The first field of `schedstat` is the thread's CPU time in ns.
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?;
    threads
        .map(|thread| {
            let stat = fs::read_to_string(thread?.path().join("schedstat"))?;
            let ran = stat.split_ascii_whitespace().next().and_then(|ran| ran.parse::<f64>().ok());
            ran.map(|ns| ns / 1e9).ok_or_else(|| io::Error::other("no time in schedstat"))
        })
        .sum()
}

pub fn median(mut all: Vec<f64>) -> f64 {
    all.sort_unstable_by(f64::total_cmp);
    all[all.len() / 2]
}
