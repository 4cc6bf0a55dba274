//! Converts a direct Redis store into a logged store. One script renames the index `rows` to `seriatim:direct`, where
//! only the conversion finds it, and stores the manifest under the old name. From then on every direct put and scan
//! fails. The keys `v:<row>` stay where they are until the rows have been copied.
//!
//! Programs of earlier releases read a single row without touching the index, and would take a deleted key for an
//! absent row. So each deleted key leaves a *marker*: a string, on which that read fails with `WRONGTYPE`. Rows that
//! are created after the conversion have no marker. The conversion therefore also looks for the connections of such
//! programs, which unlike those of this release have no name.
//!
//! Redis has no rollback, so a put that fails at the index still leaves its version in `v:<row>`. The transaction of
//! that put never commits.
//!
//! Each script begins with a write that needs no memory, so that a server that is out of memory still runs it.

use std::time::Instant;

use redis::{Cmd, FromRedisValue, cmd};
use seriatim_core::WritePointer;

use super::create::{MAKE, make};
use super::session::Call;
use super::{CHUNK_LEN, ROWS, RedisStore, member, range_of, scan};
use crate::connections::{Request, put_in_chunks};
use crate::partitions::convertible::action::{DROP_ASIDE, PUT_ASIDE, PUT_BACK, SCAN_ASIDE, SET_ASIDE};
use crate::partitions::convertible::{Convertible, INSPECT, Markers, Room, Size};
use crate::partitions::{Header, Layout, Partition, Partitions, StoreIsLogged};
use crate::{Page, PageLimits, RESERVED, StoreError, Write};

/// The key under which the index of the direct rows is kept during a conversion.
const ASIDE: &str = "seriatim:direct";
const MARKER: &str = "converted";
/// An estimate of the memory that Redis needs for one row of a partition, in addition to the row's key and value.
const ROW_BYTES: u64 = 200;

/// The script that checks whether a conversion can run. It returns a message if the key for the renamed index is taken
/// or the user lacks a right, and otherwise nothing. Before Redis 7 a script cannot ask for its rights, so they are not
/// checked there.
const OBSTACLE: &str = "if redis.call('TYPE', KEYS[1]).ok == 'zset' and redis.call('EXISTS', KEYS[2]) == 1 then \
        return 'there is a key ' .. KEYS[2] .. ' already: rename or delete it' \
    end \
    for _, call in ipairs({{'RENAMENX', KEYS[1], KEYS[2]}, {'HSET', KEYS[1], '', ''}, {'UNLINK', 'v:'}, \
        {'SET', 'v:', ''}, {'ZREMRANGEBYLEX', KEYS[2], '+', '-'}, {'SCAN', '0'}}) do \
        if redis.acl_check_cmd and not redis.acl_check_cmd(unpack(call)) then \
            return 'the user may not run ' .. call[1] .. ': allow it on the keys rows, v:* and seriatim:*' \
        end \
    end";

const PUT_ASIDE_SCRIPT: &str = "if redis.call('EXISTS', KEYS[1]) == 0 then \
        return redis.error_reply('ERR the direct rows no longer lie aside') \
    end \
    for i = 3, #ARGV, 2 do \
        redis.call('ZREMRANGEBYLEX', 'v:' .. ARGV[i], ARGV[1], ARGV[2]) \
        redis.call('ZADD', 'v:' .. ARGV[i], '0', ARGV[i + 1]) redis.call('ZADD', KEYS[1], '0', ARGV[i]) \
    end";

/// The script that cancels a conversion: it deletes the manifest and the partitions, and gives the index its old name
/// back. Direct puts that failed during the conversion have left keys that the index lacks. The script adds these to
/// the index, because otherwise the removal of obsolete versions, which scans the index, would never find them.
const PUT_BACK_SCRIPT: &str = "local call, cursor = redis.call, '0' \
    if call('HGET', KEYS[3], '') ~= ARGV[1] or call('EXISTS', KEYS[2]) == 0 then return end \
    call('ZREMRANGEBYLEX', KEYS[2], '+', '-') \
    repeat \
        local found = call('SCAN', cursor, 'MATCH', 'v:*\\0*', 'COUNT', '1000') \
        for _, key in ipairs(found[2]) do \
            if call('TYPE', key).ok == 'zset' then call('ZADD', KEYS[2], '0', key:sub(3)) end \
        end \
        cursor = found[1] \
    until cursor == '0' \
    call('UNLINK', KEYS[1], unpack(KEYS, 3)) \
    call('RENAMENX', KEYS[2], KEYS[1])";

/// The script that deletes the first 512 direct rows of the renamed index, and returns their number. It replaces each
/// row's key with a marker string, on which programs of earlier releases fail. Reserved rows, such as the store's
/// identity, get no marker, because no earlier release of Seriatim reads them.
const DROP: &str = "local rows = redis.call('ZRANGEBYLEX', KEYS[1], '-', '+', 'LIMIT', '0', '512') \
    for _, row in ipairs(rows) do \
        redis.call('UNLINK', 'v:' .. row) \
        if row:sub(1, #ARGV[2]) ~= ARGV[2] then redis.call('SET', 'v:' .. row, ARGV[1]) end \
    end \
    if #rows > 0 then redis.call('ZREMRANGEBYLEX', KEYS[1], '-', '[' .. rows[#rows]) end \
    return #rows";

/// The script that deletes the marker strings, which a conversion leaves in place of deleted rows, among one page of
/// `SCAN`. It returns the next cursor, and the number of markers that it has deleted.
const UNMARK: &str = "local found, count = redis.call('SCAN', ARGV[2], 'MATCH', 'v:*\\0*', 'COUNT', '1000'), 0 \
    for _, key in ipairs(found[2]) do \
        if redis.call('TYPE', key).ok == 'string' and redis.call('GET', key) == ARGV[1] then \
            count = count + redis.call('UNLINK', key) \
        end \
    end \
    return {found[1], count}";

impl RedisStore {
    fn ask_aside<T: FromRedisValue>(
        &self,
        action: &'static str,
        request: Request,
        command: &Cmd,
    ) -> Result<T, StoreError> {
        Ok(self.servers.run(action, request, &[Call::command(0, command.clone())])?.remove(0))
    }

    /// The memory that rows of this size take in partitions, and the memory that the server has free.
    pub(super) fn room_for(&self, action: &'static str, size: Size) -> Result<Room, StoreError> {
        let Size { rows, key_bytes, value_bytes } = size;
        let info: String = self.ask_aside(action, Request::Read, cmd("INFO").arg("memory"))?;
        let number = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
        let limit = number("maxmemory:").filter(|limit| *limit > 0);
        Ok(Room {
            // Each key is stored twice, in the hash of newest versions and in the index. Redis's allocator rounds a
            // size up by at most a quarter.
            needed_bytes: rows * ROW_BYTES + (2 * key_bytes + value_bytes) * 5 / 4,
            free_bytes: limit.zip(number("used_memory:")).map(|(limit, used)| limit.saturating_sub(used)),
        })
    }

    /// Improves the error of a direct call. Redis reports only `WRONGTYPE` when the call meets a key whose type a
    /// conversion has changed: the index `rows`, or the key of a deleted row. If the store is indeed logged, the error
    /// is replaced by an error that says so.
    #[cold]
    pub(super) fn explain(&self, action: &'static str, error: StoreError) -> StoreError {
        let is_wrong_type = error.to_string().contains("WRONGTYPE");
        if is_wrong_type && self.manifest().is_ok_and(|found| found.is_some()) {
            return StoreError::Doubtful { action, source: StoreIsLogged.into() };
        }
        error
    }
}

/// Finds the clients in a reply to `CLIENT LIST` that look like programs of an earlier release, and returns their
/// addresses. Such a client has no name, uses this database, and last ran a command with which the requests of a direct
/// store end.
fn unnamed_clients(list: &str, database: i64) -> Vec<String> {
    let address = |line: &str| {
        let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
        let is_direct = matches!(field("cmd=")?, "zrangebylex" | "exec" | "eval");
        let is_earlier = is_direct && field("name=")?.is_empty() && field("db=")?.parse() == Ok(database);
        if is_earlier { field("addr=").map(String::from) } else { None }
    };
    list.lines().filter_map(address).collect()
}

impl Convertible for RedisStore {
    fn inspect(&self, copy: Size) -> Result<Room, StoreError> {
        let script = cmd("EVAL").arg(OBSTACLE).arg(2).arg(ROWS).arg(ASIDE).clone();
        if let Some(why) = self.ask_aside::<Option<String>>(INSPECT, Request::Read, &script)? {
            return Err(StoreError::Refused { action: INSPECT, source: why.into() });
        }
        self.room_for(INSPECT, copy)
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        // If creating the manifest fails, the script renames the index back. Otherwise the key `rows` would hold
        // neither the index nor a manifest, and the direct store would look empty.
        let script = format!(
            "local function make() {MAKE} end \
            if redis.call('TYPE', KEYS[1]).ok ~= 'zset' then return end \
            if redis.call('RENAMENX', KEYS[1], '{ASIDE}') == 0 then \
                return redis.error_reply('ERR the key {ASIDE} exists') \
            end \
            local is_done, made = pcall(make) \
            if is_done and type(made) == 'string' then return end \
            redis.call('RENAMENX', '{ASIDE}', KEYS[1]) \
            return redis.error_reply(type(made) == 'table' and made.err or tostring(made))"
        );
        let make = make(self, &script, Layout::One, manifest, partitions, header);
        self.ask_aside(SET_ASIDE, Request::Put(Instant::now()), &make)
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let mut script = cmd("EVAL");
        script.arg(PUT_BACK_SCRIPT).arg(2 + 3 * partitions.len()).arg(ROWS).arg(ASIDE);
        for partition in partitions {
            self.keys().add_all(&mut script, Layout::One, *partition);
        }
        script.arg(header.encode());
        let result = self.ask_aside(PUT_BACK, Request::Remove, &script);
        self.forget_layout();
        result
    }

    fn scan_aside(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Page, StoreError> {
        let script = scan::script(ASIDE.as_bytes(), start, end, at_most, limits);
        scan::decode(self.ask_aside(SCAN_ASIDE, Request::Read, &script)?)
    }

    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        put_in_chunks(writes, CHUNK_LEN, |request, writes| {
            let mut script = cmd("EVAL");
            script.arg(PUT_ASIDE_SCRIPT).arg(1).arg(ASIDE).arg(range_of(version));
            for (row, value) in writes {
                script.arg(*row).arg(member(version, *value));
            }
            self.ask_aside(PUT_ASIDE, request, &script)
        })
    }

    fn drop_aside(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        let script = cmd("EVAL").arg(DROP).arg(1).arg(ASIDE).arg(MARKER).arg(&RESERVED[..]).clone();
        while let count @ 1.. = self.ask_aside::<u64>(DROP_ASIDE, Request::Remove, &script)? {
            progress(count);
        }
        Ok(())
    }

    fn markers(&self) -> Option<&dyn Markers> {
        Some(self)
    }
}

impl Markers for RedisStore {
    fn earlier_programs(&self) -> Result<Vec<String>, StoreError> {
        let list: String = self.ask_aside("list its connections", Request::Read, cmd("CLIENT").arg("LIST"))?;
        Ok(unnamed_clients(&list, self.servers.terms.dialer.address.database))
    }

    fn remove(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        let mut cursor = 0_u64;
        loop {
            let script = cmd("EVAL").arg(UNMARK).arg(0).arg(MARKER).arg(cursor).clone();
            let (next_cursor, count) = self.ask_aside("remove the markers", Request::Remove, &script)?;
            cursor = next_cursor;
            progress(count);
            if cursor == 0 {
                return Ok(());
            }
        }
    }
}
