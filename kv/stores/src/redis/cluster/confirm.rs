//! Proves that writes to a Redis Cluster are durable: each write on its primary, and on all replicas of that primary.
//! Such a proof is a *confirmation*. A primary with its replicas is a *shard*.
//!
//! **Replicas.** The sequencer records one number of replicas for a store. For a cluster, that is the lowest number
//! that any shard has, and every shard must reach it. A shard also needs the acknowledgements of all replicas that the
//! cluster lists for it, connected or not, because any of them may be promoted. A deposed primary still lists its
//! successor as a replica, which never acknowledges. If a shard lacks an acknowledgement, the store reports at least
//! one replica, and fewer confirmations than replicas.
//!
//! **Migrations.** A key moves to another shard with all its writes, so a later migration loses no confirmed write. But
//! until a migration is over, a failover of the source can bring the old copy back, which lacks what the target has
//! confirmed. So a confirmation does not follow an `ASK`. It counts only if, after the wait, none of its slots is being
//! migrated, and all primaries involved agree on the owners of these slots. These primaries then vote for no replica
//! that claims a slot it has lost.
//!
//! Redis deletes a moved key at the source before the target's replicas have it. A failover of the target in between
//! loses the whole key, however much was confirmed before. The partition is then refused as missing.
//!
//! **One store.** A whole cluster counts as one store, so Redis can move partitions without a change of the database's
//! map. The price is that under the strict rule one absent replica holds the tail for all shards.

use std::sync::Arc;
use std::time::Instant;

use redis::{FromRedisValue, Value, cmd};

use super::map::Node;
use super::{Attempts, Cluster, unsettled, without_errors};
use crate::StoreError;
use crate::connections::{Failure, Request};
use crate::partitions::replicas::Counts;
use crate::partitions::{Unconfirmable, Wait};
use crate::redis::confirm::{self, Before};
use crate::redis::rounds::Round;
use crate::redis::session::{Batch, Call, Checks, Session};

/// One node's view of the cluster: the text of its reply to `CLUSTER NODES`.
struct View(String);

/// The line about one node in a reply to `CLUSTER NODES`.
struct NodeLine<'v> {
    id: &'v str,
    /// Flags such as `myself` and `fail`, separated by commas.
    flags: &'v str,
    /// The ID of the node's primary, or `-` if the node is not a replica.
    primary: &'v str,
    /// The node's hash slots: `5`, a range `0-9`, or `[7->-ID]` for a slot that is being migrated.
    slots: Vec<&'v str>,
}

impl<'v> NodeLine<'v> {
    /// A line has the node's ID, address, flags and primary, four fields that are not needed here, and the slots.
    fn parse(line: &'v str) -> Option<NodeLine<'v>> {
        let mut fields: Vec<_> = line.split(' ').collect();
        let [id, _address, flags, primary, _, _, _, _, ..] = fields[..] else { return None };
        fields.drain(..8);
        Some(NodeLine { id, flags, primary, slots: fields })
    }

    fn has_any_flag(&self, wanted: &[&str]) -> bool {
        self.flags.split(',').any(|flag| wanted.contains(&flag))
    }

    fn is_replica(&self) -> bool {
        self.primary != "-"
    }
}

impl View {
    fn of(session: &mut Session) -> Result<View, Failure> {
        let reply = session.exchange(Request::Read, Checks::Role, &[cmd("CLUSTER").arg("NODES").clone()])?.remove(0);
        match reply.extract_error() {
            Ok(text) => String::from_redis_value(text).map(View).map_err(Failure::unavailable),
            Err(error) => {
                let why = format!("the cluster does not list its nodes ({error}): allow CLUSTER NODES");
                Err(Failure::unavailable(Unconfirmable(why)))
            }
        }
    }

    fn nodes(&self) -> impl Iterator<Item = NodeLine<'_>> {
        self.0.lines().filter_map(NodeLine::parse)
    }

    /// The ID of the node that has sent this view.
    fn own_id(&self) -> Option<&str> {
        self.nodes().find(|node| node.has_any_flag(&["myself"])).map(|node| node.id)
    }

    fn replicas_of(&self, primary: Option<&str>) -> u32 {
        self.nodes().filter(|node| Some(node.primary) == primary).count() as u32
    }

    /// The number of replicas that the cluster lists for the node that has sent this view, connected or not.
    fn replicas(&self) -> u32 {
        self.replicas_of(self.own_id())
    }

    /// The IDs of those replicas of the view's sender that the sender considers failed or has no address for.
    fn failed_replicas(&self) -> Vec<&str> {
        let own = self.nodes().filter(|node| Some(node.primary) == self.own_id());
        own.filter(|node| node.has_any_flag(&["fail", "fail?", "noaddr"])).map(|node| node.id).collect()
    }

    /// Whether the cluster was set up with replicas for some shards and none for others. A failover can also leave a
    /// shard without a replica. This returns false in that case, which it recognises by a former primary that has no
    /// slots.
    fn is_uneven(&self) -> bool {
        let is_former_primary = |node: NodeLine<'_>| !node.is_replica() && node.slots.is_empty();
        self.fewest_replicas() == 0
            && self.nodes().any(|node| node.is_replica())
            && !self.nodes().any(is_former_primary)
    }

    /// The lowest number of replicas that any primary with slots has. Primaries that hold no partition count too,
    /// because a migration may bring a partition to any of them.
    fn fewest_replicas(&self) -> u32 {
        let primaries = self.nodes().filter(|node| !node.slots.is_empty());
        primaries.map(|node| self.replicas_of(Some(node.id))).min().unwrap_or(0)
    }

    /// Returns the first of `slots` whose ownership is not settled in this view: either the node with the ID `owner`
    /// does not own the slot, or the view's sender is migrating the slot in or out.
    fn unsettled(&self, owner: Option<&str>, slots: &[u16]) -> Option<u16> {
        let mut owned = Vec::new();
        let mut moving = Vec::new();
        for node in self.nodes() {
            for range in &node.slots {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                match first.strip_prefix('[') {
                    Some(slot) => moving.extend(slot.parse::<u16>()),
                    None if Some(node.id) == owner => owned.extend(first.parse::<u16>().ok().zip(last.parse().ok())),
                    None => {}
                }
            }
        }
        let is_owned = |slot: u16| owned.iter().any(|(first, last)| (*first..=*last).contains(&slot));
        slots.iter().copied().find(|slot| moving.contains(slot) || !is_owned(*slot))
    }
}

/// One primary's part in proving a write durable: the connection that has written to it, its state before the write,
/// and the hash slots that were written.
struct Shard {
    node: Arc<Node>,
    session: Session,
    before: Before,
    slots: Vec<u16>,
}

/// Why an attempt to prove writes durable has failed.
enum AttemptError {
    /// This hash slot is being migrated or has a new owner. The attempt is repeated while there is time.
    Unsettled(u16),
    /// A request to this node has failed. [`Cluster::recover`] decides whether the attempt is repeated.
    Failed(Arc<Node>, Failure),
    /// An error that another attempt would not remove.
    Final(StoreError),
}

impl Cluster {
    /// Fails if some primary could never prove that its replicas have a write, because it hides them or cannot tell
    /// whether they have synced. Returns the replication ID of the primary with the lowest hash slot, which identifies
    /// the cluster.
    pub fn check(&self, action: &'static str) -> Result<Option<String>, StoreError> {
        let check = |session: &mut Session| View::of(session).and_then(|_| confirm::check(session));
        let mut attempts = Attempts::new(action, Request::Read);
        // The map is refreshed first. Two addresses of the same cluster must return the same ID, and an outdated map
        // could name another first primary.
        self.refresh(&[]).map_err(|failure| attempts.error(failure.source))?;
        loop {
            let mut ids = Vec::new();
            let mut failures = Vec::new();
            for node in self.map.load().primaries() {
                let checked = node.take(Request::Read).and_then(|mut session| {
                    ids.push(check(&mut session)?);
                    node.sessions.keep(session);
                    Ok(())
                });
                if let Err(failure) = checked {
                    failures.push((Arc::clone(node), failure));
                }
            }
            if failures.is_empty() {
                return Ok(ids.into_iter().next().flatten());
            }
            self.recover(&mut attempts, failures)?;
        }
    }

    /// Runs calls that write, and waits for each shard's primary and replicas to acknowledge the writes. It starts
    /// again after a redirection, or after the first failure of a node.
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
                if !matches!(&done, Err(AttemptError::Failed(failed, _)) if Arc::ptr_eq(failed, &node)) {
                    node.sessions.keep(session);
                }
            }
            match done {
                Ok(done) => return Ok(done),
                Err(AttemptError::Unsettled(_)) if attempts.pause(wait()) => {}
                Err(AttemptError::Unsettled(slot)) => return Err(attempts.error(unsettled(slot))),
                Err(AttemptError::Failed(node, failure)) => self.recover(&mut attempts, vec![(node, failure)])?,
                Err(AttemptError::Final(error)) => return Err(error),
            }
        }
    }

    /// Runs the calls on their primaries, adds each of these primaries to `shards`, and returns the replies. It does
    /// not wait for syncs: all shards get their writes first, so that they sync at the same time.
    fn write(
        &self,
        calls: &[Call],
        shards: &mut Vec<Shard>,
        attempts: &mut Attempts,
    ) -> Result<Vec<Value>, AttemptError> {
        let owners = calls.iter().map(|call| self.owner(call.slot, attempts)).collect::<Result<Vec<_>, _>>();
        let owners = owners.map_err(AttemptError::Final)?;
        let mut replies = vec![Value::Nil; calls.len()];
        let mut redirected = None;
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
                let answers = without_errors(Request::Remove, session.call(&batch)?)?;
                Ok((answers, before, session))
            };
            let (answers, before, session) =
                write().map_err(|failure| AttemptError::Failed(Arc::clone(node), failure))?;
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
        redirected.map_or(Ok(replies), |slot| Err(AttemptError::Unsettled(slot)))
    }
}

/// Waits until each shard has acknowledged its write, and then fails with `Unsettled` if one of the written hash slots
/// has moved or is moving. `recorded` is the number of replicas to wait for in every shard, even if fewer are
/// connected.
fn wait_for(shards: &mut [Shard], replies: Vec<Value>, recorded: u32, wait: Wait<'_>) -> Result<Round, AttemptError> {
    let mut began = None;
    let mut counts = Vec::new();
    let mut unproved = Vec::new();
    let mut views = Vec::new();
    for Shard { node, session, before, slots } in shards.iter_mut() {
        let running = View::of(session).map(|view| view.replicas() - view.failed_replicas().len() as u32);
        let found = running.and_then(|running| confirm::wait(session, before, recorded.max(running), wait, &mut began));
        let (own, file) = found.map_err(|failure| AttemptError::Failed(Arc::clone(node), failure))?;
        counts.push(own);
        unproved.extend(file.map(|file| file.with_slots(slots)));
    }
    for Shard { node, session, .. } in shards.iter_mut() {
        views.push(View::of(session).map_err(|failure| AttemptError::Failed(Arc::clone(node), failure))?);
    }
    for (shard, own) in shards.iter().zip(&views) {
        if let Some(slot) = views.iter().find_map(|view| view.unsettled(own.own_id(), &shard.slots)) {
            return Err(AttemptError::Unsettled(slot));
        }
    }
    let each = counts.into_iter().zip(&views).zip(&*shards);
    let all: Vec<_> = each.map(|((counts, view), shard)| ShardCounts::of(counts, view, &shard.node)).collect();
    let counts = match views.first() {
        Some(view) => combine(&all, view.fewest_replicas(), view.is_uneven()),
        // There were no calls, so no shard was written and nothing can be lost. Report success for as many replicas as
        // the caller wanted to wait for.
        None => Counts::new(recorded, recorded),
    };
    Ok(Round { replies, counts, unproved, ended: Instant::now() })
}

/// The numbers of replicas of one primary in a cluster.
struct ShardCounts {
    /// The replicas that are connected to the primary, and how many of them have acknowledged the write.
    connected: Counts,
    /// The number of replicas that `CLUSTER NODES` lists for the primary, including replicas that are not connected.
    listed: u32,
}

impl ShardCounts {
    fn of(connected: Counts, view: &View, node: &Node) -> ShardCounts {
        let listed = view.replicas();
        let failed = view.failed_replicas();
        let absent = (listed > connected.replicas).then(|| {
            format!(
                "the cluster lists a replica that is not connected, and could promote it: start it, or if it is \
                 gone for good, run CLUSTER FORGET {} on every node",
                failed.first().unwrap_or(&"with its ID")
            )
        });
        let why = connected.why.or(absent).map(|why| format!("node {}: {why}", node.endpoint));
        ShardCounts { connected: Counts { why, ..connected }, listed }
    }
}

/// Combines the replica counts of the written shards into one pair of counts for the whole store. `fewest` is the
/// lowest number of replicas that any shard of the cluster has. `is_uneven` says that the cluster was set up with
/// replicas for only some shards.
fn combine(shards: &[ShardCounts], fewest: u32, is_uneven: bool) -> Counts {
    let replicas = shards.iter().map(|shard| shard.connected.replicas).fold(fewest, u32::min);
    let confirmed = shards.iter().map(|shard| shard.connected.confirmed).min().unwrap_or(0);
    match shards.iter().find(|shard| !shard.connected.has_all(shard.listed)) {
        Some(shard) => Counts::new(replicas, confirmed).lacking(shard.connected.why.clone()),
        // All replicas that `CLUSTER NODES` shows have acknowledged the write. If a replica missed an earlier write,
        // the sequencer has since then required one replica of this store. A shard that never had a replica could not
        // reach that number, so a cluster with replicas for only some shards reports at least one acknowledgement.
        None => Counts::new(replicas, confirmed.max(is_uneven.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_shard_makes_up_for_the_replicas_of_another() {
        // Each shard is given by three numbers of replicas: those that are connected, those that have acknowledged the
        // write, and those that `CLUSTER NODES` shows.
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
