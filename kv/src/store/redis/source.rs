//! Reads the strings and hashes that other programs keep in Redis, for `seriatim tables import`.
//!
//! Each primary is scanned on one connection, because a cursor means nothing to another server. So a failover or the migration of
//! a slot is an error, and is not followed.

use std::collections::HashMap;

use redis::{Cmd, FromRedisValue, Value, cmd};
use seriatim_core::text::quote;

use super::address::Address;
use super::keys::Keys;
use super::servers::Servers;
use super::session::{Call, Session, code};
use super::{ROWS, key_of};
use crate::store::connections::{Failure, Fault, Request};
use crate::store::{Durability, StoreError};
use crate::tx::VALUE_BYTES_MAX;

const ACTION: &str = "read the keys";
/// The keys, or fields, that one call asks for.
const PAGE_LEN: usize = 500;
/// The bytes of the strings in one round trip, besides its last.
const STRINGS_BYTES: usize = 4 << 20;
/// The fields of a hash are held back until they have this many bytes, in case it goes before its last page.
const FIELDS_BYTES: usize = 4 << 20;
/// The hashes whose first pages share a round trip. Together these ask for as many fields as one later page.
const HASHES_MAX: usize = 32;

/// A key that matches. It may come twice, and a long hash comes in consecutive parts.
pub struct PlainKey<'a> {
    /// Its name.
    pub key: &'a [u8],
    /// Whether it has a time to live.
    pub expires: bool,
    /// What it holds.
    pub content: Content,
}

/// What a key holds.
pub enum Content {
    /// A string.
    String(Vec<u8>),
    /// A string of this length, which no table can hold.
    TooLong(usize),
    /// A part of a hash. A field may come twice.
    Fields {
        /// Its fields.
        fields: Vec<Field>,
        /// Whether the hash ends here.
        is_last: bool,
    },
    /// Another type, under the server's name for it.
    Other(String),
    /// A part of a store.
    Own,
}

/// A field of a hash.
pub struct Field {
    /// Its name.
    pub name: Vec<u8>,
    /// Its value.
    pub value: Vec<u8>,
    /// Whether it has a time to live of its own.
    pub expires: bool,
}

enum Stop<E> {
    Store(StoreError),
    Caller(E),
}

impl<E> From<Failure> for Stop<E> {
    fn from(failure: Failure) -> Stop<E> {
        Stop::Store(StoreError::Refused { action: ACTION, source: failure.source })
    }
}

/// Passes each key that matches a pattern of `SCAN` to `each`, until that fails. It writes nothing.
///
/// # Errors
/// If a server fails. The inner error is that of `each`.
pub fn plain_keys<E>(
    address: &str,
    pattern: &[u8],
    mut each: impl FnMut(PlainKey<'_>) -> Result<(), E>,
) -> Result<Result<(), E>, StoreError> {
    let refused = |source| StoreError::Refused { action: "connect", source };
    let address = Address::parse(address).map_err(|why| refused(why.into()))?;
    address.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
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

type Each<'a, E> = &'a mut dyn FnMut(&[u8], bool, Content) -> Result<(), Stop<E>>;

fn ask<T: FromRedisValue>(session: &mut Session, commands: impl Iterator<Item = Cmd>) -> Result<Vec<T>, Failure> {
    let replies = session.exchange(Request::Read, false, &commands.collect::<Vec<_>>())?;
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
        let keys: Vec<Vec<u8>>;
        (cursor, keys) = ask(session, [next].into_iter())?.remove(0);
        let kinds: Vec<String> = ask(session, keys.iter().map(|key| about("TYPE", key)))?;
        let lives: Vec<i64> = ask(session, keys.iter().map(|key| about("PTTL", key)))?;
        let (mut strings, mut hashes) = (Vec::new(), Vec::new());
        for ((key, kind), life) in keys.iter().map(Vec::as_slice).zip(kinds).zip(lives) {
            match kind.as_str() {
                // It is gone since the scan.
                _ if kind == "none" || life == -2 => {}
                "string" => strings.push((key, life >= 0)),
                _ if stores.has(key, &kind).map_err(Stop::Store)? => each(key, false, Content::Own)?,
                "hash" => hashes.push((key, life >= 0)),
                _ => each(key, life >= 0, Content::Other(kind))?,
            }
        }
        read_strings(session, &strings, each)?;
        hashes.chunks(HASHES_MAX).try_for_each(|hashes| read_hashes(session, hashes, each))?;
        if cursor == 0 {
            return Ok(());
        }
    }
}

fn read_strings<E>(session: &mut Session, keys: &[(&[u8], bool)], each: Each<E>) -> Result<(), Stop<E>> {
    let lengths: Vec<usize> = ask(session, keys.iter().map(|(key, _)| about("STRLEN", key)))?;
    let (mut wanted, mut bytes) = (Vec::new(), 0);
    for (at, (&(key, expires), len)) in keys.iter().zip(lengths).enumerate() {
        if len > VALUE_BYTES_MAX {
            each(key, expires, Content::TooLong(len))?;
        } else {
            wanted.push((key, expires));
            bytes += len;
        }
        if bytes >= STRINGS_BYTES || at + 1 == keys.len() {
            let values: Vec<Option<Vec<u8>>> = ask(session, wanted.iter().map(|(key, _)| about("GET", key)))?;
            for ((key, expires), value) in wanted.drain(..).zip(values) {
                value.map_or(Ok(()), |value| each(key, expires, Content::String(value)))?;
            }
            bytes = 0;
        }
    }
    Ok(())
}

fn read_hashes<E>(session: &mut Session, keys: &[(&[u8], bool)], each: Each<E>) -> Result<(), Stop<E>> {
    let starts: Vec<_> = keys.iter().map(|(key, _)| (*key, 0)).collect();
    let first = hash_pages(session, &starts, PAGE_LEN / HASHES_MAX)?;
    // A hash without fields is gone.
    let mut found = keys.iter().zip(first).filter(|(_, it)| it.0 != 0 || !it.1.is_empty());
    found.try_for_each(|(key, first)| read_hash(session, *key, first, each))
}

/// Goes on from the first page.
fn read_hash<E>(
    session: &mut Session,
    (key, expires): (&[u8], bool),
    (mut cursor, mut fields): (u64, Vec<Field>),
    each: Each<E>,
) -> Result<(), Stop<E>> {
    let size = |fields: &[Field]| fields.iter().map(|it| size_of::<Field>() + it.name.len() + it.value.len()).sum();
    let (mut bytes, mut is_begun): (usize, _) = (size(&fields), false);
    while cursor != 0 {
        if bytes >= FIELDS_BYTES {
            each(key, expires, Content::Fields { fields: std::mem::take(&mut fields), is_last: false })?;
            (bytes, is_begun) = (0, true);
        }
        let (next, more) = hash_pages(session, &[(key, cursor)], PAGE_LEN)?.remove(0);
        // The scan of a key that is gone ends like any other.
        if next == 0 && more.is_empty() && ask::<i64>(session, [about("PTTL", key)].into_iter())? == [-2] {
            let why = format!("the hash {} went away while it was read: try again", quote(key));
            return if is_begun { Err(Failure::new(Fault::Refused, why).into()) } else { Ok(()) };
        }
        (cursor, bytes) = (next, bytes + size(&more));
        fields.extend(more);
    }
    each(key, expires, Content::Fields { fields, is_last: true })
}

/// For each hash and cursor, the next cursor and about `len` fields.
fn hash_pages(session: &mut Session, from: &[(&[u8], u64)], len: usize) -> Result<Vec<(u64, Vec<Field>)>, Failure> {
    type Page = (u64, Vec<(Vec<u8>, Vec<u8>)>);
    let scans = from.iter().map(|(key, cursor)| about("HSCAN", key).arg(cursor).arg("COUNT").arg(len).clone());
    let pages: Vec<Page> = ask(session, scans)?;
    let lives = from.iter().zip(&pages).filter(|(_, page)| !page.1.is_empty()).map(|((key, _), (_, fields))| {
        let names: Vec<_> = fields.iter().map(|(name, _)| name).collect();
        about("HPTTL", key).arg("FIELDS").arg(names.len()).arg(names).clone()
    });
    let lives: Vec<Vec<i64>> = match ask(session, lives) {
        // Fields expire from Redis 7.4 and Valkey 9 on.
        Err(failure) if failure.source.to_string().contains("unknown command") => Vec::new(),
        lives => lives?,
    };
    // -1 stands for no time to live, and -2 for a field that is gone by now.
    let mut lives = lives.into_iter().flatten();
    let mut field = |(name, value)| {
        let life = lives.next().unwrap_or(-1);
        (life != -2).then_some(Field { name, value, expires: life >= 0 })
    };
    Ok(pages
        .into_iter()
        .map(|(cursor, fields)| (cursor, fields.into_iter().filter_map(&mut field).collect()))
        .collect())
}

/// The stores that the source holds. A key is a store's if it has such a name, and that store exists.
struct Stores<'a> {
    servers: &'a Servers,
    /// By prefix; `None` is the direct store.
    known: HashMap<Option<String>, bool>,
}

impl Stores<'_> {
    fn has(&mut self, key: &[u8], kind: &str) -> Result<bool, StoreError> {
        let prefix = match self.servers.terms.keys.prefix_of(key) {
            _ if kind == "zset" && (key == ROWS || key.starts_with(&key_of(b""))) => None,
            Some(prefix) => Some(prefix.to_owned()),
            None => return Ok(false),
        };
        if let Some(exists) = self.known.get(&prefix) {
            return Ok(*exists);
        }
        let keys = Keys::new(prefix.as_deref(), self.servers.terms.keys.is_cluster);
        let (root, slot) = (keys.manifest(), keys.manifest_slot());
        let ask = |command| self.servers.run::<Value>(ACTION, Request::Read, &[Call::command(slot, command)]);
        let is = |kind: &str| ask(about("TYPE", &root)).map(|it| it == [Value::SimpleString(kind.to_owned())]);
        let exists = match prefix {
            Some(_) => is("hash")? && ask(about("HEXISTS", &root).arg("manifest").clone())? == [Value::Int(1)],
            // A row has a zero byte or is reserved, and no name or number of another program is like that.
            None if keys.has_rows() && is("zset")? => {
                let first = ask(about("ZRANGE", ROWS).arg(0).arg(0).clone())?.remove(0);
                let rows = Vec::<Vec<u8>>::from_redis_value(first).unwrap_or_default();
                rows.iter().any(|row| crate::store::is_reserved(row) || crate::read::row::table_end(row).is_some())
            }
            None => false,
        };
        Ok(*self.known.entry(prefix).or_insert(exists))
    }
}
