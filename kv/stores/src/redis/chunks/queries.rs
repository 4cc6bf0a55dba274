//! The arguments in which `read.lua` takes a query, and the pages with which it answers.

use redis::{Cmd, Value};

use super::flagged_version_of;
use crate::partitions::{Order, Query};
use crate::redis::place;
use crate::{Budget, Page, Row, StoreError, VERSIONS_FIRST, Versions};

/// The maximum number of rows in a page, and of versions of one row. The limit keeps a script short, because Redis
/// serves no other client while a script runs.
pub(super) const PAGE_LEN_MAX: usize = 4096;

/// Whether the newest version of a row is enough for this query, unless that version is too new.
pub(super) fn wants_newest(query: &Query) -> bool {
    matches!(query, Query::Row { limit, .. } if *limit <= VERSIONS_FIRST)
}

/// Whether the query is for a range that can have no rows. Its answer takes one plain command, which reads the header.
pub(super) fn is_empty_range(query: &Query) -> bool {
    matches!(query, Query::Range { start, end, .. } | Query::ReverseRange { start, end, .. } if start >= end)
}

/// Adds the first eight of the arguments that `read.lua` takes for one query.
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

/// Decodes the page that answers a query. It is a flat list, because nested lists would double the server's time. The
/// first item is the first row that the page lacks, or an empty text after the last page. For each row there follow the
/// row itself, the number of its versions, and the versions. The number is negated if the row has more versions.
pub(super) fn decode_page(query: &Query, reply: Vec<Value>) -> Result<Page, StoreError> {
    let corrupt = || StoreError::Corrupt { what: "page", bytes: Vec::new() };
    let bytes = |value| if let Value::BulkString(bytes) = value { Ok(bytes) } else { Err(corrupt()) };
    let mut reply = reply.into_iter();
    let next = reply.next().map(bytes).transpose()?.filter(|next| !next.is_empty());
    let mut rows = Vec::new();
    while let Some(row) = reply.next() {
        let Some(Value::Int(count)) = reply.next() else { return Err(corrupt()) };
        let members = reply.by_ref().take(count.unsigned_abs() as usize);
        let newest = members.map(|member| flagged_version_of(&bytes(member)?)).collect::<Result<_, _>>()?;
        rows.push(Row { row: bytes(row)?, versions: Versions { newest, more: count < 0 } });
    }
    Ok(Page { rows, next: next.map(|row| query.order().bound_before(row)) })
}
