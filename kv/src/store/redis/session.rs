//! A connection to a Redis primary: checks of the server, and the meaning of its error replies.
//!
//! `REPLICAOF` and `CONFIG SET` leave connections open. So every request asks for the server's role in the same round trip, and
//! every write under [`Durability::Sync`] for its settings. The role comes first: a server that is the primary after the reader took
//! its snapshot has every version of that snapshot. A logged store relies on the settings only when it confirms its positions.

use redis::{Cmd, ConnectionAddr, ConnectionInfo, FromRedisValue, Pipeline, RedisError, Value, cmd};
use socket2::SockAddr;

use super::transport::Transport;
use super::{ROWS, key_of};
use crate::store::connections::{Connection, Failure, Fault, Request};
use crate::store::partitions::StoreIsLogged;
use crate::store::{Durability, socket};

/// The settings that [`Durability::Sync`] relies on.
const SYNC_SETTINGS: [(&str, &str); 4] = [
    ("appendonly", "yes"),
    ("appendfsync", "always"),
    ("no-appendfsync-on-rewrite", "no"),
    ("maxmemory-policy", "noeviction"),
];
/// The value of `appendfsync` that is enough where `WAITAOF` tells when a write is synced.
const EVERY_SECOND: &str = "everysec";
/// Error codes that only a cluster sends.
const CLUSTER: [&str; 5] = ["CROSSSLOT", "MOVED", "ASK", "CLUSTERDOWN", "TRYAGAIN"];
/// Other error codes with which a server rejects a command, or a script before its first write.
const REJECTED: [&str; 10] =
    ["OOM", "READONLY", "LOADING", "MASTERDOWN", "MISCONF", "BUSY", "NOREPLICAS", "NOAUTH", "NOPERM", "EXECABORT"];
/// The commands that run a script, by its digest and by its text. Those that only read are new in Redis 7.
const ANY_SCRIPT: [&str; 2] = ["EVALSHA", "EVAL"];
const READING_SCRIPT: [&str; 2] = ["EVALSHA_RO", "EVAL_RO"];

pub(super) struct Session {
    transport: Transport,
    /// The cheapest command that this server answers with its role; `None` if all are disabled.
    role: Option<Cmd>,
    /// The queries for `SYNC_SETTINGS`; empty under [`Durability::Process`].
    settings: Vec<Cmd>,
    /// Whether the settings are safe only for a logged database.
    pub is_logged_only: bool,
    /// `None` until it matters.
    has_waitaof: Option<bool>,
    /// The SHA-1 of the script of a logged store, once the server has computed it.
    digest: Option<String>,
    /// Whether reads use `EVALSHA_RO`, because the server has denied `EVALSHA`, which needs the right to write the keys.
    is_reader: bool,
}

impl Session {
    /// Connects to the first of the host's addresses that passes the checks.
    pub fn open(info: &ConnectionInfo, durability: Durability) -> Result<Session, Failure> {
        let addresses = match info.addr() {
            ConnectionAddr::Tcp(host, port) => socket::resolve(host, *port)?,
            ConnectionAddr::Unix(path) => vec![SockAddr::unix(path)?],
            _ => return Session::check(Transport::tls(info)?, durability),
        };
        let (mut unsuitable, mut unreachable) = (None, None);
        for address in addresses {
            match Transport::plain(&address, info.redis_settings()).and_then(|to| Session::check(to, durability)) {
                Ok(session) => return Ok(session),
                Err(failure) if failure.fault == Fault::Unavailable => unsuitable = Some(failure),
                Err(failure) => unreachable = Some(failure),
            }
        }
        Err(Failure::of_addresses(unsuitable, unreachable))
    }

    fn check(mut transport: Transport, durability: Durability) -> Result<Session, Failure> {
        // Keys of two hash slots: this finds a cluster without admin commands, also behind a proxy.
        let reply = transport.call(cmd("EXISTS").arg(ROWS).arg(key_of(b"")))?;
        if code(&reply).is_some_and(|code| CLUSTER.contains(&code)) {
            return Err(Failure::unavailable(
                "Redis Cluster is not supported: use standalone servers, and Db::sharded to spread rows over them",
            ));
        }
        if_enabled(reply)?;
        let mut role = None;
        for command in [cmd("ROLE"), cmd("HELLO"), cmd("INFO").arg("replication").clone()] {
            if if_enabled(transport.call(&command)?)?.is_some_and(|reply| role_in(&reply).is_some()) {
                role = Some(command);
                break;
            }
        }
        let settings = match durability {
            Durability::Sync => settings_queries(&mut transport)?,
            Durability::Process => Vec::new(),
        };
        let mut session = Session {
            transport,
            role,
            settings,
            is_logged_only: false,
            has_waitaof: None,
            digest: None,
            is_reader: false,
        };
        if let Err(failure) = session.ping() {
            // An empty server may be about to become logged.
            let mut may_be_logged = || {
                let has_no_rows = |found: Value| is_fenced(&found) || found == Value::Array(Vec::new());
                Ok::<_, Failure>(
                    session.is_sync() && session.has_waitaof()? && has_no_rows(session.transport.call(&probe())?),
                )
            };
            if failure.fault != Fault::Unavailable || !may_be_logged().unwrap_or(false) {
                return Err(failure);
            }
            session.is_logged_only = true;
            session.ping()?;
        }
        Ok(session)
    }

    /// Logs the risks that are no reason to refuse the server.
    pub fn warn(&mut self) -> Result<(), Failure> {
        if self.role.is_none() {
            tracing::warn!("the Redis server does not report its role, so stale reads from a replica go unnoticed");
        }
        let memory = String::from_redis_value(self.transport.call(cmd("INFO").arg("memory"))?).unwrap_or_default();
        if memory.contains("maxmemory_policy:allkeys") && !memory.lines().any(|line| line == "maxmemory:0") {
            tracing::warn!("the Redis server evicts committed rows when full: set maxmemory-policy to noeviction");
        }
        Ok(())
    }

    /// Runs the commands of a direct store and its checks in one round trip. A put is `MULTI` to `EXEC`; a removal is one script.
    /// `required` must find something; without it the store must not be logged. That comes last, so that it also covers a wipe or
    /// a creation in between.
    pub fn run<T: FromRedisValue>(
        &mut self,
        request: Request,
        commands: &Pipeline,
        required: Option<&Cmd>,
    ) -> Result<Vec<T>, Failure> {
        if self.is_logged_only && request != Request::Read {
            return Err(unsafe_setting("appendfsync", Some(EVERY_SECOND), "always"));
        }
        let settings = if request == Request::Read { &[] } else { &self.settings[..] };
        let probe = required.is_none().then(probe);
        let all = self.role.iter().chain(settings).chain(commands.cmd_iter()).chain(required).chain(&probe);
        let mut checks = self.transport.exchange(all)?;
        let found = checks.pop().expect("a reply for each command");
        let replies = checks.split_off(checks.len() - commands.len());
        let fault = fault_of(request, &replies);
        self.verify(checks, false).map_err(|failure| Failure { fault, ..failure })?;
        if probe.is_some() && is_fenced(&found) {
            return Err(Failure { source: StoreIsLogged.into(), ..Failure::lacks_required_version(request) });
        }
        let answers = Session::answers(request, replies)?;
        match found.extract_error().map_err(|error| Failure::new(fault, error))? {
            Value::Array(members) if probe.is_none() && members.is_empty() => {
                Err(Failure::lacks_required_version(request))
            }
            _ => Ok(answers),
        }
    }

    /// Runs the commands of a logged store in one round trip, after a check of the role, and perhaps of the settings. Returns
    /// their replies, errors included.
    pub fn exchange(
        &mut self,
        request: Request,
        checks_settings: bool,
        commands: &[Cmd],
    ) -> Result<Vec<Value>, Failure> {
        let settings = if checks_settings { &self.settings[..] } else { &[] };
        let mut checks = self.transport.exchange(self.role.iter().chain(settings).chain(commands))?;
        let replies = checks.split_off(checks.len() - commands.len());
        let fault = fault_of(request, &replies);
        self.verify(checks, self.has_waitaof == Some(true)).map_err(|failure| Failure { fault, ..failure })?;
        Ok(replies)
    }

    /// Decodes replies, or fails with the first error among them.
    pub fn answers<T: FromRedisValue>(request: Request, replies: Vec<Value>) -> Result<Vec<T>, Failure> {
        let fault = fault_of(request, &replies);
        let decode = |reply: Value| Ok(T::from_redis_value(reply.extract_error()?)?);
        replies.into_iter().map(decode).collect::<Result<_, RedisError>>().map_err(|error| {
            let is_full = fault == Fault::Unavailable && error.code() == Some("OOM");
            Failure::new(if is_full { Fault::Refused } else { fault }, error)
        })
    }

    /// Runs a script for each call, by its digest. If the server lacks it, all calls run again with its text. It must be the same
    /// script each time, and return a list.
    pub fn run_script<C>(
        &mut self,
        request: Request,
        script: &str,
        calls: &[C],
        arguments: impl Fn(&mut Cmd, &C),
    ) -> Result<Vec<Vec<Value>>, Failure> {
        let digest = match self.digest.clone() {
            Some(digest) => digest,
            None => {
                let reply = self.transport.call(cmd("EVAL").arg("return redis.sha1hex(ARGV[1])").arg(0).arg(script))?;
                self.digest.insert(Session::answers(Request::Read, vec![reply])?.remove(0)).clone()
            }
        };
        let was_reader = self.is_reader && request == Request::Read;
        let mut run = |[by_digest, by_text]: [&str; 2]| {
            let mut send = |name: &str, script: &str| {
                let command = |call| {
                    let mut command = cmd(name);
                    arguments(command.arg(script), call);
                    command
                };
                self.exchange(request, false, &calls.iter().map(command).collect::<Vec<_>>())
            };
            let replies = send(by_digest, &digest)?;
            if has_code(&replies, "NOSCRIPT") { send(by_text, script) } else { Ok(replies) }
        };
        let mut replies = run(if was_reader { READING_SCRIPT } else { ANY_SCRIPT })?;
        if request == Request::Read && has_code(&replies, "NOPERM") {
            let again = run(if was_reader { ANY_SCRIPT } else { READING_SCRIPT })?;
            if again.iter().all(|reply| code(reply).is_none()) {
                (replies, self.is_reader) = (again, !was_reader);
            }
        }
        Session::answers(request, replies)
    }

    /// Whether the durability is [`Durability::Sync`].
    pub fn is_sync(&self) -> bool {
        !self.settings.is_empty()
    }

    /// Whether the server has the command, and the user may run it.
    pub fn has_waitaof(&mut self) -> Result<bool, Failure> {
        if self.has_waitaof.is_none() {
            self.has_waitaof = Some(if_enabled(self.transport.call(cmd("WAITAOF").arg(0).arg(0).arg(1))?)?.is_some());
        }
        Ok(self.has_waitaof == Some(true))
    }

    fn verify(&self, mut replies: Vec<Value>, allows_every_second: bool) -> Result<(), Failure> {
        if self.role.is_some() {
            let reply = replies.remove(0);
            let kind = match role_in(&reply) {
                Some("master") => None,
                Some("sentinel") => Some("a Sentinel"),
                _ => Some("a replica, whose rows may be stale"),
            };
            if let Some(kind) = kind {
                reply.extract_error()?;
                return Err(Failure::unavailable(format!("the server is {kind}: use the address of the primary")));
            }
        }
        if replies.is_empty() {
            return Ok(());
        }
        let replies = replies.into_iter().map(if_enabled).collect::<Result<Vec<_>, _>>()?;
        for (setting, wanted) in SYNC_SETTINGS {
            let found = replies.iter().flatten().find_map(|reply| field(reply, setting));
            if found != Some(wanted) && !(allows_every_second && found == Some(EVERY_SECOND)) {
                return Err(unsafe_setting(setting, found, wanted));
            }
        }
        Ok(())
    }
}

impl Connection for Session {
    fn is_open(&mut self, request: Request) -> bool {
        request == Request::Read || self.transport.is_open()
    }

    fn ping(&mut self) -> Result<(), Failure> {
        let mut replies =
            self.transport.exchange([&cmd("PING")].into_iter().chain(&self.role).chain(&self.settings))?;
        let pong = replies.remove(0);
        // A server that cannot write to its disk still serves reads.
        if code(&pong) != Some("MISCONF") {
            pong.extract_error()?;
        }
        self.verify(replies, self.is_logged_only)
    }
}

/// The command for the first row of a direct store.
pub(super) fn probe() -> Cmd {
    cmd("ZRANGEBYLEX").arg(ROWS).arg("-").arg("+").arg("LIMIT").arg(0).arg(1).clone()
}

/// Whether this reply to [`probe`] is that of a logged store.
pub(super) fn is_fenced(reply: &Value) -> bool {
    code(reply) == Some("WRONGTYPE")
}

fn unsafe_setting(setting: &str, found: Option<&str>, wanted: &str) -> Failure {
    let why = match found {
        Some(value) => {
            format!("the server's {setting} is {value}, so it may lose acknowledged writes: set it to {wanted}")
        }
        None => format!("the server's {setting} cannot be read: allow CONFIG GET"),
    };
    let logged =
        ". From Redis 7.2 on, a logged database accepts it: create one in empty stores with `seriatim tables init`";
    let logged = if found == Some(EVERY_SECOND) { logged } else { "" };
    Failure::unavailable(format!("{why}, or choose a lower durability{logged}"))
}

/// The fault of a request with these replies, if it fails.
fn fault_of(request: Request, replies: &[Value]) -> Fault {
    if request == Request::Read || did_nothing(replies) { Fault::Unavailable } else { Fault::Lost }
}

/// From Redis 7 on, one query names all settings.
fn settings_queries(transport: &mut Transport) -> Result<Vec<Cmd>, Failure> {
    let names = SYNC_SETTINGS.map(|(name, _)| name);
    let query = |names: &[&str]| cmd("CONFIG").arg("GET").arg(names).clone();
    let reply = transport.call(&query(&names))?;
    let has_all = names.iter().all(|name| field(&reply, name).is_some());
    Ok(names.chunks(if has_all { names.len() } else { 1 }).map(query).collect())
}

/// A text in a reply of names and values.
fn field<'r>(reply: &'r Value, name: &str) -> Option<&'r str> {
    text(reply.as_map_iter()?.find(|(found, _)| text(found) == Some(name))?.1)
}

fn code(reply: &Value) -> Option<&str> {
    match reply {
        Value::ServerError(error) => Some(error.code()),
        _ => None,
    }
}

fn has_code(replies: &[Value], wanted: &str) -> bool {
    replies.iter().any(|reply| code(reply) == Some(wanted))
}

/// `None` if the command is unknown or forbidden. An error such as `BUSY` must not switch a check off.
fn if_enabled(reply: Value) -> Result<Option<Value>, Failure> {
    match code(&reply) {
        None => Ok(Some(reply)),
        Some(code) if code == "NOPERM" || !REJECTED.contains(&code) => Ok(None),
        Some(_) => reply.extract_error().map(Some).map_err(Failure::unavailable),
    }
}

/// The role in a reply to `ROLE`, `HELLO` or `INFO`.
fn role_in(reply: &Value) -> Option<&str> {
    field(reply, "role").or_else(|| match reply {
        Value::Array(fields) => text(fields.first()?).filter(|first| *first != "server"),
        info => text(info)?.lines().find_map(|line| line.strip_prefix("role:")),
    })
}

fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => str::from_utf8(bytes).ok(),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => Some(text),
        _ => None,
    }
}

/// True if the replies prove that a write changed nothing. Redis has no rollback: an error inside `EXEC` or a script proves
/// nothing, and after a rejected `MULTI` the commands run one by one.
fn did_nothing(replies: &[Value]) -> bool {
    let is_rejected = |reply| code(reply).is_some_and(|code| REJECTED.contains(&code) || CLUSTER.contains(&code));
    matches!(replies, [Value::Okay, .., exec] if is_rejected(exec)) || replies.iter().all(is_rejected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_rejections_prove_that_nothing_was_written() {
        for (replies, expected) in [
            ("+OK|-OOM full|-EXECABORT discarded", true),
            ("-LOADING wait|-LOADING wait|-LOADING wait", true),
            ("-BUSY script|:1|-EXECABORT without MULTI", false),
            ("+OK|+QUEUED|*2\r\n:1\r\n-OOM full", false),
            ("+OK|+QUEUED|-ERR upstream timeout", false),
            ("-READONLY replica", true),
            ("-WRONGTYPE in script", false),
        ] {
            let parse = |reply| redis::parse_redis_value(format!("{reply}\r\n").as_bytes()).unwrap();
            assert_eq!(did_nothing(&replies.split('|').map(parse).collect::<Vec<_>>()), expected, "{replies}");
        }
    }
}
