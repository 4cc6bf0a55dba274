//! Connects to the primary among the hosts of an address.
//!
//! `tokio_postgres` can try several hosts by itself. That is not used, because it gives no access to the socket, and
//! would accept a standby.

use std::io;
use std::time::{Duration, Instant};

use socket2::SockAddr;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};

use super::address::{Address, Server};
use super::login::{Login, is_crowded, log_in};
use super::session::Session;
use crate::connections::{Failure, Fault};
use crate::logins::HasLogin;
use crate::{Durability, socket};

/// The time for which a connection to a read-only server is reused, if the address has only that one host. Afterwards
/// the host's name is looked up again, because it may lead to a new primary by then.
const READ_ONLY_REUSE: Duration = Duration::from_secs(1);

impl HasLogin for Address {
    fn of_same_store(&self, text: &str) -> Option<Address> {
        let other = Address::parse(text).ok()?;
        let is_same = other.servers == self.servers
            && database(&other) == database(self)
            && other.config.get_options() == self.config.get_options()
            && other.schemas == self.schemas;
        is_same.then_some(other)
    }

    fn has_same_login(&self, other: &Address) -> bool {
        self.config.get_user() == other.config.get_user() && self.config.get_password() == other.config.get_password()
    }
}

/// The name of the database that an address leads to. If the address names no database, the server takes the database
/// that is named like the user.
fn database(address: &Address) -> Option<&str> {
    address.config.get_dbname().or(address.config.get_user())
}

/// Returns an iterator that logs in at each socket address of each server in turn. It is lazy: a host is looked up and
/// contacted only when the caller advances the iterator that far.
pub(super) fn logins(address: &Address) -> impl Iterator<Item = Result<Login, Failure>> {
    let mut order: Vec<_> = address.servers.iter().collect();
    if address.config.get_load_balance_hosts() == LoadBalanceHosts::Random {
        fastrand::shuffle(&mut order);
    }
    let found = order.into_iter().flat_map(|server| match resolve(server) {
        Ok(found) => found.into_iter().map(|at| Ok((server, at))).collect(),
        Err(error) => vec![Err(error)],
    });
    found.map(|found| found.map_err(Failure::from).and_then(|(server, at)| log_in(address, server, &at)))
}

/// Connects to the first writable primary of the address. If there is no writable primary, it returns a session with a
/// read-only primary, which can still serve reads.
pub(super) fn open(address: &Address, durability: Durability) -> Result<Session, Failure> {
    let mut read_only = None;
    // The last failure of each kind. A server may have no free connection, be unfit for the store, fail in another way,
    // or not answer in time.
    let mut crowded = None;
    let mut unsuitable = None;
    let mut unreachable = None;
    let mut silent = None;
    for login in logins(address) {
        match login.and_then(|login| Session::open(login, address, durability)) {
            Ok(session) if !session.is_read_only() => return Ok(session),
            Ok(_) if address.config.get_target_session_attrs() == TargetSessionAttrs::ReadWrite => {
                unsuitable = Some(Failure::unavailable("the database is read-only"));
            }
            Ok(session) => read_only = read_only.or(Some(session)),
            // A server without a free connection is reported in preference to the failures of other hosts. The pool
            // reacts to that failure by making do with the connections that it has.
            Err(failure) if is_crowded(&failure) => crowded = Some(failure),
            Err(failure) if failure.fault == Fault::Unavailable => unsuitable = Some(failure),
            Err(failure) if failure.fault == Fault::TimedOut => silent = Some(failure),
            Err(failure) => unreachable = Some(failure),
        }
    }
    if silent.is_some() {
        // One host has timed out, and another host may have refused the password. Report both failures, so that the
        // caller still tries the password from before a rotation, which it skips after a mere timeout.
        unsuitable = unsuitable.or(unreachable);
        unreachable = silent;
    }
    let mut session =
        read_only.ok_or_else(|| crowded.unwrap_or_else(|| Failure::of_addresses(unsuitable, unreachable)))?;
    // Only a read-only session was found. Ask whether the role or the server is the cause. If the role may not read
    // `pg_settings` to find that out, assume that it is the server.
    let is_read_only_login = match session.is_read_only_login() {
        Err(failure) if matches!(failure.fault, Fault::Refused | Fault::Unavailable) => false,
        answer => answer?,
    };
    if !is_read_only_login {
        // The server itself is read-only. Another host may be promoted at any moment, or the host's name may move to a
        // new primary, and this server's rows are stale from then on. So let the session expire soon.
        let reuse = if address.servers.len() == 1 { READ_ONLY_REUSE } else { Duration::ZERO };
        session.expires = Some(Instant::now() + reuse);
    }
    Ok(session)
}

fn resolve(Server { host, ip, port }: &Server) -> io::Result<Vec<SockAddr>> {
    match (ip, host) {
        (Some(ip), _) => Ok(vec![std::net::SocketAddr::new(*ip, *port).into()]),
        (None, Host::Tcp(name)) => socket::resolve(name, *port),
        (None, Host::Unix(directory)) => Ok(vec![SockAddr::unix(directory.join(format!(".s.PGSQL.{port}")))?]),
    }
}
