//! A connection to a Redis primary. It fails requests if the server is a replica, or has settings that could lose
//! writes, and it interprets the server's error replies.
//!
//! `REPLICAOF` and `CONFIG SET` change a server without closing its connections. So requests ask for the server's role
//! in the same round trip. A store relies on the settings only when it proves that its writes are durable, so under
//! [`Durability::Sync`] that proof also asks for the settings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redis::{Cmd, FromRedisValue, RedisError, Value, cmd};

use super::address::Endpoint;
use super::keys::Keys;
use super::reply::Form;
use super::settings::{self, field, text};
use super::transport::{Crowded, Dialer, Transport};
use crate::Durability;
use crate::connections::{Connection, Failure, Fault, Request};

/// The number of idle connections to one server that a store keeps open indefinitely. It is low because the small plans
/// of hosting providers allow only 20 connections in all.
pub(super) const SPARE_MAX: usize = 8;
/// Error codes that only a cluster sends.
const CLUSTER: [&str; 5] = ["CROSSSLOT", "MOVED", "ASK", "CLUSTERDOWN", "TRYAGAIN"];
/// The error codes, apart from those of a cluster, that prove that a command had no effect. The server sends them
/// instead of running a command, or before the first write of a script.
const REJECTED: [&str; 9] =
    ["OOM", "READONLY", "LOADING", "MASTERDOWN", "MISCONF", "BUSY", "NOREPLICAS", "NOAUTH", "NOPERM"];

/// The two commands that run a script: by its SHA-1 digest, and by its full text.
struct ScriptCommands {
    by_digest: &'static str,
    by_text: &'static str,
}

const ANY_SCRIPT: ScriptCommands = ScriptCommands { by_digest: "EVALSHA", by_text: "EVAL" };
/// The commands for a script that only reads. They need no right to write, and exist from Redis 7 on.
const READING_SCRIPT: ScriptCommands = ScriptCommands { by_digest: "EVALSHA_RO", by_text: "EVAL_RO" };

/// A script that is run so often that calls name it by its digest.
#[derive(Clone, Copy)]
pub(super) enum Script {
    Read,
    Step,
    Shift,
}

impl Script {
    /// The text of each script, in the order of the variants.
    const TEXTS: [&str; 3] = [
        concat!(include_str!("chunks/head.lua"), include_str!("chunks/read.lua")),
        concat!(include_str!("chunks/head.lua"), include_str!("chunks/change.lua"), include_str!("chunks/step.lua")),
        concat!(include_str!("chunks/head.lua"), include_str!("chunks/change.lua"), include_str!("chunks/shift.lua")),
    ];

    fn text(self) -> &'static str {
        Script::TEXTS[self as usize]
    }
}

/// How a request names a script.
#[derive(Clone, Copy)]
enum ScriptBy {
    Digest,
    /// The full text is sent, because the server has replied that it does not know the digest.
    Text,
}

/// The properties of the server that [`Session::exchange`] asks for in the same round trip as its commands. It fails if
/// the role is not primary, or if the settings for syncing or eviction could lose writes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Checks {
    Role,
    RoleAndSettings,
}

/// The configuration that all connections of one store share: how to connect, how keys are named, and which durability
/// the server must offer.
pub(super) struct Terms {
    pub dialer: Arc<Dialer>,
    pub keys: Keys,
    pub durability: Durability,
}

/// The cause of a failed connection if the driver expected a single server and found a node of a cluster. On a store's
/// first connection, this makes the driver switch to cluster mode. Later it is reported as an error.
#[derive(Debug, thiserror::Error)]
#[error("the server has become a node of a Redis Cluster: check the address, and connect again")]
pub(super) struct IsCluster;

/// A command, whose keys are in one hash slot.
pub(super) struct Call {
    pub slot: u16,
    command: Cmd,
    script: Option<Script>,
    needs_primary: bool,
    form: Form,
}

impl Call {
    pub fn command(slot: u16, command: Cmd) -> Call {
        Call { slot, command, script: None, needs_primary: true, form: Form::Value }
    }

    /// A call that runs `script`. `arguments` starts with the number of keys. The session puts the command's
    /// name and the script's digest before the arguments.
    pub fn script(script: Script, slot: u16, arguments: Cmd) -> Call {
        Call { script: Some(script), ..Call::command(slot, arguments) }
    }

    /// A read whose answer is right even if the server has become a replica, so that the server's role need not be
    /// checked.
    pub fn on_any_copy(slot: u16, command: Cmd) -> Call {
        Call { needs_primary: false, ..Call::command(slot, command) }
    }

    /// Makes the reply arrive in [`Form::List`].
    pub fn for_list(self) -> Call {
        Call { form: Form::List, ..self }
    }
}

/// The calls of one round trip.
pub(super) struct Batch<'c> {
    pub request: Request,
    pub calls: Vec<&'c Call>,
    /// Whether a cluster node has redirected these calls here with `ASK`, because their hash slot is being migrated.
    /// Each call must then be preceded by the command `ASKING`.
    pub is_asking: bool,
}

impl<'c> Batch<'c> {
    pub fn of(request: Request, calls: &'c [Call]) -> Batch<'c> {
        Batch { request, calls: calls.iter().collect(), is_asking: false }
    }
}

/// A logged-in connection to a Redis primary, together with what the driver has learnt about that server.
pub(super) struct Session {
    transport: Transport,
    /// The cheapest command that makes this server report whether it is a primary or a replica. `None` if all such
    /// commands are disabled.
    role: Option<Cmd>,
    /// The commands that read the server's settings for syncing and eviction. The list is empty under
    /// [`Durability::Process`], which accepts any settings.
    settings: Vec<Cmd>,
    /// Whether the server syncs only periodically (`appendfsync everysec`). It is also true if the server hides that
    /// setting.
    pub syncs_slowly: bool,
    /// Whether the address declares that the replicas sync each write.
    pub replicas_sync: bool,
    /// A flag that all connections to this server share, if Sentinels have named the server. It is set once they name
    /// another primary, and the pool then discards this connection. Relaxed ordering is enough, because the flag guards
    /// no other memory.
    pub is_retired: Option<Arc<AtomicBool>>,
    /// Whether the server has the command `WAITAOF` and allows it. `None` until [`Session::has_waitaof`] first asks the
    /// server.
    has_waitaof: Option<bool>,
    /// The SHA-1 digest of each [`Script`], by which calls name the script. It is empty until this connection first
    /// runs the script, and has the server compute it.
    digests: [String; Script::TEXTS.len()],
    /// Whether reads run the script with `EVALSHA_RO`. This is set once the server has denied `EVALSHA`, which needs
    /// the right to write the keys even if the script only reads.
    is_reader: bool,
    /// A clone of the `Arc` with which a cluster counts its open connections to one node. It is never read: dropping it
    /// with the session lowers the count. See [`Session::counted_by`].
    _counted: Option<Arc<()>>,
}

impl Session {
    /// Connects to a server. A host name may resolve to several IP addresses: the session uses the first address whose
    /// server accepts the login, is a primary, and has suitable settings.
    pub fn open(terms: &Terms, endpoint: &Endpoint) -> Result<Session, Failure> {
        terms.dialer.dial(endpoint, |transport| Session::check(transport, terms))
    }

    /// Adds one to the strong count of `counter` until the session ends.
    pub fn counted_by(self, counter: &Arc<()>) -> Session {
        Session { _counted: Some(Arc::clone(counter)), ..self }
    }

    /// Whether the server has neither sent anything since the last reply that was read, nor closed the connection. The
    /// call does not block.
    pub fn is_silent(&mut self) -> bool {
        self.transport.is_open(Request::Read)
    }

    pub fn into_transport(self) -> Transport {
        self.transport
    }

    /// Turns a new connection into a session. It logs in, and finds out which commands show the server's role and
    /// settings. Fails if the server is no primary, or its settings for syncing or eviction are too weak for
    /// `durability`.
    fn check(mut transport: Transport, Terms { dialer, keys, durability }: &Terms) -> Result<Session, Failure> {
        dialer.log_in(&mut transport, dialer.address.database)?;
        if !keys.is_cluster && is_cluster(&mut transport, keys)? {
            return Err(Failure::new(Fault::Refused, IsCluster));
        }
        let mut role = None;
        for command in [cmd("ROLE"), cmd("HELLO"), cmd("INFO").arg("replication").clone()] {
            let reply = if_enabled(transport.call(&command)?)?;
            if reply.is_some_and(|reply| role_in(&reply).is_some()) {
                role = Some(command);
                break;
            }
        }
        let settings = match durability {
            Durability::Sync => settings::queries(&mut transport)?,
            Durability::Process => Vec::new(),
        };
        let mut session = Session {
            transport,
            role,
            settings,
            syncs_slowly: false,
            replicas_sync: dialer.address.replicas_sync,
            is_retired: None,
            has_waitaof: None,
            digests: Default::default(),
            is_reader: false,
            _counted: None,
        };
        if let Err(failure) = session.ping() {
            // Settings that are unsafe by themselves, such as a sync once a second, may be safe with `WAITAOF`.
            if failure.fault != Fault::Unavailable || !session.is_sync() || !session.has_waitaof().unwrap_or(false) {
                return Err(failure);
            }
            if !settings::has_config(&mut session.transport)? {
                session.settings = settings::queries_without_config();
            }
            session.ping()?;
        }
        Ok(session)
    }

    /// Logs a warning if the server hides whether it is a replica, or evicts any keys when it is full. Both are risky,
    /// but are no reason to refuse it here.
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

    /// Runs commands in one round trip. Fails if the server is no primary, or, if `checks` includes
    /// the settings, if those for syncing or eviction are unsafe. The commands may have run even then. Returns the
    /// commands' replies, including error replies.
    pub fn exchange(&mut self, request: Request, checks: Checks, commands: &[Cmd]) -> Result<Vec<Value>, Failure> {
        let settings = if checks == Checks::RoleAndSettings { &self.settings[..] } else { &[] };
        let mut check_replies = self.transport.exchange(self.role.iter().chain(settings).chain(commands))?;
        let replies = check_replies.split_off(check_replies.len() - commands.len());
        let fault = fault_of(request, &replies);
        self.verify(check_replies).map_err(|failure| Failure { fault, ..failure })?;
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

    /// Runs calls in one round trip, and returns their replies, errors included.
    pub fn call(&mut self, batch: &Batch<'_>) -> Result<Vec<Value>, Failure> {
        self.send(batch)?;
        self.receive(batch)
    }

    /// Sends a batch without waiting for the replies, which [`Session::receive`] reads. A cluster uses the two methods
    /// to send to all its nodes before it waits for any.
    pub fn send(&mut self, batch: &Batch<'_>) -> Result<(), Failure> {
        for script in batch.calls.iter().filter_map(|call| call.script) {
            if !self.digests[script as usize].is_empty() {
                continue;
            }
            let reply = self.transport.call(cmd("EVAL").arg("return redis.sha1hex(ARGV[1])").arg(0).arg(script.text()));
            let digest = reply.and_then(|reply| Session::answers(Request::Read, vec![reply]));
            // If the connection is lost here, none of the calls has been sent, so the batch is not in doubt.
            let mut digest = digest.map_err(|failure| match failure.fault {
                Fault::Lost => Failure::unavailable(failure.source),
                _ => failure,
            })?;
            self.digests[script as usize] = digest.remove(0);
        }
        let as_reader = self.is_reader && batch.request == Request::Read;
        self.send_as(batch, as_reader, ScriptBy::Digest)
    }

    /// Reads the replies to a batch that [`Session::send`] has sent. All calls of the batch are sent again if the
    /// server does not know the script. A denied read is also sent again, switching between `EVALSHA` and `EVALSHA_RO`.
    pub fn receive(&mut self, batch: &Batch<'_>) -> Result<Vec<Value>, Failure> {
        let was_reader = self.is_reader && batch.request == Request::Read;
        let replies = self.receive_or_load(batch, was_reader)?;
        if batch.request == Request::Read
            && has_code(&replies, "NOPERM")
            && batch.calls.iter().any(|call| call.script.is_some())
        {
            self.send_as(batch, !was_reader, ScriptBy::Digest)?;
            let again = self.receive_or_load(batch, !was_reader)?;
            if again.iter().all(|reply| code(reply).is_none_or(|code| CLUSTER.contains(&code))) {
                self.is_reader = !was_reader;
                return Ok(again);
            }
        }
        Ok(replies)
    }

    /// Reads the replies to a batch. If the server does not know the script's digest, sends the batch again with the
    /// script's text.
    fn receive_or_load(&mut self, batch: &Batch<'_>, as_reader: bool) -> Result<Vec<Value>, Failure> {
        let replies = self.receive_once(batch)?;
        if !has_code(&replies, "NOSCRIPT") {
            return Ok(replies);
        }
        self.send_as(batch, as_reader, ScriptBy::Text)?;
        self.receive_once(batch)
    }

    fn checks_role(&self, batch: &Batch<'_>) -> bool {
        self.role.is_some() && batch.calls.iter().any(|call| call.needs_primary)
    }

    fn send_as(&mut self, batch: &Batch<'_>, as_reader: bool, script_by: ScriptBy) -> Result<(), Failure> {
        if let Some(role) = self.role.as_ref().filter(|_| self.checks_role(batch)) {
            self.transport.queue(&[], role);
        }
        let commands = if as_reader { READING_SCRIPT } else { ANY_SCRIPT };
        for call in &batch.calls {
            if batch.is_asking {
                self.transport.queue(&["ASKING"], &Cmd::new());
            }
            let Some(script) = call.script else {
                self.transport.queue(&[], &call.command);
                continue;
            };
            let first_words = match script_by {
                ScriptBy::Digest => [commands.by_digest, self.digests[script as usize].as_str()],
                ScriptBy::Text => [commands.by_text, script.text()],
            };
            self.transport.queue(&first_words, &call.command);
        }
        self.transport.send()
    }

    fn receive_once(&mut self, batch: &Batch<'_>) -> Result<Vec<Value>, Failure> {
        let role = self.transport.receive(self.checks_role(batch).into())?;
        let replies_per_call = if batch.is_asking { 2 } else { 1 };
        let form_of = |at: usize| {
            let answers_asking = batch.is_asking && at.is_multiple_of(2);
            if answers_asking { Form::Value } else { batch.calls[at / replies_per_call].form }
        };
        let mut replies = self.transport.receive_as(batch.calls.len() * replies_per_call, form_of)?;
        if batch.is_asking {
            // Each call has two replies, of which the first answers `ASKING`. If `ASKING` was denied, its error is
            // kept, because it explains more than the `MOVED` that the call then gets.
            let (pairs, _) = replies.as_chunks_mut();
            replies = pairs
                .iter_mut()
                .map(|[asking, reply]| std::mem::take(if code(asking).is_some() { asking } else { reply }))
                .collect();
        }
        if !role.is_empty() {
            self.verify(role).map_err(|failure| Failure { fault: fault_of(batch.request, &replies), ..failure })?;
        }
        Ok(replies)
    }

    /// Whether the durability is [`Durability::Sync`].
    pub fn is_sync(&self) -> bool {
        !self.settings.is_empty()
    }

    /// Whether the server has the command `WAITAOF`, and the user may run it. Only the first call asks the server.
    pub fn has_waitaof(&mut self) -> Result<bool, Failure> {
        if self.has_waitaof.is_none() {
            let reply = self.transport.call(cmd("WAITAOF").arg(0).arg(0).arg(1))?;
            self.has_waitaof = Some(if_enabled(reply)?.is_some());
        }
        Ok(self.has_waitaof == Some(true))
    }

    /// Checks the replies to the role command and, if there are more replies, to the queries for the settings. Fails
    /// unless the server is a primary with safe settings.
    fn verify(&mut self, mut replies: Vec<Value>) -> Result<(), Failure> {
        if self.role.is_some() {
            let reply = replies.remove(0);
            let kind = match role_in(&reply) {
                Some("master") => None,
                Some("sentinel") => Some("a Sentinel: use redis+sentinel://HOST:PORT/NAME"),
                _ => Some("a replica, whose rows may be stale: use the address of the primary"),
            };
            if let Some(kind) = kind {
                reply.extract_error()?;
                return Err(Failure::unavailable(format!("the server is {kind}")));
            }
        }
        if replies.is_empty() {
            return Ok(());
        }
        let replies = replies.into_iter().map(if_enabled).collect::<Result<Vec<_>, _>>()?;
        let allowed_replies: Vec<_> = replies.into_iter().flatten().collect();
        let syncs_each_write = settings::verify(&allowed_replies, self.has_waitaof == Some(true))?;
        self.syncs_slowly = !syncs_each_write;
        Ok(())
    }
}

impl Connection for Session {
    fn is_open(&mut self, request: Request) -> bool {
        let is_retired = self.is_retired.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed));
        !is_retired && (request == Request::Read || self.transport.is_open(request))
    }

    fn ping(&mut self) -> Result<(), Failure> {
        let mut replies =
            self.transport.exchange([&cmd("PING")].into_iter().chain(&self.role).chain(&self.settings))?;
        let pong = replies.remove(0);
        // A server that cannot write to its disk answers `PING` with `MISCONF`. That server still serves reads, so the
        // error is ignored.
        if code(&pong) != Some("MISCONF") {
            pong.extract_error()?;
        }
        self.verify(replies)
    }

    fn is_crowded(failure: &Failure) -> bool {
        failure.source.is::<Crowded>()
    }
}

/// Finds out whether the server is a node of a cluster, without admin commands: a cluster rejects a command whose keys
/// are in two hash slots.
fn is_cluster(transport: &mut Transport, keys: &Keys) -> Result<bool, Failure> {
    let reply = transport.call(cmd("EXISTS").arg(&keys.apart()))?;
    match code(&reply) {
        Some(code) if CLUSTER.contains(&code) => Ok(true),
        _ => if_enabled(reply).map(|_| false),
    }
}

/// Decides how a request with these replies counts if it fails: as `Unavailable` if it certainly changed nothing, and
/// otherwise as `Lost`.
fn fault_of(request: Request, replies: &[Value]) -> Fault {
    if request == Request::Read || did_nothing(replies) { Fault::Unavailable } else { Fault::Lost }
}

/// Returns the code of an error reply, such as `NOPERM`, or `None` if the reply is not an error.
pub(super) fn code(reply: &Value) -> Option<&str> {
    match reply {
        Value::ServerError(error) => Some(error.code()),
        _ => None,
    }
}

fn has_code(replies: &[Value], wanted: &str) -> bool {
    replies.iter().any(|reply| code(reply) == Some(wanted))
}

/// Interprets the reply to a command that the server may not offer. Returns `None` if the command is unknown or
/// forbidden. A temporary error such as `BUSY` is a failure instead, because the caller would otherwise switch a check
/// off for good.
pub(super) fn if_enabled(reply: Value) -> Result<Option<Value>, Failure> {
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

/// True if the replies prove that a write changed nothing. Redis has no rollback, so an error inside a
/// script proves nothing.
fn did_nothing(replies: &[Value]) -> bool {
    let is_rejected = |reply| code(reply).is_some_and(|code| REJECTED.contains(&code) || CLUSTER.contains(&code));
    replies.iter().all(is_rejected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_rejections_prove_that_nothing_was_written() {
        for (replies, expected) in [
            ("-LOADING wait|-LOADING wait|-LOADING wait", true),
            ("-BUSY script|:1|-BUSY script", false),
            ("+OK|-OOM full", false),
            ("-ERR upstream timeout", false),
            ("-READONLY replica", true),
            ("-WRONGTYPE in script", false),
        ] {
            let parse = |reply| redis::parse_redis_value(format!("{reply}\r\n").as_bytes()).unwrap();
            assert_eq!(did_nothing(&replies.split('|').map(parse).collect::<Vec<_>>()), expected, "{replies}");
        }
    }
}
