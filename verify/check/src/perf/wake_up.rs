//! What it costs to wake an idle processor, and whether guest halt polling hides that.
//!
//! An idle virtual processor gives up its real one, and the host must schedule it again. With halt polling, the guest
//! kernel polls for a while first.

use std::fmt;
use std::fs;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::Serialize;

const GOVERNOR: &str = "/sys/devices/system/cpu/cpuidle/current_governor";
const POLL_NS: &str = "/sys/module/haltpoll/parameters/guest_halt_poll_ns";
/// How long the processor is idle before each wake-up: about as long as during a fast sync.
const IDLE: Duration = Duration::from_micros(150);
const SAMPLES: usize = 501;

/// The result. Field names are stable JSON keys.
#[derive(Debug, Serialize)]
pub(super) struct WakeUp {
    /// For how long the kernel polls before it halts; 0 if that is off, and `None` if it has no halt polling.
    halt_poll_us: Option<u64>,
    /// The median time to wake a thread on an idle processor; `None` with only one processor.
    wake_up_us: Option<u64>,
}

impl WakeUp {
    pub fn measure() -> WakeUp {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        WakeUp { halt_poll_us: halt_poll_us(&read(GOVERNOR), &read(POLL_NS)), wake_up_us: wake_up_us() }
    }
}

fn halt_poll_us(governor: &str, poll_ns: &str) -> Option<u64> {
    poll_ns.trim().parse::<u64>().ok().filter(|_| governor.trim() == "haltpoll").map(|ns| ns.div_ceil(1_000))
}

fn wake_up_us() -> Option<u64> {
    let allowed = sched_getaffinity(None).ok()?;
    let mut processors = (0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor));
    // The first and the last are unlikely to be two threads of one core.
    let (waker, sleeper) = (processors.next()?, processors.next_back()?);
    let (send, wake_ups) = mpsc::sync_channel::<Instant>(0);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            bind(waker)?;
            (0..SAMPLES).try_for_each(|_| {
                let from = Instant::now();
                while from.elapsed() < IDLE {
                    std::hint::spin_loop();
                }
                send.send(Instant::now()).ok()
            })
        });
        let measured = scope.spawn(move || {
            bind(sleeper)?;
            let mut times: Vec<_> = wake_ups.iter().map(|sent| sent.elapsed()).collect();
            times.sort_unstable();
            times.get(times.len() / 2).map(|median| median.as_micros() as u64)
        });
        measured.join().ok()?
    })
}

fn bind(processor: usize) -> Option<()> {
    let mut only = CpuSet::new();
    only.set(processor);
    sched_setaffinity(None, &only).ok()
}

impl fmt::Display for WakeUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.wake_up_us {
            Some(us) => write!(f, "an idle processor wakes in {us} µs")?,
            None => write!(f, "not measured with one processor")?,
        }
        match (self.halt_poll_us, self.wake_up_us) {
            (None, _) => write!(f, "; no guest halt polling"),
            (Some(0), Some(us)) => write!(
                f,
                "; guest halt polling is off, and could save a commit up to {} µs: write 200000 to {POLL_NS}",
                2 * us
            ),
            (Some(0), None) => write!(f, "; guest halt polling is off"),
            (Some(us), _) => write!(f, "; guest halt polling is on, for {us} µs"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halt_polling_counts_only_with_its_governor() {
        let settings = [("haltpoll\n", "200000\n"), ("haltpoll\n", "0\n"), ("menu\n", "200000\n"), ("", "")];
        assert_eq!(settings.map(|(governor, ns)| halt_poll_us(governor, ns)), [Some(200), Some(0), None, None]);
    }

    #[test]
    fn report_names_the_saving_only_while_polling_is_off() {
        let text = |halt_poll_us| WakeUp { halt_poll_us, wake_up_us: Some(30) }.to_string();
        assert!(text(Some(0)).contains("is off, and could save a commit up to 60 µs"));
        assert_eq!(text(Some(200)), "an idle processor wakes in 30 µs; guest halt polling is on, for 200 µs");
    }
}
