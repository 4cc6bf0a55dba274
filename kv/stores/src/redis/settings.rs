//! The settings of a server that [`Durability::Sync`](crate::Durability::Sync) relies on.
//!
//! A store explicitly waits for each sync that it relies on. Without `WAITAOF`, the server has to sync before each
//! reply, and only `CONFIG GET` shows that setting. `INFO` shows the other settings. A store's
//! keys never expire, so only the eviction policies `allkeys-*` could evict them.

use redis::{Cmd, Value, cmd};

use super::transport::Transport;
use crate::connections::Failure;

/// The name of each setting that decides whether the server can lose writes, and its safest value.
const SETTINGS: [(&str, &str); 4] = [
    ("appendonly", "yes"),
    ("appendfsync", "always"),
    ("no-appendfsync-on-rewrite", "no"),
    ("maxmemory-policy", "noeviction"),
];

fn query(names: &[&str]) -> Cmd {
    cmd("CONFIG").arg("GET").arg(names).clone()
}

/// Returns the `CONFIG GET` commands that read the settings for syncing and eviction from this server. From Redis 7 on,
/// one command can name all settings. An older server needs one command for each setting.
pub(super) fn queries(transport: &mut Transport) -> Result<Vec<Cmd>, Failure> {
    let names = SETTINGS.map(|(name, _)| name);
    let reply = transport.call(&query(&names))?;
    let has_all = names.iter().all(|name| field(&reply, name).is_some());
    Ok(names.chunks(if has_all { names.len() } else { 1 }).map(query).collect())
}

/// Whether one `CONFIG GET` shows all the settings for syncing and eviction that a store relies on. Some hosted
/// services allow the command, but answer with only a few settings.
pub(super) fn has_config(transport: &mut Transport) -> Result<bool, Failure> {
    let reply = transport.call(&query(&SETTINGS.map(|(name, _)| name)))?;
    Ok(SETTINGS.iter().all(|(name, _)| field(&reply, name).is_some()))
}

pub(super) fn queries_without_config() -> Vec<Cmd> {
    ["persistence", "memory"].map(|section| cmd("INFO").arg(section).clone()).into()
}

/// Fails unless the settings in `replies`, which come from `CONFIG GET` or `INFO`, are safe. Beside the values in
/// [`SETTINGS`], it accepts `volatile-*` eviction and, with `WAITAOF`, a sync once a second. Returns whether the
/// replies show that the server syncs each write.
pub(super) fn verify(replies: &[Value], has_waitaof: bool) -> Result<bool, Failure> {
    let in_info = |name: &str| replies.iter().filter_map(text).find_map(|info| info_field(info, name));
    let value = |setting: &str| {
        replies.iter().find_map(|reply| field(reply, setting)).or_else(|| match setting {
            "appendonly" => in_info("aof_enabled").map(|flag| if flag == "1" { "yes" } else { "no" }),
            "maxmemory-policy" => in_info("maxmemory_policy"),
            _ => None,
        })
    };
    for (setting, wanted) in SETTINGS {
        let found = value(setting);
        let is_safe_too = |has_waitaof| match (setting, found) {
            ("maxmemory-policy", Some(policy)) => policy.starts_with("volatile-"),
            ("appendfsync", Some("everysec") | None) | ("no-appendfsync-on-rewrite", None) => has_waitaof,
            _ => false,
        };
        if found == Some(wanted) || is_safe_too(has_waitaof) {
            continue;
        }
        let why = match found {
            Some(value) => {
                format!("the server's {setting} is {value}, so it may lose acknowledged writes: set it to {wanted}")
            }
            None if has_waitaof => format!("the server's {setting} cannot be read: allow INFO or CONFIG GET"),
            None => format!("the server's {setting} cannot be read: allow CONFIG GET"),
        };
        let remedy = if !has_waitaof && (found.is_none() || is_safe_too(true)) {
            ". From Redis 7.2 on, that is not needed if the server has an append-only file and allows WAITAOF"
        } else {
            ""
        };
        let accept = "accept the risk with --accept-volatile (in a program, Durability::Process)";
        return Err(Failure::unavailable(format!("{why}, or {accept}{remedy}")));
    }
    Ok(value("appendfsync") == Some("always"))
}

/// Returns the value of the line `name:value` in a reply to `INFO`.
pub(super) fn info_field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns the text that belongs to `name` in a reply of alternating names and values, such as the reply to
/// `CONFIG GET` or `HELLO`.
pub(super) fn field<'r>(reply: &'r Value, name: &str) -> Option<&'r str> {
    let (_, value) = reply.as_map_iter()?.find(|(found, _)| text(found) == Some(name))?;
    text(value)
}

pub(super) fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => str::from_utf8(bytes).ok(),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => Some(text),
        _ => None,
    }
}
