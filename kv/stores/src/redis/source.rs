//! Reads the strings and hashes that other programs keep in Redis, for `seriatim tables import`.
//!
//! Each primary is scanned on a single connection, because the cursor of a `SCAN` means nothing to another server. So
//! the scan fails if a failover happens or a hash slot is migrated, instead of following the keys.

use std::collections::HashMap;

use redis::{Cmd, FromRedisValue, Value, cmd};
use seriatim_core::text::quote;

use super::address::Address;
use super::keys::{Keys, ROWS};
use super::servers::Servers;
use super::session::{Call, Checks, Session, code};
use crate::VALUE_BYTES_MAX;
use crate::connections::{Failure, Fault, Request};
use crate::{Durability, StoreError};

const ACTION: &str = "read the keys";
/// The number of keys that one `SCAN` asks for, and of fields that one `HSCAN` asks for.
const PAGE_LEN: usize = 500;
/// Strings are fetched in batches. A batch is sent as soon as its values add up to this many bytes, so only its last
/// string can exceed the limit.
const STRINGS_BYTES: usize = 4 << 20;
/// The fields of a hash are collected until they have this many bytes, before the caller gets any. If a smaller hash is
/// deleted while it is read, it can then be skipped as a whole.
const FIELDS_BYTES: usize = 4 << 20;
/// The number of hashes whose first pages are fetched in one round trip. Together these first pages ask for as many
/// fields as one later page of a single hash.
const HASHES_MAX: usize = 32;
/// The reply of `PTTL` or `HPTTL` for a key or a field that has no time to live.
const TTL_NONE: i64 = -1;
/// The reply of `PTTL` or `HPTTL` for a key or a field that does not exist.
const TTL_GONE: i64 = -2;

/// A Redis key that matches the pattern of [`plain_keys`], with its content. `SCAN` may return a key twice, so the
/// caller may get it twice. A long hash is passed in several consecutive parts.
pub struct PlainKey<'a> {
    /// The name of the key.
    pub key: &'a [u8],
    /// Whether the key has a time to live.
    pub expires: bool,
    /// The value of the key, or the reason why it was not read.
    pub content: Content,
}

/// The content of a Redis key that an import has found.
pub enum Content {
    /// A string.
    String(Vec<u8>),
    /// A string that was not read, because it is longer than any value that a table can hold. The number is its length
    /// in bytes.
    TooLong(usize),
    /// Some or all fields of a hash. `HSCAN` may return a field twice, so the caller may get it twice.
    Fields {
        /// The fields in this part of the hash.
        fields: Vec<Field>,
        /// Whether this is the last part of the hash.
        is_last: bool,
    },
    /// A key that is neither a string nor a hash. The text is the server's name for its type, such as `list`.
    Other(String),
    /// A key that belongs to a Seriatim store on the same server. Its content is not read.
    Own,
}

/// A field of a hash.
pub struct Field {
    /// The name of the field.
    pub name: Vec<u8>,
    /// The value of the field.
    pub value: Vec<u8>,
    /// Whether the field has a time to live of its own, apart from that of its hash.
    pub expires: bool,
}

/// A key that `SCAN` has returned, and whose content is still to be read.
#[derive(Clone, Copy)]
struct Found<'k> {
    key: &'k [u8],
    expires: bool,
}

/// One reply to `HSCAN`.
struct HashPage {
    /// The cursor for the next page, or 0 if this page is the last.
    cursor: u64,
    fields: Vec<Field>,
}

/// The reason why a scan ends early: the server has failed, or the caller's function has returned an error.
enum Stop<E> {
    Store(StoreError),
    Caller(E),
}

impl<E> From<Failure> for Stop<E> {
    fn from(failure: Failure) -> Stop<E> {
        Stop::Store(StoreError::refused(ACTION, failure.source))
    }
}

/// Calls `each` for every key that matches `pattern`, which has the syntax of `SCAN`, and stops at the first error of
/// `each`. Nothing is written to the server.
///
/// # Errors
/// The outer error means that a server has failed. The inner error is the error that `each` has returned.
pub fn plain_keys<E>(
    address: &str,
    pattern: &[u8],
    mut each: impl FnMut(PlainKey<'_>) -> Result<(), E>,
) -> Result<Result<(), E>, StoreError> {
    let refused = |source| StoreError::refused("connect", source);
    let address = Address::parse(address).map_err(|why| refused(why.into()))?;
    let servers = Servers::connect(address, Durability::Process).map_err(refused)?;
    let mut stores = Stores { servers: &servers, known: HashMap::new() };
    for mut session in servers.take_sessions().map_err(|failure| refused(failure.source))? {
        let mut each = |key: &[u8], expires, content| each(PlainKey { key, expires, content }).map_err(Stop::Caller);
        match scan(&mut session, pattern, &mut stores, &mut each) {
            Ok(()) => {}
            Err(Stop::Store(error)) => return Err(error),
            Err(Stop::Caller(error)) => return Ok(Err(error)),
        }
    }
    Ok(Ok(()))
}

/// The function that receives each key: its name, whether it has a time to live, and its content.
type Each<'a, E> = &'a mut dyn FnMut(&[u8], bool, Content) -> Result<(), Stop<E>>;

fn ask<T: FromRedisValue>(session: &mut Session, commands: impl Iterator<Item = Cmd>) -> Result<Vec<T>, Failure> {
    let replies = session.exchange(Request::Read, Checks::Role, &commands.collect::<Vec<_>>())?;
    match replies.iter().find_map(code) {
        Some("MOVED" | "ASK") => Err(Failure::new(Fault::Refused, "a hash slot is moving: wait for it, and try again")),
        _ => Session::answers(Request::Read, replies),
    }
}

fn about(command: &str, key: &[u8]) -> Cmd {
    cmd(command).arg(key).clone()
}

fn scan<E>(session: &mut Session, pattern: &[u8], stores: &mut Stores<'_>, each: Each<E>) -> Result<(), Stop<E>> {
    let mut cursor = 0u64;
    loop {
        let next = cmd("SCAN").arg(cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(PAGE_LEN).clone();
        let (next_cursor, keys): (u64, Vec<Vec<u8>>) = ask(session, [next].into_iter())?.remove(0);
        cursor = next_cursor;
        let kinds: Vec<String> = ask(session, keys.iter().map(|key| about("TYPE", key)))?;
        let ttls: Vec<i64> = ask(session, keys.iter().map(|key| about("PTTL", key)))?;
        let mut strings = Vec::new();
        let mut hashes = Vec::new();
        for ((key, kind), ttl) in keys.iter().map(Vec::as_slice).zip(kinds).zip(ttls) {
            let expires = ttl >= 0;
            match kind.as_str() {
                // The key was deleted or has expired since `SCAN` returned it.
                _ if kind == "none" || ttl == TTL_GONE => {}
                "string" => strings.push(Found { key, expires }),
                _ if stores.has(key, &kind).map_err(Stop::Store)? => each(key, false, Content::Own)?,
                "hash" => hashes.push(Found { key, expires }),
                _ => each(key, expires, Content::Other(kind))?,
            }
        }
        read_strings(session, &strings, each)?;
        for batch in hashes.chunks(HASHES_MAX) {
            read_hashes(session, batch, each)?;
        }
        if cursor == 0 {
            return Ok(());
        }
    }
}

fn read_strings<E>(session: &mut Session, keys: &[Found<'_>], each: Each<E>) -> Result<(), Stop<E>> {
    let lengths: Vec<usize> = ask(session, keys.iter().map(|found| about("STRLEN", found.key)))?;
    let mut wanted = Vec::new();
    let mut bytes = 0;
    for (at, (&found, len)) in keys.iter().zip(lengths).enumerate() {
        if len > VALUE_BYTES_MAX {
            each(found.key, found.expires, Content::TooLong(len))?;
        } else {
            wanted.push(found);
            bytes += len;
        }
        if bytes >= STRINGS_BYTES || at + 1 == keys.len() {
            let values: Vec<Option<Vec<u8>>> = ask(session, wanted.iter().map(|found| about("GET", found.key)))?;
            for (Found { key, expires }, value) in wanted.drain(..).zip(values) {
                if let Some(value) = value {
                    each(key, expires, Content::String(value))?;
                }
            }
            bytes = 0;
        }
    }
    Ok(())
}

fn read_hashes<E>(session: &mut Session, keys: &[Found<'_>], each: Each<E>) -> Result<(), Stop<E>> {
    let starts: Vec<_> = keys.iter().map(|found| (found.key, 0)).collect();
    let first_pages = hash_pages(session, &starts, PAGE_LEN / HASHES_MAX)?;
    for (found, first) in keys.iter().zip(first_pages) {
        // Redis has no empty hashes, so a hash without any fields was deleted after `SCAN` returned it.
        let is_gone = first.cursor == 0 && first.fields.is_empty();
        if !is_gone {
            read_hash(session, *found, first, each)?;
        }
    }
    Ok(())
}

/// Reads the rest of a hash whose `first` page has been fetched, and passes all its fields to `each`.
fn read_hash<E>(session: &mut Session, found: Found<'_>, first: HashPage, each: Each<E>) -> Result<(), Stop<E>> {
    let Found { key, expires } = found;
    let HashPage { mut cursor, mut fields } = first;
    let size = |fields: &[Field]| -> usize {
        fields.iter().map(|field| size_of::<Field>() + field.name.len() + field.value.len()).sum()
    };
    let mut bytes = size(&fields);
    let mut has_passed_fields = false;
    while cursor != 0 {
        if bytes >= FIELDS_BYTES {
            each(key, expires, Content::Fields { fields: std::mem::take(&mut fields), is_last: false })?;
            bytes = 0;
            has_passed_fields = true;
        }
        let page = hash_pages(session, &[(key, cursor)], PAGE_LEN)?.remove(0);
        // If the hash was deleted meanwhile, `HSCAN` returns an empty last page and no error. A complete scan can end
        // in the same way, so `PTTL` has to tell whether the key still exists.
        let is_empty_end = page.cursor == 0 && page.fields.is_empty();
        if is_empty_end && ask::<i64>(session, [about("PTTL", key)].into_iter())? == [TTL_GONE] {
            let why = format!("the hash {} went away while it was read: try again", quote(key));
            return if has_passed_fields { Err(Failure::new(Fault::Refused, why).into()) } else { Ok(()) };
        }
        cursor = page.cursor;
        bytes += size(&page.fields);
        fields.extend(page.fields);
    }
    each(key, expires, Content::Fields { fields, is_last: true })
}

/// Reads one page of about `len` fields for each pair of a hash's key and a cursor in `from`. It also asks which of
/// these fields have a time to live.
fn hash_pages(session: &mut Session, from: &[(&[u8], u64)], len: usize) -> Result<Vec<HashPage>, Failure> {
    type Reply = (u64, Vec<(Vec<u8>, Vec<u8>)>);
    let scans = from.iter().map(|(key, cursor)| about("HSCAN", key).arg(cursor).arg("COUNT").arg(len).clone());
    let replies: Vec<Reply> = ask(session, scans)?;
    let with_fields = from.iter().zip(&replies).filter(|(_, (_, fields))| !fields.is_empty());
    let ttl_queries = with_fields.map(|((key, _), (_, fields))| {
        let names: Vec<_> = fields.iter().map(|(name, _)| name).collect();
        about("HPTTL", key).arg("FIELDS").arg(names.len()).arg(names).clone()
    });
    let ttls: Vec<Vec<i64>> = match ask(session, ttl_queries) {
        // Servers before Redis 7.4 and Valkey 9 lack `HPTTL`, and their fields cannot expire.
        Err(failure) if failure.source.to_string().contains("unknown command") => Vec::new(),
        ttls => ttls?,
    };
    let mut ttls = ttls.into_iter().flatten();
    let mut unless_gone = |(name, value)| {
        let ttl = ttls.next().unwrap_or(TTL_NONE);
        (ttl != TTL_GONE).then_some(Field { name, value, expires: ttl >= 0 })
    };
    let mut pages = Vec::with_capacity(replies.len());
    for (cursor, fields) in replies {
        let fields = fields.into_iter().filter_map(&mut unless_gone).collect();
        pages.push(HashPage { cursor, fields });
    }
    Ok(pages)
}

/// Recognises the keys of Seriatim's own stores on the scanned server, which an import must leave out. A key belongs to
/// a store if it is named like a key of that store, and the store really exists.
struct Stores<'a> {
    servers: &'a Servers,
    /// Whether a store exists, for each key prefix that has been looked up on the server already. The prefix `None`
    /// stands for a store in the older format whose keys are the sorted sets `rows` and `v:ROW`.
    known: HashMap<Option<String>, bool>,
}

impl Stores<'_> {
    fn has(&mut self, key: &[u8], kind: &str) -> Result<bool, StoreError> {
        let prefix = match self.servers.terms.keys.prefix_of(key) {
            _ if kind == "zset" && (key == ROWS || key.starts_with(b"v:")) => None,
            Some(prefix) => Some(prefix.to_owned()),
            None => return Ok(false),
        };
        if let Some(exists) = self.known.get(&prefix) {
            return Ok(*exists);
        }
        let keys = Keys::new(prefix.as_deref(), self.servers.terms.keys.is_cluster);
        let root = keys.manifest();
        let slot = keys.manifest_slot();
        let ask = |command| self.servers.run::<Value>(ACTION, Request::Read, &[Call::command(slot, command)]);
        let is =
            |kind: &str| ask(about("TYPE", &root)).map(|replies| replies == [Value::SimpleString(kind.to_owned())]);
        let exists = match prefix {
            Some(_) => is("hash")? && ask(about("HEXISTS", &root).arg("manifest").clone())? == [Value::Int(1)],
            // Another program could have a sorted set named `rows` too, so its first member is examined. A row of a
            // store contains a zero byte or starts with eight bytes 0xff, unlike the names or numbers that other
            // programs keep.
            None if keys.has_rows() && is("zset")? => {
                let first = ask(about("ZRANGE", ROWS).arg(0).arg(0).clone())?.remove(0);
                let rows = Vec::<Vec<u8>>::from_redis_value(first).unwrap_or_default();
                rows.iter().any(|row| crate::is_reserved(row) || crate::table_end(row).is_some())
            }
            None => false,
        };
        Ok(*self.known.entry(prefix).or_insert(exists))
    }
}
