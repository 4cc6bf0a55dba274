//! How much processor time a thread, or another process of this machine, has used, and how much the host took away.

use std::path::Path;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::time::{ClockId, clock_gettime};

/// `USER_HZ`, which is 100 on every current architecture.
const TICKS_PER_S: f64 = 100.0;
/// Fields of `/proc/PID/stat`, counted from the state. Each pair is user time and system time, in ticks.
const PARENT: usize = 1;
const OWN_TIME: [usize; 2] = [11, 12];
const ENDED_CHILDREN_TIME: [usize; 2] = [13, 14];

/// CPU time of the calling thread, accurate to one scheduler tick. `None` if the kernel does not report it.
pub fn of_this_thread() -> Option<Duration> {
    of_thread(Path::new("/proc/thread-self"))
}

/// CPU time of the thread with this directory in `/proc`. `None` also if the thread has ended.
fn of_thread(directory: &Path) -> Option<Duration> {
    let stat = fs::read_to_string(directory.join("schedstat")).ok()?;
    stat.split_ascii_whitespace().next()?.parse().ok().map(Duration::from_nanos)
}

/// CPU seconds of this process, including its threads that have ended.
pub fn of_this_process() -> f64 {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default().as_secs_f64()
}

/// CPU seconds of the threads that a process has now.
pub fn of_threads(pid: u32) -> io::Result<f64> {
    let times = fs::read_dir(format!("/proc/{pid}/task"))?.filter_map(|thread| of_thread(&thread.ok()?.path()));
    let sum = times.reduce(|sum, time| sum + time).ok_or_else(|| io::Error::other("no time in schedstat"))?;
    Ok(sum.as_nanos() as f64 / 1e9)
}

/// CPU seconds of a process and its children, including the children that have ended.
pub fn of_family(pid: u32) -> io::Result<f64> {
    let all = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let children: f64 = all.filter(|&one| parent(one) == Some(pid)).filter_map(|child| of_threads(child).ok()).sum();
    let ended = stat_of(pid).and_then(|stat| ticks_in(&stat, ENDED_CHILDREN_TIME)).unwrap_or(0);
    Ok(of_threads(pid)? + children + ended as f64 / TICKS_PER_S)
}

/// The parent of a process. `None` if the process is gone.
pub fn parent(pid: u32) -> Option<u32> {
    field_in(&stat_of(pid)?, PARENT)?.try_into().ok()
}

/// The share of a processor that this process uses while the caller sleeps for `time`.
pub fn share_while_asleep(time: Duration) -> f64 {
    share_during(|| std::thread::sleep(time)).1
}

/// The result of `work`, and the processors that this process kept busy meanwhile.
pub fn share_during<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let (before, started) = (of_this_process(), Instant::now());
    (work(), (of_this_process() - before).max(0.0) / started.elapsed().as_secs_f64())
}

/// The result of `work`, during which another thread keeps one processor busy.
pub fn beside_busy_thread<T>(work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        // A panic drops the sender too. The loop has no pause instruction, at which a hypervisor may take the processor.
        let (_working, ended) = mpsc::channel::<()>();
        scope.spawn(move || while ended.try_recv() == Err(TryRecvError::Empty) {});
        work()
    })
}

/// Processor time that a process has used so far, all its threads together, in steps of 10 ms. `None` if it is gone.
pub fn of_process(pid: u32) -> Option<Duration> {
    Some(Duration::from_secs_f64(ticks_in(&stat_of(pid)?, OWN_TIME)? as f64 / TICKS_PER_S))
}

fn stat_of(pid: u32) -> Option<String> {
    fs::read_to_string(format!("/proc/{pid}/stat")).ok()
}

fn ticks_in(stat: &str, [user, system]: [usize; 2]) -> Option<u64> {
    Some(field_in(stat, user)? + field_in(stat, system)?)
}

fn field_in(stat: &str, field: usize) -> Option<u64> {
    // The name of the process, in brackets, may hold anything, so the fields are counted from the last bracket.
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(field)?.parse().ok()
}

/// The machine's ticks so far: those that the hypervisor gave to other guests, and all.
#[derive(Clone, Copy)]
pub struct Steal {
    stolen: u64,
    all: u64,
}

impl Steal {
    /// Zero where the kernel does not report them.
    pub fn now() -> Steal {
        let text = fs::read_to_string("/proc/stat").unwrap_or_default();
        // User, nice, system, idle, iowait, irq, softirq and steal.
        let ticks: Vec<u64> = text.split_ascii_whitespace().skip(1).take(8).filter_map(|it| it.parse().ok()).collect();
        Steal { stolen: ticks.get(7).copied().unwrap_or(0), all: ticks.iter().sum() }
    }

    /// The share that the host has taken since.
    pub fn percent_since(self) -> f64 {
        let now = Steal::now();
        100.0 * now.stolen.saturating_sub(self.stolen) as f64 / now.all.saturating_sub(self.all).max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_parsed_after_any_process_name() {
        let line = "77 (a) b (c) S 1 77 77 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 1 0 1234 0 0";
        assert_eq!(ticks_in(line, OWN_TIME), Some(300));
        assert_eq!(ticks_in("77 (a) S 1", OWN_TIME), None);
    }

    #[test]
    fn busy_thread_ends_with_the_work_or_its_panic() {
        assert_eq!(beside_busy_thread(|| 7), 7);
        assert!(std::panic::catch_unwind(|| beside_busy_thread(|| panic!("the work fails"))).is_err());
    }

    #[test]
    fn cpu_time_advances_in_a_busy_loop() {
        let before = of_this_thread().expect("the kernel keeps scheduler statistics");
        while of_this_thread().expect("it was there before") == before {}
        assert!(of_process(std::process::id()).is_some());
    }
}
