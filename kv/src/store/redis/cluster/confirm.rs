//! Confirms writes in a cluster: each on its primary and on all replicas of that primary.
//!
//! **Replicas.** The sequencer records one number for a store. Here it is the lowest that any shard has, and every shard must reach
//! it. A shard must also have the answers of all replicas that the cluster lists for it, connected or not, because any of them may be
//! promoted. A deposed primary still lists its successor, which never answers. If a shard lacks an answer, the store counts at least one
//! replica, and fewer that have confirmed.
//!
//! **Migrations.** A key moves with all its writes, so a later move takes no position back. But until a move is over, a failover of the
//! source can bring the old copy back, which lacks what the target has confirmed. So a confirmation follows no `ASK`, and counts only
//! if after the wait no slot of it is being migrated, and all its primaries agree on the owners. They then vote for no stale claim.
//!
//! Redis deletes a moved key before the target's replicas have it. A failover in between loses the whole key, whatever was released,
//! and the partition is refused as missing.

use std::sync::Arc;
use std::time::Instant;

use redis::{FromRedisValue, Value, cmd};

use super::map::Node;
use super::{Attempts, Cluster, unsettled, without_errors};
use crate::store::StoreError;
use crate::store::connections::{Failure, Request};
use crate::store::partitions::replicas::Counts;
use crate::store::partitions::{Unconfirmable, Wait};
use crate::store::redis::confirm::{self, Before};
use crate::store::redis::rounds::Round;
use crate::store::redis::session::{Batch, Call, Session};

/// A node's reply to `CLUSTER NODES`.
struct View(String);

impl View {
    fn of(session: &mut Session) -> Result<View, Failure> {
        let reply = session.exchange(Request::Read, false, &[cmd("CLUSTER").arg("NODES").clone()])?.remove(0);
        match reply.extract_error() {
            Ok(text) => String::from_redis_value(text).map(View).map_err(Failure::unavailable),
            Err(error) => {
                let why = format!("the cluster does not list its nodes ({error}): allow CLUSTER NODES");
                Err(Failure::unavailable(Unconfirmable(why)))
            }
        }
    }

    /// For each node: its ID, address, flags and primary, four more fields, and its slots.
    fn lines(&self) -> impl Iterator<Item = Vec<&str>> {
        self.0.lines().map(|line| line.split(' ').collect::<Vec<_>>()).filter(|fields| fields.len() >= 8)
    }

    fn own_id(&self) -> Option<&str> {
        self.lines().find(|fields| fields[2].split(',').any(|flag| flag == "myself")).map(|fields| fields[0])
    }

    fn replicas_of(&self, primary: Option<&str>) -> u32 {
        self.lines().filter(|fields| Some(fields[3]) == primary).count() as u32
    }

    fn replicas(&self) -> u32 {
        self.replicas_of(self.own_id())
    }

    /// The IDs of the viewer's replicas that it takes for failed.
    fn failed_replicas(&self) -> Vec<&str> {
        let has_failed =
            |fields: &Vec<&str>| fields[2].split(',').any(|flag| matches!(flag, "fail" | "fail?" | "noaddr"));
        let own = self.lines().filter(|fields| Some(fields[3]) == self.own_id());
        own.filter(has_failed).map(|fields| fields[0]).collect()
    }

    /// Whether some shards have replicas and others have none, although no primary has lost its slots in a failover.
    fn is_uneven(&self) -> bool {
        let is_former_primary = |fields: Vec<&str>| fields[3] == "-" && fields.len() == 8;
        self.fewest_replicas() == 0
            && self.lines().any(|fields| fields[3] != "-")
            && !self.lines().any(is_former_primary)
    }

    /// The replicas of the shard that has fewest. Any shard may get a partition.
    fn fewest_replicas(&self) -> u32 {
        let primaries = self.lines().filter(|fields| fields.len() > 8);
        primaries.map(|fields| self.replicas_of(Some(fields[0]))).min().unwrap_or(0)
    }

    /// One of these slots that the node `owner` lacks, or that the viewer is sending or receiving.
    fn unsettled(&self, owner: Option<&str>, slots: &[u16]) -> Option<u16> {
        let (mut owned, mut moving) = (Vec::new(), Vec::new());
        for fields in self.lines() {
            for range in &fields[8..] {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                match first.strip_prefix('[') {
                    Some(slot) => moving.extend(slot.parse::<u16>()),
                    None if Some(fields[0]) == owner => owned.extend(first.parse::<u16>().ok().zip(last.parse().ok())),
                    None => {}
                }
            }
        }
        let is_owned = |slot: u16| owned.iter().any(|(first, last)| (*first..=*last).contains(&slot));
        slots.iter().copied().find(|slot| moving.contains(slot) || !is_owned(*slot))
    }
}

/// The share of one primary.
struct Shard {
    node: Arc<Node>,
    session: Session,
    before: Before,
    slots: Vec<u16>,
}

/// Why an attempt has confirmed nothing.
enum Setback {
    Unsettled(u16),
    Failed(Arc<Node>, Failure),
    Final(StoreError),
}

impl Cluster {
    /// Fails unless the replicas of every primary can confirm. Returns the replication ID of the first.
    pub fn check(&self, action: &'static str) -> Result<Option<String>, StoreError> {
        let check = |session: &mut Session| View::of(session).and_then(|_| confirm::check(session));
        let mut attempts = Attempts::new(action, Request::Read);
        // Two addresses of one cluster must give the same answer.
        self.refresh(&[]).map_err(|failure| attempts.error(failure.source))?;
        loop {
            let (mut ids, mut failures) = (Vec::new(), Vec::new());
            for node in self.map.load().primaries() {
                let checked = node.take(Request::Read).and_then(|mut session| {
                    ids.push(check(&mut session)?);
                    node.sessions.keep(session);
                    Ok(())
                });
                failures.extend(checked.err().map(|failure| (Arc::clone(node), failure)));
            }
            if failures.is_empty() {
                return Ok(ids.into_iter().next().flatten());
            }
            self.recover(&mut attempts, failures)?;
        }
    }

    pub fn confirm(
        &self,
        action: &'static str,
        calls: &[Call],
        replicas: u32,
        wait: Wait<'_>,
    ) -> Result<Round, StoreError> {
        let mut attempts = Attempts::new(action, Request::Remove);
        loop {
            let mut shards = Vec::new();
            let written = self.write(calls, &mut shards, &mut attempts);
            let done = written.and_then(|replies| wait_for(&mut shards, replies, replicas, wait));
            for Shard { node, session, .. } in shards {
                if !matches!(&done, Err(Setback::Failed(failed, _)) if Arc::ptr_eq(failed, &node)) {
                    node.sessions.keep(session);
                }
            }
            match done {
                Ok(done) => return Ok(done),
                Err(Setback::Unsettled(_)) if attempts.pause(wait()) => {}
                Err(Setback::Unsettled(slot)) => return Err(attempts.error(unsettled(slot))),
                Err(Setback::Failed(node, failure)) => self.recover(&mut attempts, vec![(node, failure)])?,
                Err(Setback::Final(error)) => return Err(error),
            }
        }
    }

    /// All shards get their writes before any wait, so that they sync at the same time.
    fn write(&self, calls: &[Call], shards: &mut Vec<Shard>, attempts: &mut Attempts) -> Result<Vec<Value>, Setback> {
        let owners = calls.iter().map(|call| self.owner(call.slot, attempts)).collect::<Result<Vec<_>, _>>();
        let (owners, mut replies, mut redirected) =
            (owners.map_err(Setback::Final)?, vec![Value::Nil; calls.len()], None);
        for node in &owners {
            if shards.iter().any(|shard| Arc::ptr_eq(&shard.node, node)) {
                continue;
            }
            let places: Vec<_> = (0..calls.len()).filter(|at| Arc::ptr_eq(&owners[*at], node)).collect();
            let batch =
                Batch { calls: places.iter().map(|at| &calls[*at]).collect(), ..Batch::of(Request::Remove, &[]) };
            let write = || {
                let mut session = node.take(Request::Remove)?;
                let before = Before::of(&mut session)?;
                Ok((without_errors(Request::Remove, session.call(&batch)?)?, before, session))
            };
            let (answers, before, session) = write().map_err(|failure| Setback::Failed(Arc::clone(node), failure))?;
            attempts.in_doubt = true;
            for (at, answer) in places.into_iter().zip(answers) {
                if let Value::ServerError(_) = answer {
                    self.redirect(node, calls[at].slot, &answer);
                    redirected = Some(calls[at].slot);
                }
                replies[at] = answer;
            }
            let slots = batch.calls.iter().map(|call| call.slot).collect();
            shards.push(Shard { node: Arc::clone(node), session, before, slots });
        }
        redirected.map_or(Ok(replies), |slot| Err(Setback::Unsettled(slot)))
    }
}

fn wait_for(shards: &mut [Shard], replies: Vec<Value>, recorded: u32, wait: Wait<'_>) -> Result<Round, Setback> {
    let (mut began, mut counts, mut unproved, mut views) = (None, Vec::new(), Vec::new(), Vec::new());
    for Shard { node, session, before, slots } in shards.iter_mut() {
        let running = View::of(session).map(|view| view.replicas() - view.failed_replicas().len() as u32);
        let found = running.and_then(|running| confirm::wait(session, before, recorded.max(running), wait, &mut began));
        let (own, file) = found.map_err(|failure| Setback::Failed(Arc::clone(node), failure))?;
        counts.push(own);
        unproved.extend(file.map(|file| file.with_slots(slots)));
    }
    for Shard { node, session, .. } in shards.iter_mut() {
        views.push(View::of(session).map_err(|failure| Setback::Failed(Arc::clone(node), failure))?);
    }
    for (shard, own) in shards.iter().zip(&views) {
        if let Some(slot) = views.iter().find_map(|view| view.unsettled(own.own_id(), &shard.slots)) {
            return Err(Setback::Unsettled(slot));
        }
    }
    let each = counts.into_iter().zip(&views).zip(&*shards);
    let all: Vec<_> = each.map(|((counts, view), shard)| ShardCounts::of(counts, view, &shard.node)).collect();
    let counts = match views.first() {
        Some(view) => combine(&all, view.fewest_replicas(), view.is_uneven()),
        // Without a write, there is nothing to lose.
        None => Counts::new(recorded, recorded),
    };
    Ok(Round { replies, counts, unproved, ended: Instant::now() })
}

/// The replicas of one primary.
struct ShardCounts {
    connected: Counts,
    /// The number that the cluster lists for it.
    listed: u32,
}

impl ShardCounts {
    fn of(connected: Counts, view: &View, node: &Node) -> ShardCounts {
        let (listed, failed) = (view.replicas(), view.failed_replicas());
        let absent = (listed > connected.replicas).then(|| {
            format!(
                "the cluster lists a replica that is not connected, and could promote it: start it, or if it is gone for good, \
                 run CLUSTER FORGET {} on every node",
                failed.first().unwrap_or(&"with its ID")
            )
        });
        let why = connected.why.or(absent).map(|why| format!("node {}: {why}", node.endpoint));
        ShardCounts { connected: Counts { why, ..connected }, listed }
    }
}

/// The counts of the store. `fewest` is the lowest number of replicas that any shard has.
fn combine(shards: &[ShardCounts], fewest: u32, is_uneven: bool) -> Counts {
    let replicas = shards.iter().map(|shard| shard.connected.replicas).fold(fewest, u32::min);
    let confirmed = shards.iter().map(|shard| shard.connected.confirmed).min().unwrap_or(0);
    match shards.iter().find(|shard| !shard.connected.has_all(shard.listed)) {
        Some(shard) => Counts::new(replicas, confirmed).lacking(shard.connected.why.clone()),
        // A missing answer has the sequencer record one replica, which a shard that never had any could not reach.
        None => Counts::new(replicas, confirmed.max(is_uneven.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_shard_makes_up_for_the_replicas_of_another() {
        // For each shard: connected, confirmed and listed.
        for (shards, is_uneven, expected, case) in [
            ([(1, 1, 1), (2, 2, 2)], false, (1, 1), "all confirm"),
            ([(2, 2, 2), (2, 2, 2)], false, (1, 2), "a third shard has only one"),
            ([(1, 1, 1), (2, 1, 2)], false, (1, 0), "a second replica lags"),
            ([(1, 1, 1), (1, 1, 2)], false, (1, 0), "a second replica is cut off"),
            ([(0, 0, 1), (2, 2, 2)], false, (1, 0), "a primary is deposed"),
            ([(0, 0, 0), (1, 1, 1)], false, (0, 0), "a failover has left a shard without a replica"),
            ([(0, 0, 0), (1, 1, 1)], true, (0, 1), "a shard never had one"),
            ([(0, 0, 0), (0, 0, 1)], true, (1, 0), "and the other's is cut off"),
        ] {
            let shards = shards.map(|(replicas, confirmed, listed)| ShardCounts {
                connected: Counts::new(replicas, confirmed),
                listed,
            });
            assert_eq!(combine(&shards, 1, is_uneven), Counts::new(expected.0, expected.1), "{case}");
        }
    }

    #[test]
    fn view_lists_absent_replicas_and_open_migrations() {
        let view = View(
            "a h:1@2 myself,master - 0 0 1 connected 0-9 12 [7->-b]\nb h:3@4 master - 0 0 2 connected 10-11\n\
             c h:5@6 slave,fail a 0 0 1 disconnected\nd h:7@8 slave b 0 0 2 connected\n"
                .into(),
        );
        assert_eq!((view.own_id(), view.replicas(), view.fewest_replicas()), (Some("a"), 1, 1));
        assert_eq!((view.failed_replicas(), view.is_uneven()), (vec!["c"], false));
        assert!(View(view.0.replace("slave b", "slave a")).is_uneven());
        assert!(!View(view.0.replace("slave b", "master,fail -")).is_uneven());
        assert_eq!(
            [[0, 12], [9, 7], [9, 10]].map(|slots| view.unsettled(Some("a"), &slots)),
            [None, Some(7), Some(10)]
        );
    }
}
