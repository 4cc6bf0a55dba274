//! Connects to the primary among the hosts of an address.
//!
//! `tokio_postgres` can connect by itself, but then hides the socket and accepts a standby.

use std::io;
use std::time::{Duration, Instant};

use socket2::SockAddr;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};

use super::address::{Address, Server};
use super::login::{Login, is_crowded, log_in};
use super::session::Session;
use crate::store::connections::{Failure, Fault};
use crate::store::logins::HasLogin;
use crate::store::{Durability, socket};

/// How long a connection to a single read-only host is used before the host is looked up again.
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

/// Without a database in the address, the server takes the database with the user's name.
fn database(address: &Address) -> Option<&str> {
    address.config.get_dbname().or(address.config.get_user())
}

/// Logs in to one server after the other, as far as the iterator is advanced.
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

/// Connects to the first writable primary. If there is none, a read-only primary serves reads.
pub(super) fn open(address: &Address, durability: Durability) -> Result<Session, Failure> {
    let (mut read_only, mut crowded, mut unsuitable, mut unreachable) = (None, None, None, None);
    let mut silent = None;
    for login in logins(address) {
        match login.and_then(|login| Session::open(login, address, durability)) {
            Ok(session) if !session.is_read_only() => return Ok(session),
            Ok(_) if address.config.get_target_session_attrs() == TargetSessionAttrs::ReadWrite => {
                unsuitable = Some(Failure::unavailable("the database is read-only"));
            }
            Ok(session) => read_only = read_only.or(Some(session)),
            // The pool has to learn of a full primary, whatever the other hosts say.
            Err(failure) if is_crowded(&failure) => crowded = Some(failure),
            Err(failure) if failure.fault == Fault::Unavailable => unsuitable = Some(failure),
            Err(failure) if failure.fault == Fault::TimedOut => silent = Some(failure),
            Err(failure) => unreachable = Some(failure),
        }
    }
    if silent.is_some() {
        // Another host may have refused the password.
        // A timeout must not hide that, or the previous password is not tried.
        (unsuitable, unreachable) = (unsuitable.or(unreachable), silent);
    }
    let mut session =
        read_only.ok_or_else(|| crowded.unwrap_or_else(|| Failure::of_addresses(unsuitable, unreachable)))?;
    // A role that may not read `pg_settings` is treated like a read-only server.
    let is_read_only_login = match session.is_read_only_login() {
        Err(failure) if matches!(failure.fault, Fault::Refused | Fault::Unavailable) => false,
        answer => answer?,
    };
    if !is_read_only_login {
        // Another host may be promoted at any moment, or the name may move, and then this server is stale.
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
