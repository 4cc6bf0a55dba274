//! Reads rows from the partitions of a logged database in Redis, in the first layout.
//!
//! Most reads want the newest version of a row. One `HMGET` on the partition's hash `newest` gets the newest versions
//! of several rows together with the header, at a fraction of a script's cost. The rows in that hash always match the
//! header in it: on a replica too, and even if the partition's other two keys are lost. So these reads check neither
//! the server's role nor those keys. Every other read runs the script: it fails on a replica, and reports a partition
//! that has lost a key as missing. So it notices the faults that keep the header from advancing.

use redis::{Cmd, Value};

use super::manifest::upgrading;
use super::session::Call;
use super::{RedisStore, place, scan, version_of};
use crate::connections::Request;
use crate::partitions::{Answer, Header, Order, Query, READ, Read, row_page};
use crate::{Budget, Page, StoreError, VERSIONS_FIRST, Versions};

/// The maximum number of rows in a page, and of versions of one row. The limit keeps a script short, because Redis
/// serves no other client while a script runs.
pub(super) const PAGE_LEN_MAX: usize = 4096;

/// The text before the header of a fenced partition. It is longer than any header.
pub(super) const FENCE: &[u8] = b"upgraded by `seriatim tables upgrade`: this program needs a newer release ";

/// A read that has no answer yet.
#[derive(Clone, Copy)]
struct Pending {
    /// The index of the read among the caller's reads.
    at: usize,
    /// Whether to fetch only the row's newest version, with `HMGET`. Otherwise the read runs the script.
    is_newest_only: bool,
}

/// Answers the reads in one round trip. If the newest version of a row turns out to be too new for its reader, a second
/// round trip reads that row's older versions. `decode_header` is [`header`] or [`header_behind_fence`].
pub(super) fn read(
    store: &RedisStore,
    reads: &[Read],
    decode_header: fn(&[Value]) -> Result<Option<Header>, StoreError>,
) -> Result<Vec<Answer>, StoreError> {
    let wants_newest = |read: &Read| wants_newest(&read.query) || is_empty_range(&read.query);
    let mut left: Vec<_> =
        reads.iter().enumerate().map(|(at, read)| Pending { at, is_newest_only: wants_newest(read) }).collect();
    let mut answers = vec![Answer::default(); reads.len()];
    while !left.is_empty() {
        let group_of = |pending: &Pending| (reads[pending.at].partition, pending.is_newest_only);
        left.sort_unstable_by_key(group_of);
        let groups = || left.chunk_by(|pending, next| group_of(pending) == group_of(next));
        let calls: Vec<_> = groups().map(|group| call(store, reads, group)).collect();
        let mut too_new = Vec::new();
        for (group, reply) in groups().zip(store.servers.run(READ, Request::Read, &calls)?) {
            let Value::Array(reply) = reply else { return Err(corrupt()) };
            let Some(header) = decode_header(&reply)? else { continue };
            // After the header, the reply has one part for each query that asks for rows.
            let mut parts = reply.into_iter().skip(1);
            for &Pending { at, is_newest_only } in group {
                answers[at].header = Some(header);
                let query = &reads[at].query;
                if *query == Query::Header || is_empty_range(query) {
                    continue;
                }
                match (query, parts.next()) {
                    (_, Some(Value::Nil)) if is_newest_only => {}
                    (Query::Row { row, at_most, .. }, Some(Value::BulkString(member))) => {
                        let newest = version_of(member)?;
                        if newest.pointer > *at_most {
                            too_new.push(Pending { at, is_newest_only: false });
                        } else {
                            answers[at].page = row_page(row, Versions { newest: vec![newest], more: true });
                        }
                    }
                    (_, Some(Value::Array(page))) => answers[at].page = with_bound(query, scan::decode(page)?),
                    _ => return Err(corrupt()),
                }
            }
        }
        for pending in &too_new {
            answers[pending.at].header = None;
        }
        left = too_new;
    }
    Ok(answers)
}

/// Whether the newest version of a row is enough for this query, unless that version is too new.
pub(super) fn wants_newest(query: &Query) -> bool {
    matches!(query, Query::Row { limit, .. } if *limit <= VERSIONS_FIRST)
}

/// Whether the query is for a range that can have no rows. Its answer takes one plain command, which reads the header.
pub(super) fn is_empty_range(query: &Query) -> bool {
    matches!(query, Query::Range { start, end, .. } | Query::ReverseRange { start, end, .. } if start >= end)
}

/// Completes a page from a script, which names the first row that the page lacks instead of the bound before that row.
pub(super) fn with_bound(query: &Query, page: Page) -> Page {
    Page { next: page.next.map(|row| query.order().bound_before(row)), ..page }
}

/// Builds the one command that answers a group of reads. All reads of the group are from the same partition, and either
/// all use `HMGET` or all use the script.
fn call(store: &RedisStore, reads: &[Read], group: &[Pending]) -> Call {
    let partition = reads[group[0].at].partition;
    let queries = group.iter().map(|pending| &reads[pending.at].query);
    if !group[0].is_newest_only {
        return store.script(partition, "read", |command| {
            for query in queries {
                add_query(command, query);
            }
        });
    }
    let rows = queries.filter_map(|query| if let Query::Row { row, .. } = query { Some(row) } else { None });
    let row_bytes: usize = rows.clone().map(Vec::len).sum();
    let mut command = Cmd::with_capacity(3 + group.len(), 64 + row_bytes);
    // The field with the empty name holds the partition's header.
    store.keys().add(command.arg("HMGET"), partition, "newest").arg("");
    for row in rows {
        command.arg(row);
    }
    Call::on_any_copy(store.keys().slot(partition), command)
}

pub(super) fn corrupt() -> StoreError {
    StoreError::Corrupt { what: "partition", bytes: Vec::new() }
}

/// Decodes the header with which each reply about a partition starts. Returns `None` if the partition is missing.
/// Fails if an upgrade has fenced the partition.
pub(super) fn header(reply: &[Value]) -> Result<Option<Header>, StoreError> {
    match reply.first() {
        None | Some(Value::Nil) => Ok(None),
        Some(Value::BulkString(bytes)) if bytes.starts_with(FENCE) => Err(upgrading(READ)),
        Some(Value::BulkString(bytes)) => Header::decode(bytes).map(Some),
        Some(_) => Err(corrupt()),
    }
}

/// Like [`header`], but returns the header that a fenced partition had at the fence. Fails for a partition that is not
/// fenced, as after a failover, so that the upgrade starts over instead of copying rows that can still change.
pub(super) fn header_behind_fence(reply: &[Value]) -> Result<Option<Header>, StoreError> {
    match reply.first() {
        Some(Value::BulkString(bytes)) => match bytes.strip_prefix(FENCE) {
            None => Err(upgrading(READ)),
            Some([]) => Ok(None),
            Some(fenced) => Header::decode(fenced).map(Some),
        },
        _ => header(reply),
    }
}

/// Adds the eight arguments that the function `read` in `partitions.lua` takes for one query.
pub(super) fn add_query(command: &mut Cmd, query: &Query) {
    let (at_most, rows, versions, budget) = match query {
        Query::Header => return,
        Query::Row { row, at_most, limit } => {
            command.arg(row).arg("");
            (at_most, 1, *limit, Budget::page())
        }
        Query::Range { start, end, at_most, limits, share }
        | Query::ReverseRange { start, end, at_most, limits, share } => {
            // The index may hold an empty member, which only keeps the set in existence and is not a row. A range from
            // the very start excludes that member.
            command.arg([if start.is_empty() { b"(" } else { b"[" }, &start[..]].concat());
            command.arg([b"(", &end[..]].concat());
            (at_most, limits.rows, limits.versions, Budget::of_share(*share))
        }
    };
    command.arg(&place(*at_most)[..]).arg(rows.clamp(1, PAGE_LEN_MAX)).arg(versions.clamp(1, PAGE_LEN_MAX));
    command.arg(budget.left).arg(budget.charge_max).arg(u32::from(query.order() == Order::Descending));
}
