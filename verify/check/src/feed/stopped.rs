//! The last phase of `check feed`: a named consumer is stopped while large messages are committed.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Serialize;
use seriatim_core::StoreName;
use seriatim_core::feed::HolderKind;
use seriatim_kit::Signal;
use seriatim_kv::FollowOptions;

use super::consumer::{Consumer, HOLDER_BYTES, limits};
use super::load::{Load, Pace, newest};
use super::replica::Replica;
use crate::error::{CheckError, doing, running};
use crate::harness::Harness;
use crate::harness::calls::feeds;

const MIB: u64 = 1 << 20;
/// 4 MiB a second.
const PACE: Pace = Pace { per_s: Some(128), message_bytes: 32 << 10, has_large: false };
/// By how much the peaks of the second half may exceed those of the first: what the store holds for a few seconds.
const SLACK_MIB: u64 = 32;
/// The log grows to this size before it recycles its segments, whatever it holds, and then varies by two segments.
const LOG_MIB: u64 = 1024;
const LOG_SLACK_MIB: u64 = 128;
/// How long an untimed run goes on committing until the stopped consumer is dropped.
const DROPPED_WITHIN: Duration = Duration::from_secs(30);
const SAMPLE_EVERY: Duration = Duration::from_millis(250);

/// Results of the phase. The pairs are the leader's peaks in its two halves. Field names are stable JSON keys.
#[derive(Default, Serialize)]
pub struct Stopped {
    commits: u64,
    committed_mib: u64,
    memory_mib: [u64; 2],
    disk_mib: [u64; 2],
    tail_mib: [u64; 2],
}

pub fn check(
    harness: &Harness,
    shard: &str,
    load: &Load<'_>,
    secs: u64,
    is_timed: bool,
) -> Result<Stopped, CheckError> {
    let (holder, violations) = (StoreName::new("sleeper").expect("a short name"), &harness.violations);
    // In a short phase, what is committed in an eighth of it.
    let bytes = HOLDER_BYTES.min(secs * MIB / 2);
    let follower = load.db.follow(FollowOptions { holder: Some(holder.clone()), limits: limits(bytes), after: None });
    let replica = Arc::new(Mutex::new(Replica::after(follower.map_err(running("follow"))?.position())));
    let mut consumer = Consumer::start(harness, shard, (&holder, bytes), &replica, true)?;
    let slow = Pace { message_bytes: 0, ..PACE };
    consumer.wait_for(harness, newest(&load.run(slow, || harness.wait(SAMPLE_EVERY))?))?;
    consumer.process.signal(Signal::STOP).map_err(doing("stop the consumer"))?;

    let (client, server) = (harness.connect()?, &harness.servers.all()[harness.servers.leader()?]);
    let mut stopped = Stopped::default();
    for half in 0..2 {
        let sample = || {
            let tail = feeds(&client)?.iter().map(|feed| feed.bytes).sum();
            let peaks = [&mut stopped.memory_mib, &mut stopped.disk_mib, &mut stopped.tail_mib];
            for (peak, bytes) in peaks.into_iter().zip([server.resident_bytes()?, server.disk_bytes()?, tail]) {
                peak[half] = peak[half].max(bytes / MIB);
            }
            Ok(false)
        };
        let commits =
            load.run(PACE, || harness.holds_within(Duration::from_secs(secs) / 2, SAMPLE_EVERY, sample).map(drop))?;
        // Half of what the pace asks for. With few commits, any size would look flat.
        let due = PACE.per_s.filter(|_| is_timed).map_or(1, |per_s| per_s * secs / 4);
        if (commits.len() as u64) < due {
            violations.add(format!("only {} commits succeeded while a consumer was stopped", commits.len()));
        }
        stopped.commits += commits.len() as u64;
    }
    stopped.committed_mib = stopped.commits * PACE.message_bytes as u64 / MIB;
    let Stopped { memory_mib, disk_mib, tail_mib, .. } = stopped;
    let allowed = [memory_mib[0] + SLACK_MIB, LOG_MIB.max(disk_mib[0] + LOG_SLACK_MIB), tail_mib[0] + SLACK_MIB];
    for ((what, [first, second]), allowed) in
        [("memory", memory_mib), ("disk", disk_mib), ("tail", tail_mib)].into_iter().zip(allowed)
    {
        if second > allowed {
            violations
                .add(format!("the server's {what} grew from {first} to {second} MiB while a consumer was stopped"));
        }
    }

    let held = || {
        Ok::<_, CheckError>(feeds(&client)?.into_iter().flat_map(|feed| feed.holders).find(|held| held.name == holder))
    };
    let is_dropped = || Ok(held()?.is_some_and(|held| (held.kind, held.bytes) == (HolderKind::Dropped, 0)));
    if !is_timed && !is_dropped()? {
        // A slow disk may have kept the commits below the holder's limit.
        load.run(PACE, || harness.holds_within(DROPPED_WITHIN, SAMPLE_EVERY, is_dropped).map(drop))?;
    }
    if !is_dropped()? {
        let held = held()?;
        violations.add(format!("after {} MiB the stopped consumer's holder is {held:?}", stopped.committed_mib));
        return Ok(stopped);
    }
    // The process must learn it, and so must its successor.
    harness.wait_until_ok("the tail was not released", || load.db.catch_up())?;
    consumer.process.signal(Signal::CONT).map_err(doing("resume the consumer"))?;
    for mut consumer in [consumer, Consumer::start(harness, shard, (&holder, bytes), &replica, true)?] {
        harness.wait_until("a dropped consumer was told nothing", || consumer.has_ended())?;
        if let Some(why) = consumer.why_it_ended() {
            violations.add(format!("a consumer was not told that it was dropped: it {why}"));
        }
    }
    Ok(stopped)
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<42} {:>12}, {} MiB", "commits beside a stopped consumer", self.commits, self.committed_mib)?;
        let peaks = [("memory", self.memory_mib), ("disk", self.disk_mib), ("tail", self.tail_mib)];
        peaks.iter().try_for_each(|(what, [first, second])| {
            writeln!(f, "{:<42} {first:>12}, then {second} MiB", format!("  peak of the server's {what}"))
        })
    }
}
