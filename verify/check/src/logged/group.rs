//! Failovers that a Redis Cluster or Sentinels carry out themselves, and migrations of slots.

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use seriatim_kit::{RedisGroup, Signal};

use super::counts::Failovers;
use crate::clients::ClientPool;
use crate::error::{CheckError, doing};

/// The slots that move after each failover, and the pause before each of their keys.
const MIGRATIONS: usize = 2;
const KEY_PAUSE: Duration = Duration::from_millis(60);
/// The keys with the newest versions of rows.
const PARTITION_KEYS: &str = "seriatim:*:newest*";

/// A line for each balance in these keys: a hash of its row, and its newest version. A store refuses to read a replica.
const BALANCES: &str = "local lines = {} for _, key in ipairs(redis.call('KEYS', ARGV[1])) do \
    local all = redis.call('HGETALL', key) for i = 1, #all, 2 do if string.sub(all[i], 1, 8) == 'accounts' then \
    lines[#lines + 1] = redis.sha1hex(all[i]) .. string.format(' %08x%08x', struct.unpack('>I4I4', all[i + 1])) \
    end end end return lines";

/// For each balance on a node, its newest version, inverted.
fn balances(group: &RedisGroup, node: usize) -> io::Result<HashMap<String, String>> {
    let lines = group.server(node).ask(&["EVAL", BALANCES, "0", PARTITION_KEYS])?;
    Ok(lines.lines().filter_map(|line| line.split_once(' ')).map(|(row, place)| (row.into(), place.into())).collect())
}

/// Cuts a primary's replicas off for `lag`, kills it, and waits for its successor. With `deposed` it is only stopped until then, and
/// runs on for so long. Returns the old primary and the new one.
pub fn fail_over(
    group: &mut RedisGroup,
    (lag, deposed): (Duration, Option<Duration>),
    pool: &mut ClientPool,
    random: &mut fastrand::Rng,
    counts: &mut Failovers,
) -> Result<[usize; 2], CheckError> {
    // On a busy machine, the group may just have replaced a primary by itself. No replica would succeed the former one.
    if group.primaries().into_iter().any(|primary| group.replicas_of(primary).is_empty()) {
        group.settle().map_err(doing("wait for a failover that the group has begun"))?;
    }
    let old = random.choice(group.primaries()).ok_or(CheckError::Inconclusive("a store has no primary"))?;
    let replicas = group.replicas_of(old);
    replicas.iter().try_for_each(|node| group.cut_off(*node, true)).map_err(doing("cut a replica off"))?;
    pool.poll_for(lag)?;
    let read = |node: &usize| balances(group, *node).map(|found| (*node, found));
    // The primary comes first, so that only a replica that lags can lack any of its rows.
    let all: HashMap<_, _> =
        [&old].into_iter().chain(&replicas).map(read).collect::<Result<_, _>>().map_err(doing("read a node"))?;
    match deposed {
        Some(_) => group.server(old).signal(Signal::STOP).map_err(doing("stop a primary"))?,
        None => group.kill(old),
    }
    let new = group.await_successor(&replicas).map_err(doing("wait for a failover"))?;
    if let Some(time) = deposed {
        group.server(old).signal(Signal::CONT).map_err(doing("resume a primary"))?;
        pool.poll_for(time)?;
        group.kill(old);
        counts.deposed += 1;
    } else {
        counts.note_loss(
            all[&old].iter().filter(|(row, place)| all[&new].get(*row).is_none_or(|kept| kept > *place)).count(),
        );
    }
    Ok([old, new])
}

/// Moves slots with partitions away from the primary that has most. Redis itself loses a moved key if its target fails over at once,
/// so this waits for the replicas.
pub fn migrate(group: &RedisGroup, random: &mut fastrand::Rng, counts: &mut Failovers) -> io::Result<()> {
    for _ in 0..MIGRATIONS {
        let slots_on = |node| group.slots_on(node, PARTITION_KEYS).map(|slots| (node, slots));
        let mut all = group.primaries().into_iter().map(slots_on).collect::<io::Result<Vec<_>>>()?;
        all.sort_by_key(|(_, slots)| slots.len());
        let Some((from, slots)) = all.pop() else { break };
        let Some(((to, _), slot)) = random.choice(all).zip(random.choice(slots)) else { break };
        group.migrate(slot, [from, to], |_| std::thread::sleep(KEY_PAUSE))?;
        counts.slots_migrated += 1;
    }
    group.settle()
}
