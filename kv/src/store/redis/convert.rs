//! The conversion of a direct Redis store. One script renames the index `rows` to `seriatim:direct`, and puts the manifest in its
//! place. From then on every direct put and scan fails. The keys `v:<row>` stay where they are.
//!
//! Earlier releases read a single row without the index, so each dropped key leaves a *marker*: a string, on which that read fails
//! with `WRONGTYPE`. No marker can stand for a row that is created later, so their connections are looked for too. Those of this
//! release have a name.
//!
//! Redis has no rollback, so a put that fails at the index still leaves its version in `v:<row>`. Its transaction never commits.
//!
//! Each script begins with a write that needs no memory, so a full server runs it.

use std::time::Instant;

use redis::{Cmd, FromRedisValue, cmd};
use seriatim_core::WritePointer;

use super::create::{MAKE, make};
use super::session::Call;
use super::{CHUNK_LEN, ROWS, RedisStore, member, range_of, scan};
use crate::store::connections::{Request, put_in_chunks};
use crate::store::partitions::convertible::action::{DROP_ASIDE, PUT_ASIDE, PUT_BACK, SCAN_ASIDE, SET_ASIDE};
use crate::store::partitions::convertible::{Convertible, INSPECT, Markers, Room, Size};
use crate::store::partitions::{Header, Partition, Partitions, StoreIsLogged};
use crate::store::{Page, PageLimits, RESERVED, StoreError, Write};

const ASIDE: &str = "seriatim:direct";
const MARKER: &str = "converted";
/// What a row takes in a partition, besides its key and its value.
const ROW_BYTES: u64 = 200;

/// Returns what would stop a conversion, or nothing. Before Redis 7 a script cannot ask for its rights.
const OBSTACLE: &str = "if redis.call('TYPE', KEYS[1]).ok == 'zset' and redis.call('EXISTS', KEYS[2]) == 1 then \
        return 'there is a key ' .. KEYS[2] .. ' already: rename or delete it' \
    end \
    for _, call in ipairs({{'RENAMENX', KEYS[1], KEYS[2]}, {'HSET', KEYS[1], '', ''}, {'UNLINK', 'v:'}, {'SET', 'v:', ''}, \
        {'ZREMRANGEBYLEX', KEYS[2], '+', '-'}, {'SCAN', '0'}}) do \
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

/// The keys of failed puts go into the index in the same step, or no cleaner would find their versions.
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

/// Drops the first rows of the index, and returns their number. No earlier release reads a reserved row.
const DROP: &str = "local rows = redis.call('ZRANGEBYLEX', KEYS[1], '-', '+', 'LIMIT', '0', '512') \
    for _, row in ipairs(rows) do \
        redis.call('UNLINK', 'v:' .. row) \
        if row:sub(1, #ARGV[2]) ~= ARGV[2] then redis.call('SET', 'v:' .. row, ARGV[1]) end \
    end \
    if #rows > 0 then redis.call('ZREMRANGEBYLEX', KEYS[1], '-', '[' .. rows[#rows]) end \
    return #rows";

/// Returns the next cursor, and the number of markers that it has removed.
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

    /// The error of a direct call, or its reason if it has met the manifest or a marker.
    #[cold]
    pub(super) fn explain(&self, action: &'static str, error: StoreError) -> StoreError {
        match error.to_string().contains("WRONGTYPE") && self.manifest().is_ok_and(|found| found.is_some()) {
            true => StoreError::Doubtful { action, source: StoreIsLogged.into() },
            false => error,
        }
    }
}

/// The addresses in a reply to `CLIENT LIST` whose last command in this database is one that ends a request of a direct store.
fn unnamed_clients(list: &str, database: i64) -> Vec<String> {
    let address = |line: &str| {
        let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
        let is_direct = matches!(field("cmd=")?, "zrangebylex" | "exec" | "eval");
        let is_earlier = is_direct && field("name=")?.is_empty() && field("db=")?.parse() == Ok(database);
        Some(field("addr=")?.to_owned()).filter(|_| is_earlier)
    };
    list.lines().filter_map(address).collect()
}

impl Convertible for RedisStore {
    fn inspect(&self, Size { rows, key_bytes, value_bytes }: Size) -> Result<Room, StoreError> {
        let script = cmd("EVAL").arg(OBSTACLE).arg(2).arg(ROWS).arg(ASIDE).clone();
        if let Some(why) = self.ask_aside::<Option<String>>(INSPECT, Request::Read, &script)? {
            return Err(StoreError::Refused { action: INSPECT, source: why.into() });
        }
        let info: String = self.ask_aside(INSPECT, Request::Read, cmd("INFO").arg("memory"))?;
        let number = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
        let limit = number("maxmemory:").filter(|limit| *limit > 0);
        Ok(Room {
            // The allocator rounds a size up by at most a quarter.
            needed_bytes: rows * ROW_BYTES + (2 * key_bytes + value_bytes) * 5 / 4,
            free_bytes: limit.zip(number("used_memory:")).map(|(limit, used)| limit.saturating_sub(used)),
        })
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        // Without either key `rows`, a direct store would look empty.
        let script = format!(
            "local function make() {MAKE} end \
            if redis.call('TYPE', KEYS[1]).ok ~= 'zset' then return end \
            if redis.call('RENAMENX', KEYS[1], '{ASIDE}') == 0 then return redis.error_reply('ERR the key {ASIDE} exists') end \
            local is_done, made = pcall(make) \
            if is_done and type(made) == 'string' then return end \
            redis.call('RENAMENX', '{ASIDE}', KEYS[1]) \
            return redis.error_reply(type(made) == 'table' and made.err or tostring(made))"
        );
        self.ask_aside(SET_ASIDE, Request::Put(Instant::now()), &make(self, &script, manifest, partitions, header))
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let mut script = cmd("EVAL");
        script.arg(PUT_BACK_SCRIPT).arg(2 + 3 * partitions.len()).arg(ROWS).arg(ASIDE);
        partitions
            .iter()
            .fold(&mut script, |script, partition| self.keys().add_all(script, *partition))
            .arg(header.encode());
        self.ask_aside(PUT_BACK, Request::Remove, &script)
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
            let count;
            (cursor, count) = self.ask_aside("remove the markers", Request::Remove, &script)?;
            progress(count);
            if cursor == 0 {
                return Ok(());
            }
        }
    }
}
