//! Reads a page of the rows of a direct database in Redis. Only a script can measure versions before the server sends
//! them. So if the user may not run `EVAL`, a page is limited in its number of rows, but not in bytes.

use std::sync::atomic::Ordering;

use redis::{Cmd, RedisError, Value, cmd, pipe};
use seriatim_core::WritePointer;

use super::{ROWS, RedisStore, newest, place, version_of, versions_of};
use crate::connections::Request;
use crate::{PAGE_BYTES_MAX, Page, PageLimits, Row, StoreError, Version, Versions};

const ACTION: &str = "scan rows";

/// The script that reads one page. Its reply is a flat list, because nested lists would double the server's time. The
/// first item is the row at which the next page starts, or an empty text after the last page. For each row there follow
/// the row itself, the number of its versions, and the versions. The number is negated if the row has more versions.
///
/// Lua copies all that it fetches, and the server serves no other client meanwhile. So the script first fetches a
/// single version, and from then on only as many as would fit into the page if each were as large as the largest
/// version so far.
const SCAN: &str = "local rows, limit, bytes = ARGV[4] - 1, ARGV[5] - 1, ARGV[6] + 0 \
    local call, from, all, page, len, left, largest = redis.call, ARGV[3], ARGV[5], {''}, 1, bytes, 0 \
    local names = call('ZRANGEBYLEX', ARGV[7], ARGV[1], ARGV[2], 'LIMIT', '0', ARGV[4]) \
    for i = 1, #names do \
        local row, count, more = names[i], 0, i > rows or left < 0 \
        while not more do \
            local step = limit + 1 - count \
            if largest == 0 then step = 1 elseif step * largest > left then step = math.floor(left / largest) + 1 end \
            local some = call('ZRANGEBYLEX', 'v:' .. row, from, '+', 'LIMIT', \
                count == 0 and '0' or count, step > limit and all or step) \
            for j = 1, #some do \
                local size = #row + #some[j] \
                if size > bytes then size = bytes end \
                if size > largest then largest = size end \
                if count < limit then left = left - size end \
                if count == limit or left < 0 then more = true break end \
                if count == 0 then page[len + 1] = row page[len + 2] = 0 end \
                count = count + 1 \
                page[len + 2 + count] = some[j] \
            end \
            if #some < step then break end \
        end \
        if count > 0 then page[len + 2] = more and -count or count len = len + 2 + count \
        elseif more then page[1] = row break end \
    end \
    return page";

/// Builds the call of [`SCAN`] for a page of the rows that the sorted set `index` lists. The call declares no keys,
/// because Redis would demand the right to write each declared key.
pub(super) fn script(index: &[u8], start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Cmd {
    let mut script = cmd("EVAL");
    script
        .arg(SCAN)
        .arg(0)
        .arg(&[[b"[", start].concat(), [b"(", end].concat()])
        .arg([b"[", &place(at_most)[..]].concat());
    script.arg(limits.rows + 1).arg(limits.versions + 1).arg(PAGE_BYTES_MAX).arg(index);
    script
}

pub(super) fn page(
    store: &RedisStore,
    start: &[u8],
    end: &[u8],
    at_most: WritePointer,
    limits: PageLimits,
) -> Result<Page, StoreError> {
    let range = [[b"[", start].concat(), [b"(", end].concat()];
    if !store.denies_scripts.load(Ordering::Relaxed) {
        match store.ask(ACTION, Request::Read, start, script(ROWS, start, end, at_most, limits)) {
            Err(error) if is_script_denied(&error) => store.denies_scripts.store(true, Ordering::Relaxed),
            reply => return decode(reply?),
        }
        tracing::warn!("the Redis server denies EVAL, so the pages of scans are not bounded in bytes: allow it");
    }
    let mut names = cmd("ZRANGEBYLEX");
    names.arg(ROWS).arg(&range).arg("LIMIT").arg(0).arg(limits.rows + 1);
    let mut names: Vec<Vec<u8>> = store.ask(ACTION, Request::Read, start, names)?;
    let next = if names.len() > limits.rows { names.pop() } else { None };
    let mut content = pipe();
    for row in &names {
        content.add_command(newest(row, at_most, limits.versions + 1));
    }
    let content: Vec<Vec<Vec<u8>>> =
        if names.is_empty() { Vec::new() } else { store.ask_all(ACTION, Request::Read, start, &content)? };
    let rows = names.into_iter().zip(content).filter(|(_, members)| !members.is_empty());
    let rows = rows.map(|(row, members)| Ok(Row { row, versions: versions_of(members, limits.versions)? }));
    Ok(Page { rows: rows.collect::<Result<_, StoreError>>()?, next })
}

/// Decodes a page in the format that [`SCAN`] describes. `partitions.lua` returns its pages in the same format.
pub(super) fn decode(reply: Vec<Value>) -> Result<Page, StoreError> {
    decode_with(reply, version_of)
}

/// Like [`decode`], for versions that `decode_version` understands.
pub(super) fn decode_with(
    reply: Vec<Value>,
    decode_version: impl Fn(Vec<u8>) -> Result<Version, StoreError>,
) -> Result<Page, StoreError> {
    let corrupt = || StoreError::Corrupt { what: "page", bytes: Vec::new() };
    let bytes = |value| if let Value::BulkString(bytes) = value { Ok(bytes) } else { Err(corrupt()) };
    let mut reply = reply.into_iter();
    let next = reply.next().map(bytes).transpose()?.filter(|next| !next.is_empty());
    let mut rows = Vec::new();
    while let Some(row) = reply.next() {
        let Some(Value::Int(count)) = reply.next() else { return Err(corrupt()) };
        let members = reply.by_ref().take(count.unsigned_abs() as usize);
        let newest = members.map(|member| decode_version(bytes(member)?)).collect::<Result<_, _>>()?;
        rows.push(Row { row: bytes(row)?, versions: Versions { newest, more: count < 0 } });
    }
    Ok(Page { rows, next })
}

/// True if `EVAL` is forbidden or renamed, or a proxy rejects the script for keys that it has not declared.
fn is_script_denied(error: &StoreError) -> bool {
    let StoreError::Refused { source, .. } = error else { return false };
    source.downcast_ref::<RedisError>().is_some_and(|reply| {
        let text = reply.to_string().to_lowercase();
        matches!(reply.code(), Some("NOPERM" | "ERR")) && (text.contains("eval") || text.contains("script"))
    })
}
