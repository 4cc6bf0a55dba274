//! Confirms writes in a cluster: each on its primary and on all replicas of that primary.
//!
//! **Replicas.** The sequencer records one number for a store. Here it is the lowest that any shard has, and every shard must reach
//! it. A shard must also have the answers of all replicas that the cluster lists for it, connected or not, because any of them may be
//! promoted. A deposed primary still lists its successor, which never answers.
//!
//! **Migrations.** A key moves with all its writes, so a later move takes no position back. But until a move is over, a failover of the
//! source can bring the old copy back, which lacks what the target has confirmed. So a confirmation follows no `ASK`, and counts only
//! if after the wait no slot of it is being migrated, and all its primaries agree on the owners. They then vote for no stale claim.
//!
//! Redis deletes a moved key before the target's replicas have it. A failover in between loses the whole key, whatever was released,
//! and the partition is refused as missing.

use std::sync::Arc;

use redis::{FromRedisValue, Value, cmd};

use super::map::Node;
use super::{Attempts, Cluster, unsettled, without_errors};
use crate::store::StoreError;
use crate::store::connections::{Failure, Fault, Request};
use crate::store::partitions::{Unconfirmable, Wait};
use crate::store::redis::confirm::{self, Before, Counts};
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
    /// Fails unless every primary can confirm. Returns the replication ID of the first.
    pub fn check(&self, action: &'static str) -> Result<String, StoreError> {
        let check = |session: &mut Session| View::of(session).and_then(|_| confirm::check(session));
        let mut attempts = Attempts::new(action, Request::Read);
        // Two addresses of one cluster must give the same answer.
        self.refresh(&[]).map_err(|failure| attempts.error(failure.source))?;
        loop {
            let (mut ids, mut failures) = (Vec::new(), Vec::new());
            for node in self.map.load().primaries() {
                let checked = node.take(Request::Read).and_then(|mut session| {
                    ids.push(check(&mut session)?.server().to_owned());
                    node.sessions.keep(session);
                    Ok(())
                });
                failures.extend(checked.err().map(|failure| (Arc::clone(node), failure)));
            }
            if failures.is_empty() {
                return Ok(ids.into_iter().next().unwrap_or_default());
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
    ) -> Result<(Vec<Value>, Counts), StoreError> {
        let mut attempts = Attempts::new(action, Request::Remove);
        loop {
            let mut shards = Vec::new();
            let written = self.write(calls, &mut shards, &mut attempts);
            let done = written.and_then(|replies| Ok((replies, wait_for(&mut shards, replicas, wait, &attempts)?)));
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
                let before = confirm::check(&mut session)?;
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

fn wait_for(shards: &mut [Shard], recorded: u32, wait: Wait<'_>, attempts: &Attempts) -> Result<Counts, Setback> {
    let (mut began, mut counts, mut views) = (None, Vec::new(), Vec::new());
    for Shard { node, session, before, .. } in shards.iter_mut() {
        let listed = View::of(session).map(|view| view.replicas());
        let found = listed.and_then(|listed| confirm::wait(session, before, recorded.max(listed), wait, &mut began));
        counts.push(found.map_err(|failure| Setback::Failed(Arc::clone(node), failure))?);
    }
    for Shard { node, session, .. } in shards.iter_mut() {
        views.push(View::of(session).map_err(|failure| Setback::Failed(Arc::clone(node), failure))?);
    }
    for (shard, own) in shards.iter().zip(&views) {
        if let Some(slot) = views.iter().find_map(|view| view.unsettled(own.own_id(), &shard.slots)) {
            return Err(Setback::Unsettled(slot));
        }
    }
    let all: Vec<_> = counts.into_iter().zip(views.iter().map(View::replicas)).collect();
    // Without a write, there is nothing to lose.
    let Some(view) = views.first() else { return Ok(Counts { replicas: recorded, confirmed: recorded }) };
    combine(&all, view.fewest_replicas(), recorded).map_err(|at| {
        let (Counts { replicas, confirmed }, listed) = all[at];
        let why = format!(
            "only {confirmed} of its {} replicas confirmed: start the others, or remove them with CLUSTER FORGET",
            replicas.max(listed)
        );
        Setback::Final(attempts.error(shards[at].node.named(Failure::new(Fault::Refused, Unconfirmable(why))).source))
    })
}

/// The counts of the store, from those of each shard and the replicas listed for it. Fails with the place of a shard that lacks an
/// answer if the store's number is 0, below which no count can fall.
fn combine(shards: &[(Counts, u32)], fewest: u32, recorded: u32) -> Result<Counts, usize> {
    let replicas = shards.iter().map(|(counts, _)| counts.replicas).fold(fewest, u32::min);
    let confirmed = shards.iter().map(|(counts, _)| counts.confirmed).min().unwrap_or(0);
    match shards.iter().position(|(counts, listed)| counts.confirmed < counts.replicas.max(*listed)) {
        None => Ok(Counts { replicas, confirmed }),
        Some(at) => Ok(Counts { replicas, confirmed: confirmed.min(replicas.max(recorded).checked_sub(1).ok_or(at)?) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_shard_makes_up_for_the_replicas_of_another() {
        // For each shard: connected, confirmed and listed.
        for (shards, recorded, expected, case) in [
            ([(1, 1, 1), (2, 2, 2)], 1, Ok((1, 1)), "all confirm"),
            ([(2, 2, 2), (2, 2, 2)], 1, Ok((1, 2)), "a third shard has only one"),
            ([(1, 1, 1), (2, 1, 2)], 1, Ok((1, 0)), "a second replica lags"),
            ([(1, 1, 1), (1, 1, 2)], 1, Ok((1, 0)), "a second replica is cut off"),
            ([(0, 0, 1), (2, 2, 2)], 1, Ok((0, 0)), "a primary is deposed"),
            ([(0, 0, 0), (1, 1, 1)], 0, Ok((0, 0)), "a shard has no replica"),
            ([(0, 0, 0), (0, 0, 1)], 0, Err(1), "and the other's is cut off"),
        ] {
            let shards = shards.map(|(replicas, confirmed, listed)| (Counts { replicas, confirmed }, listed));
            assert_eq!(combine(&shards, 1, recorded).map(|it| (it.replicas, it.confirmed)), expected, "{case}");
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
        assert_eq!(
            [[0, 12], [9, 7], [9, 10]].map(|slots| view.unsettled(Some("a"), &slots)),
            [None, Some(7), Some(10)]
        );
    }
}
