//! Parses a PostgreSQL address and connects to the primary among its hosts.
//!
//! `tokio_postgres` can connect by itself, but then hides the socket and accepts a standby.

use std::error::Error as _;
use std::io;
use std::time::{Duration, Instant};

use socket2::{SockAddr, Socket, TcpKeepalive};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};

use super::session::Session;
use crate::store::Durability;
use crate::store::connections::{Failure, Fault};
use crate::store::socket::{self, TIMEOUT};

const PORT_DEFAULT: u16 = 5432;
/// How long a connection to a single read-only host is used before the host is looked up again.
const READ_ONLY_REUSE: Duration = Duration::from_secs(1);

/// Errors quote no part of the address: a badly escaped password can end up in any part.
pub(super) fn parse(address: &str) -> Result<Config, Failure> {
    let config: Config = address.parse().map_err(|error: tokio_postgres::Error| {
        let known = error.source().map(ToString::to_string).filter(|why| why.starts_with("invalid value for option"));
        let why = known.as_deref().unwrap_or("unknown option or bad syntax");
        Failure::unavailable(format!(
            "invalid address ({why}): use postgres://USER:PASSWORD@HOST:PORT/DATABASE and percent-encode the password"
        ))
    })?;
    let (hosts, ports) = (host_count(&config), config.get_ports().len());
    if ports > 1 && ports != hosts {
        return Err(Failure::unavailable("invalid address: give one port, or one for each host"));
    }
    Ok(config)
}

/// The hosts and ports of an address.
pub(super) fn names(config: &Config) -> String {
    let hosts = config.get_hosts().iter().map(|host| match host {
        Host::Tcp(name) => name.clone(),
        Host::Unix(directory) => directory.display().to_string(),
    });
    let hosts: Vec<_> = hosts.chain(config.get_hostaddrs().iter().map(ToString::to_string)).collect();
    format!("{}:{}", hosts.join(","), config.get_ports().first().unwrap_or(&PORT_DEFAULT))
}

fn host_count(config: &Config) -> usize {
    config.get_hosts().len().max(config.get_hostaddrs().len())
}

/// Connects to the first writable primary. If there is none, a read-only primary serves reads.
pub(super) fn open(config: &Config, durability: Durability) -> Result<Session, Failure> {
    let mut order: Vec<usize> = (0..host_count(config)).collect();
    if config.get_load_balance_hosts() == LoadBalanceHosts::Random {
        fastrand::shuffle(&mut order);
    }
    let addresses = order.into_iter().flat_map(|host| match resolve(config, host) {
        Ok(addresses) => addresses.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    });
    let (mut read_only, mut unsuitable, mut unreachable) = (None, None, None);
    for address in addresses {
        let socket = address.and_then(|address| connect(config, &address)).map_err(Failure::from);
        match socket.and_then(|socket| Session::open(socket, config, durability)) {
            Ok(session) if !session.is_read_only() => return Ok(session),
            Ok(_) if config.get_target_session_attrs() == TargetSessionAttrs::ReadWrite => {
                unsuitable = Some(Failure::unavailable("the database is read-only"));
            }
            Ok(session) => read_only = read_only.or(Some(session)),
            Err(failure) if failure.fault == Fault::Unavailable => unsuitable = Some(failure),
            Err(failure) => unreachable = Some(failure),
        }
    }
    let mut session = read_only.ok_or_else(|| Failure::of_addresses(unsuitable, unreachable))?;
    // A role that may not read `pg_settings` is treated like a read-only server.
    let is_read_only_login = match session.is_read_only_login() {
        Err(failure) if matches!(failure.fault, Fault::Refused | Fault::Unavailable) => false,
        answer => answer?,
    };
    if !is_read_only_login {
        // Another host may be promoted at any moment, or the name may move, and then this server is stale.
        let reuse = if host_count(config) == 1 { READ_ONLY_REUSE } else { Duration::ZERO };
        session.expires = Some(Instant::now() + reuse);
    }
    Ok(session)
}

fn resolve(config: &Config, host: usize) -> io::Result<Vec<SockAddr>> {
    let port = *config.get_ports().get(host).or(config.get_ports().first()).unwrap_or(&PORT_DEFAULT);
    if let Some(ip) = config.get_hostaddrs().get(host) {
        return Ok(vec![std::net::SocketAddr::new(*ip, port).into()]);
    }
    match &config.get_hosts()[host] {
        Host::Tcp(name) => socket::resolve(name, port),
        Host::Unix(directory) => Ok(vec![SockAddr::unix(directory.join(format!(".s.PGSQL.{port}")))?]),
    }
}

fn connect(config: &Config, address: &SockAddr) -> io::Result<Socket> {
    let socket = socket::connect(address, config.get_connect_timeout().map_or(TIMEOUT, |given| TIMEOUT.min(*given)))?;
    if config.get_keepalives() && !address.is_unix() {
        let mut keepalive = TcpKeepalive::new().with_time(config.get_keepalives_idle());
        if let Some(interval) = config.get_keepalives_interval() {
            keepalive = keepalive.with_interval(interval);
        }
        socket.set_tcp_keepalive(&keepalive)?;
    }
    Ok(socket)
}
