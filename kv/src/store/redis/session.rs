//! A connection to a Redis primary: checks of the server, and the meaning of its error replies.
//!
//! `REPLICAOF` and `CONFIG SET` leave connections open. So every request asks for the server's role in the same round trip, and
//! every write under [`Durability::Sync`] for its settings. The role comes first: a server that is the primary after the reader took
//! its snapshot has every version of that snapshot. A logged store relies on the settings only when it confirms its positions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redis::{Cmd, FromRedisValue, Pipeline, RedisError, Value, cmd};

use super::address::Endpoint;
use super::keys::Keys;
use super::settings::{self, Demands, field, text};
use super::transport::{Crowded, Dialer, Transport};
use super::{ROWS, key_of};
use crate::store::Durability;
use crate::store::connections::{Connection, Failure, Fault, Request};
use crate::store::partitions::StoreIsLogged;

/// The idle connections to one server that a store keeps for good. Small plans of providers allow 20 in all.
pub(super) const SPARE_MAX: usize = 8;
const SCRIPT: &str = include_str!("partitions.lua");
/// Error codes that only a cluster sends.
const CLUSTER: [&str; 5] = ["CROSSSLOT", "MOVED", "ASK", "CLUSTERDOWN", "TRYAGAIN"];
/// Other error codes with which a server rejects a command, or a script before its first write.
const REJECTED: [&str; 10] =
    ["OOM", "READONLY", "LOADING", "MASTERDOWN", "MISCONF", "BUSY", "NOREPLICAS", "NOAUTH", "NOPERM", "EXECABORT"];
/// The commands that run a script, by its digest and by its text. Those that only read are new in Redis 7.
const ANY_SCRIPT: [&str; 2] = ["EVALSHA", "EVAL"];
const READING_SCRIPT: [&str; 2] = ["EVALSHA_RO", "EVAL_RO"];

/// What all connections of a store have in common.
pub(super) struct Terms {
    pub dialer: Arc<Dialer>,
    pub keys: Keys,
    pub durability: Durability,
}

/// The cause of a failed connection to what was taken for a single server.
#[derive(Debug, thiserror::Error)]
#[error("the server has become a node of a Redis Cluster: check the address, and connect again")]
pub(super) struct IsCluster;

/// A command of a logged store, whose keys are in one hash slot.
pub(super) struct Call {
    pub slot: u16,
    command: Cmd,
    is_script: bool,
    needs_primary: bool,
}

impl Call {
    pub fn command(slot: u16, command: Cmd) -> Call {
        Call { slot, command, is_script: false, needs_primary: true }
    }

    /// A run of `partitions.lua`. The arguments start with the number of keys.
    pub fn script(slot: u16, arguments: Cmd) -> Call {
        Call { is_script: true, ..Call::command(slot, arguments) }
    }

    /// A read whose answer is right even if the server has become a replica.
    pub fn on_any_copy(slot: u16, command: Cmd) -> Call {
        Call { needs_primary: false, ..Call::command(slot, command) }
    }
}

/// The calls of one round trip.
pub(super) struct Batch<'c> {
    pub request: Request,
    pub calls: Vec<&'c Call>,
    /// Whether they follow an `ASK`.
    pub is_asking: bool,
}

impl<'c> Batch<'c> {
    pub fn of(request: Request, calls: &'c [Call]) -> Batch<'c> {
        Batch { request, calls: calls.iter().collect(), is_asking: false }
    }
}

pub(super) struct Session {
    transport: Transport,
    /// The cheapest command that this server answers with its role; `None` if all are disabled.
    role: Option<Cmd>,
    /// The queries for the settings; empty under [`Durability::Process`].
    settings: Vec<Cmd>,
    /// Why direct writes are refused, if the settings are safe only for a logged database.
    logged_only: Option<String>,
    /// Whether the server syncs by its own clock, or may.
    pub syncs_slowly: bool,
    /// Whether the address declares that the replicas sync each write.
    pub replicas_sync: bool,
    /// Set once Sentinels have named another primary. Relaxed: it guards no other memory.
    pub is_retired: Option<Arc<AtomicBool>>,
    /// `None` until it matters.
    has_waitaof: Option<bool>,
    /// The SHA-1 of the script of a logged store, once the server has computed it.
    digest: Option<String>,
    /// Whether reads use `EVALSHA_RO`, because the server has denied `EVALSHA`, which needs the right to write the keys.
    is_reader: bool,
    /// A reference that lasts as long as the connection; see [`Session::counted_by`].
    _counted: Option<Arc<()>>,
}

impl Session {
    /// Connects to the first of the host's addresses that passes the checks.
    pub fn open(terms: &Terms, endpoint: &Endpoint) -> Result<Session, Failure> {
        terms.dialer.dial(endpoint, |transport| Session::check(transport, terms))
    }

    /// Adds one to the strong count of `counter` until the session ends.
    pub fn counted_by(self, counter: &Arc<()>) -> Session {
        Session { _counted: Some(Arc::clone(counter)), ..self }
    }

    /// Whether nothing has arrived since the last reply. It does not wait.
    pub fn is_silent(&mut self) -> bool {
        self.transport.is_open(Request::Read)
    }

    pub fn into_transport(self) -> Transport {
        self.transport
    }

    fn check(mut transport: Transport, Terms { dialer, keys, durability }: &Terms) -> Result<Session, Failure> {
        dialer.log_in(&mut transport, dialer.address.database)?;
        if !keys.is_cluster && is_cluster(&mut transport, keys)? {
            return Err(Failure::new(Fault::Refused, IsCluster));
        }
        if keys.has_rows() {
            // A conversion takes connections without a name for those of earlier releases.
            transport.call(cmd("CLIENT").arg("SETNAME").arg("seriatim"))?;
        }
        let mut role = None;
        for command in [cmd("ROLE"), cmd("HELLO"), cmd("INFO").arg("replication").clone()] {
            if if_enabled(transport.call(&command)?)?.is_some_and(|reply| role_in(&reply).is_some()) {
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
            logged_only: None,
            syncs_slowly: false,
            replicas_sync: dialer.address.replicas_sync,
            is_retired: None,
            has_waitaof: None,
            digest: None,
            is_reader: false,
            _counted: None,
        };
        if let Err(failure) = session.ping() {
            // An empty server may be about to become logged.
            let mut may_be_logged = || {
                let has_no_rows = |found: Value| is_fenced(&found) || found == Value::Array(Vec::new());
                Ok::<_, Failure>(
                    session.is_sync() && (!keys.has_rows() || has_no_rows(session.transport.call(&probe())?)),
                )
            };
            if failure.fault != Fault::Unavailable || !may_be_logged().unwrap_or(false) {
                return Err(failure);
            }
            if session.has_waitaof()? && !settings::has_config(&mut session.transport)? {
                session.settings = settings::queries_without_config();
            }
            session.logged_only = Some(format!(
                "{}. This server suits a logged database: create one with `seriatim tables init`",
                failure.source
            ));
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
        if let Some(why) = self.logged_only.as_deref().filter(|_| request != Request::Read) {
            return Err(Failure::unavailable(why));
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
        self.verify(checks, true).map_err(|failure| Failure { fault, ..failure })?;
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

    /// The first half of [`Session::call`].
    pub fn send(&mut self, batch: &Batch<'_>) -> Result<(), Failure> {
        if self.digest.is_none() && batch.calls.iter().any(|call| call.is_script) {
            let reply = self.transport.call(cmd("EVAL").arg("return redis.sha1hex(ARGV[1])").arg(0).arg(SCRIPT));
            let digest = reply.and_then(|reply| Session::answers(Request::Read, vec![reply]));
            // None of the calls was sent.
            self.digest = Some(
                digest
                    .map_err(|failure| match failure.fault {
                        Fault::Lost => Failure::unavailable(failure.source),
                        _ => failure,
                    })?
                    .remove(0),
            );
        }
        self.send_as(batch, self.is_reader && batch.request == Request::Read, false)
    }

    /// The second half. If the server lacks the script, or denies this way to run it, all calls run again.
    pub fn receive(&mut self, batch: &Batch<'_>) -> Result<Vec<Value>, Failure> {
        let was_reader = self.is_reader && batch.request == Request::Read;
        let replies = self.receive_or_load(batch, was_reader)?;
        if batch.request == Request::Read
            && has_code(&replies, "NOPERM")
            && batch.calls.iter().any(|call| call.is_script)
        {
            self.send_as(batch, !was_reader, false)?;
            let again = self.receive_or_load(batch, !was_reader)?;
            if again.iter().all(|reply| code(reply).is_none_or(|code| CLUSTER.contains(&code))) {
                self.is_reader = !was_reader;
                return Ok(again);
            }
        }
        Ok(replies)
    }

    fn receive_or_load(&mut self, batch: &Batch<'_>, as_reader: bool) -> Result<Vec<Value>, Failure> {
        let replies = self.receive_once(batch)?;
        if !has_code(&replies, "NOSCRIPT") {
            return Ok(replies);
        }
        self.send_as(batch, as_reader, true)?;
        self.receive_once(batch)
    }

    fn checks_role(&self, batch: &Batch<'_>) -> bool {
        self.role.is_some() && batch.calls.iter().any(|call| call.needs_primary)
    }

    fn send_as(&mut self, batch: &Batch<'_>, as_reader: bool, with_text: bool) -> Result<(), Failure> {
        if let Some(role) = self.role.as_ref().filter(|_| self.checks_role(batch)) {
            self.transport.queue(&[], role);
        }
        let [by_digest, by_text] = if as_reader { READING_SCRIPT } else { ANY_SCRIPT };
        let script =
            if with_text { [by_text, SCRIPT] } else { [by_digest, self.digest.as_deref().unwrap_or_default()] };
        for call in &batch.calls {
            if batch.is_asking {
                self.transport.queue(&["ASKING"], &Cmd::new());
            }
            self.transport.queue(if call.is_script { &script } else { &[] }, &call.command);
        }
        self.transport.send()
    }

    fn receive_once(&mut self, batch: &Batch<'_>) -> Result<Vec<Value>, Failure> {
        let role = self.transport.receive(self.checks_role(batch).into())?;
        let mut replies = self.transport.receive(batch.calls.len() << u8::from(batch.is_asking))?;
        if batch.is_asking {
            // A denied `ASKING` explains more than the `MOVED` after it.
            let pairs = replies.as_chunks_mut().0.iter_mut();
            replies = pairs
                .map(|[asking, reply]| std::mem::take(if code(asking).is_some() { asking } else { reply }))
                .collect();
        }
        if !role.is_empty() {
            self.verify(role, true)
                .map_err(|failure| Failure { fault: fault_of(batch.request, &replies), ..failure })?;
        }
        Ok(replies)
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

    fn verify(&mut self, mut replies: Vec<Value>, is_logged: bool) -> Result<(), Failure> {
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
        let demands =
            if is_logged { Demands::Logged { has_waitaof: self.has_waitaof == Some(true) } } else { Demands::Direct };
        self.syncs_slowly = !settings::verify(&Vec::from_iter(replies.into_iter().flatten()), demands)?;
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
        // A server that cannot write to its disk still serves reads.
        if code(&pong) != Some("MISCONF") {
            pong.extract_error()?;
        }
        self.verify(replies, self.logged_only.is_some())
    }

    fn is_crowded(failure: &Failure) -> bool {
        failure.source.is::<Crowded>()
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

/// Keys of two hash slots find a cluster without admin commands. The user may have the right to only one of the two pairs.
fn is_cluster(transport: &mut Transport, keys: &Keys) -> Result<bool, Failure> {
    let direct = keys.has_rows().then(|| cmd("EXISTS").arg(ROWS).arg(key_of(b"")).clone());
    for exists in direct.iter().chain([&*cmd("EXISTS").arg(&keys.apart())]) {
        let reply = transport.call(exists)?;
        match code(&reply) {
            Some("NOPERM") => {}
            Some(code) if CLUSTER.contains(&code) => return Ok(true),
            _ => return if_enabled(reply).map(|_| false),
        }
    }
    Ok(false)
}

/// The fault of a request with these replies, if it fails.
fn fault_of(request: Request, replies: &[Value]) -> Fault {
    if request == Request::Read || did_nothing(replies) { Fault::Unavailable } else { Fault::Lost }
}

pub(super) fn code(reply: &Value) -> Option<&str> {
    match reply {
        Value::ServerError(error) => Some(error.code()),
        _ => None,
    }
}

fn has_code(replies: &[Value], wanted: &str) -> bool {
    replies.iter().any(|reply| code(reply) == Some(wanted))
}

/// `None` if the command is unknown or forbidden. An error such as `BUSY` must not switch a check off.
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
