//! Reads from partitions.
//!
//! Most reads want the newest version of a row. One `HMGET` gets those of a partition together with its header, at a fraction of a
//! script's cost. That hash is right for its header by itself: on a replica too, and whatever has become of the other two keys. So
//! these reads check neither the role nor those keys. Every other read does, and so notices what makes the header fall behind.

use redis::{Cmd, Value};

use super::session::Call;
use super::{RedisStore, place, scan, version_of};
use crate::store::connections::Request;
use crate::store::partitions::{Answer, Header, Query, READ, Read, row_page};
use crate::store::{Budget, StoreError, VERSIONS_FIRST, Versions};

/// The maximum number of rows in a page, and of versions of one row. The server does nothing else while it collects them.
const PAGE_LEN_MAX: usize = 4096;

pub(super) fn read(store: &RedisStore, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
    if reads.iter().any(|read| read.query == Query::Header) {
        store.servers.look_again();
    }
    let wants_newest = |read: &Read| matches!(read.query, Query::Row { limit, .. } if limit <= VERSIONS_FIRST);
    // The place of each read, and whether the newest version may answer it.
    let mut left: Vec<_> = reads.iter().map(wants_newest).enumerate().collect();
    let mut answers = vec![Answer::default(); reads.len()];
    while !left.is_empty() {
        let group_of = |&(at, is_newest): &(usize, bool)| (reads[at].partition, is_newest);
        left.sort_unstable_by_key(group_of);
        let groups = || left.chunk_by(|one, other| group_of(one) == group_of(other));
        let calls: Vec<_> = groups().map(|group| call(store, reads, group)).collect();
        let mut too_new = Vec::new();
        for (group, reply) in groups().zip(store.servers.run(READ, Request::Read, &calls)?) {
            let Value::Array(reply) = reply else { return Err(corrupt()) };
            let (header, mut parts) = (header(&reply)?, reply.into_iter().skip(1));
            for &(at, is_newest) in group.iter().filter(|_| header.is_some()) {
                answers[at].header = header;
                let query = &reads[at].query;
                match (query, (*query != Query::Header).then(|| parts.next())) {
                    (_, None) => {}
                    (_, Some(Some(Value::Nil))) if is_newest => {}
                    (Query::Row { row, at_most, .. }, Some(Some(Value::BulkString(member)))) => {
                        match version_of(member)? {
                            newest if newest.pointer > *at_most => too_new.push((at, false)),
                            newest => answers[at].page = row_page(row, Versions { newest: vec![newest], more: true }),
                        }
                    }
                    (_, Some(Some(Value::Array(page)))) => answers[at].page = scan::decode(page)?,
                    _ => return Err(corrupt()),
                }
            }
        }
        too_new.iter().for_each(|(at, _)| answers[*at].header = None);
        left = too_new;
    }
    Ok(answers)
}

/// The call for reads of one partition and kind.
fn call(store: &RedisStore, reads: &[Read], group: &[(usize, bool)]) -> Call {
    let (partition, queries) = (reads[group[0].0].partition, group.iter().map(|(at, _)| &reads[*at].query));
    if !group[0].1 {
        return store.script(partition, "read", |command| queries.for_each(|query| add_query(command, query)));
    }
    let rows = queries.filter_map(|query| if let Query::Row { row, .. } = query { Some(row) } else { None });
    let mut command = Cmd::with_capacity(3 + group.len(), 64 + rows.clone().map(Vec::len).sum::<usize>());
    rows.fold(store.keys().add(command.arg("HMGET"), partition, "newest").arg(""), |command, row| command.arg(row));
    Call::on_any_copy(store.keys().slot(partition), command)
}

fn corrupt() -> StoreError {
    StoreError::Corrupt { what: "partition", bytes: Vec::new() }
}

pub(super) fn header(reply: &[Value]) -> Result<Option<Header>, StoreError> {
    match reply.first() {
        None | Some(Value::Nil) => Ok(None),
        Some(Value::BulkString(bytes)) => Header::decode(bytes).map(Some),
        Some(_) => Err(corrupt()),
    }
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
