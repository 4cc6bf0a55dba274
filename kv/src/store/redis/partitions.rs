//! The partitions of a logged database in a Redis server.
//!
//! ```text
//!  rows                  hash         manifest                               its type makes direct calls fail
//!  seriatim:{N}:newest   hash         row → its newest version; "" → header
//!  seriatim:{N}:older    sorted set   row · version, for all others; ""
//!  seriatim:{N}:index    sorted set   every row; ""                          scans
//! ```
//! A version is encoded as in a direct store: its place, its kind and its value. Most rows have only one, and cost a field and a
//! member. Further ones cost the logarithm of their number. The empty members keep the keys in existence, so a lost key shows.
//!
//! Each request to a partition is one run of `partitions.lua`. Redis logs and replicates the writes of a script as one transaction,
//! so a crash or a failover keeps a prefix of the steps. Every request can be repeated.

use std::collections::BTreeMap;
use std::time::Instant;

use redis::{Cmd, Value, cmd};

use super::session::{Session, is_fenced, probe};
use super::{ROWS, RedisStore, confirm, member, place, scan};
use crate::store::connections::{Failure, Request};
use crate::store::partitions::{
    APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, Partition, Partitions, Query, READ, REPLACE, Reach, Read,
    Step, StoreIsDirect, Wait, check_steps, confirm_creation,
};
use crate::store::{Budget, Store, StoreError};

const SCRIPT: &str = include_str!("partitions.lua");
const MANIFEST: &str = "manifest";
/// The maximum number of rows in a page, and of versions of one row. The server does nothing else while it collects them.
const PAGE_LEN_MAX: usize = 4096;

/// Returns the manifest, or nothing if one of the keys is taken. A direct put creates `rows` in the transaction of its version, so
/// only one of the two succeeds. A command that is denied must be so before the first write.
const MAKE: &str = "local call = redis.call \
    if call('EXISTS', KEYS[1]) == 1 then \
        local found = redis.pcall('HGET', KEYS[1], ARGV[1]) \
        return type(found) == 'string' and found \
    end \
    for i = 2, #KEYS do if call('EXISTS', KEYS[i]) == 1 then \
        return redis.error_reply('ERR the key ' .. KEYS[i] .. ' exists, although the store has no manifest') \
    end end \
    if redis.acl_check_cmd and not redis.acl_check_cmd('ZADD', KEYS[#KEYS], '0', '') then \
        return redis.error_reply('NOPERM the user may not run ZADD') \
    end \
    for i = 2, #KEYS, 3 do \
        call('HSET', KEYS[i], '', ARGV[3]) call('ZADD', KEYS[i + 1], '0', '') call('ZADD', KEYS[i + 2], '0', '') \
    end \
    call('HSET', KEYS[1], ARGV[1], ARGV[2]) \
    return ARGV[2]";

fn keys(partition: Partition) -> [String; 3] {
    ["newest", "older", "index"].map(|name| format!("seriatim:{{{partition}}}:{name}"))
}

/// Runs the script once for each call, in one round trip. `arguments` adds those of a call.
fn run<T>(
    session: &mut Session,
    request: Request,
    calls: &[(Partition, T)],
    arguments: impl Fn(&mut Cmd, &T),
) -> Result<Vec<Vec<Value>>, Failure> {
    session.run_script(request, SCRIPT, calls, |command, (partition, call)| {
        arguments(command.arg(3).arg(&keys(*partition)), call);
    })
}

/// Writes each header, as the second of a pair if it equals the first.
fn replace(session: &mut Session, calls: &[(Partition, [Vec<u8>; 2])]) -> Result<Vec<Vec<Value>>, Failure> {
    run(session, Request::Remove, calls, |command, [old, new]| {
        command.arg("replace").arg(old).arg(new);
    })
}

fn add_query(command: &mut Cmd, query: &Query) {
    let (at_most, rows, versions, budget) = match query {
        Query::Header => return,
        Query::Row { row, at_most, limit } => {
            command.arg(row).arg("");
            (at_most, 1, *limit, Budget::page())
        }
        Query::Range { start, end, at_most, limits, share } => {
            // The empty member is no row.
            command.arg([if start.is_empty() { b"(" } else { b"[" }, &start[..]].concat());
            command.arg([b"(", &end[..]].concat());
            (at_most, limits.rows, limits.versions, Budget::of_share(*share))
        }
    };
    command.arg(&place(*at_most)[..]).arg(rows.clamp(1, PAGE_LEN_MAX)).arg(versions.clamp(1, PAGE_LEN_MAX));
    command.arg(budget.left).arg(budget.charge_max);
}

fn add_step(command: &mut Cmd, step: &Step<'_>) {
    command.arg("step").arg(step.terms()).arg(step.puts.len());
    for put in &step.puts {
        command.arg(put.row).arg(member(put.version, put.value));
    }
    for removal in &step.removals {
        command.arg(removal.row).arg(&place(removal.version)[..]).arg(match removal.reach {
            Reach::Only => "0",
            Reach::Hidden => "1",
            Reach::UpTo => "2",
        });
    }
}

fn corrupt() -> StoreError {
    StoreError::Corrupt { what: "partition", bytes: Vec::new() }
}

fn header(reply: &[Value]) -> Result<Option<Header>, StoreError> {
    match reply.first() {
        None => Ok(None),
        Some(Value::BulkString(bytes)) => Header::decode(bytes).map(Some),
        Some(_) => Err(corrupt()),
    }
}

fn headers(replies: &[Vec<Value>]) -> Result<Vec<Option<Header>>, StoreError> {
    replies.iter().map(|reply| header(reply)).collect()
}

impl Partitions for RedisStore {
    /// A direct store is asked only what its user is allowed to ask.
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.connections.ask(READ, Request::Read, |session| {
            let found = session.exchange(Request::Read, false, &[probe()])?;
            if !is_fenced(&found[0]) {
                return Session::answers::<Value>(Request::Read, found).map(|_| None);
            }
            let manifest = session.exchange(Request::Read, false, &[cmd("HGET").arg(ROWS).arg(MANIFEST).clone()])?;
            Ok(Session::answers(Request::Read, manifest)?.remove(0))
        })
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        let before =
            self.connections.ask(CREATE, Request::Read, |session| confirm::check(session, self.replicas_sync))?;
        Ok(format!("{}/{}", before.server(), self.database))
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        let mut make = [cmd("EVAL")];
        make[0].arg(MAKE).arg(1 + 3 * partitions.len()).arg(ROWS);
        for partition in partitions {
            make[0].arg(&keys(*partition));
        }
        make[0].arg(MANIFEST).arg(manifest).arg(header.encode());
        let stored: Option<Vec<u8>> = self.connections.ask(CREATE, Request::Remove, |session| {
            confirm::check(session, self.replicas_sync)?;
            Ok(Session::answers(Request::Remove, session.exchange(Request::Remove, false, &make)?)?.remove(0))
        })?;
        let stored = stored.ok_or_else(StoreIsDirect::refusal)?;
        confirm_creation(self, partitions).map(|()| stored)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let mut groups: BTreeMap<Partition, Vec<usize>> = BTreeMap::new();
        reads.iter().enumerate().for_each(|(at, read)| groups.entry(read.partition).or_default().push(at));
        let groups = Vec::from_iter(groups);
        let replies = self.connections.ask(READ, Request::Read, |session| {
            run(session, Request::Read, &groups, |command, group| {
                command.arg("read");
                group.iter().for_each(|at| add_query(command, &reads[*at].query));
            })
        })?;
        let mut answers = vec![Answer::default(); reads.len()];
        for ((_, group), reply) in groups.into_iter().zip(replies) {
            let (header, mut pages) = (header(&reply)?, reply.into_iter().skip(1));
            for at in group.into_iter().filter(|_| header.is_some()) {
                answers[at].header = header;
                if reads[at].query != Query::Header {
                    let Some(Value::Array(page)) = pages.next() else { return Err(corrupt()) };
                    answers[at].page = scan::decode(page)?;
                }
            }
        }
        Ok(answers)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, Self::ROW_BYTES_MAX)?;
        let calls: Vec<_> = steps.iter().map(|step| (step.partition, step)).collect();
        headers(&self.connections.ask(APPLY, Request::Remove, |session| {
            run(session, Request::Remove, &calls, |command, step| add_step(command, step))
        })?)
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        let calls = [(partition, [old, new].map(Header::encode))];
        header(&self.connections.ask(REPLACE, Request::Put(Instant::now()), |session| replace(session, &calls))?[0])
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let calls: Vec<_> = partitions.iter().map(|partition| (*partition, Default::default())).collect();
        let (replies, counts) = self.connections.ask(CONFIRM, Request::Remove, |session| {
            let before = confirm::check(session, self.replicas_sync)?;
            let replies = replace(session, &calls)?;
            Ok((replies, confirm::wait(session, &before, replicas, wait)?))
        })?;
        Ok(Confirmation { headers: headers(&replies)?, replicas: counts.0, confirmed: counts.1 })
    }

    fn syncs_slowly(&self) -> bool {
        self.syncs_every_second
    }
}
