//! The sources of samples: the admin port, or the client port, on which a sequencer reports no latencies and conflicts.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use seriatim_client::Client;
use seriatim_client::tables::Tables;
use seriatim_console::output::chain;
use seriatim_console::target::TargetArgs;
use seriatim_core::WritePointer;
use seriatim_values::format::kind_name;
use seriatim_wire::{ErrorCode, ListKind, ListRequest, MemberInfo, Members, State, TransactionInfo};

use super::reading::{Alarm, Cluster, Counters, Member, Oldest, Status, Transactions};
use super::tables::{Database, Details, TableReport, as_sequencers_status};

/// Timeout of a request to the admin port: 3 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Number of open transactions that are shown.
const OLDEST_SHOWN: u32 = 10;

/// A server's status, and its oldest open transactions.
pub type Sample = (Status, Vec<Oldest>);

/// A port that is sampled.
pub struct Source<'a> {
    pub address: &'a str,
    port: Port<'a>,
}

enum Port<'a> {
    Admin { agent: ureq::Agent, target: &'a TargetArgs },
    Client { target: &'a TargetArgs, connected: Option<Connection>, may_list: bool },
}

enum Connection {
    Sequencer(Client),
    Tables(Tables),
}

impl Connection {
    /// Connects to whichever kind of server is at the address.
    fn open(target: &TargetArgs, address: &str) -> Result<Connection, Box<dyn Error>> {
        let client = target.connect_to(address)?;
        if !client.is_via_tables() {
            return Ok(Connection::Sequencer(client));
        }
        Ok(Connection::Tables(Tables::open(address, target.client_options()?)?))
    }

    fn sample(&self, may_list: &mut bool) -> Result<Sample, Box<dyn Error>> {
        match self {
            Connection::Sequencer(client) => Ok(sample(client, may_list)?),
            Connection::Tables(tables) => {
                let overview: Value = serde_json::from_slice(&tables.overview()?)?;
                sample_of_tables(&overview["status"], Ok(Details::deserialize(&overview["details"])?))
            }
        }
    }
}

impl<'a> Source<'a> {
    pub fn admin(address: &'a str, target: &'a TargetArgs) -> Source<'a> {
        let config = ureq::Agent::config_builder().timeout_global(Some(ANSWER_WITHIN)).proxy(None).build();
        Source {
            address: address.trim_start_matches("http://").trim_end_matches('/'),
            port: Port::Admin { agent: config.into(), target },
        }
    }

    pub fn client(address: &'a str, target: &'a TargetArgs) -> Source<'a> {
        Source { address, port: Port::Client { target, connected: None, may_list: true } }
    }

    pub fn sample(&mut self) -> Result<Sample, String> {
        let address = self.address;
        let failed = |error: &dyn Error| format!("{address}: {}", chain(error));
        match &mut self.port {
            Port::Admin { agent, target } => {
                sample_admin_port(agent, address, target).map_err(|error| failed(error.as_ref()))
            }
            Port::Client { target, connected, may_list } => {
                // After an error the next sample connects anew.
                let client = connected.take().map_or_else(|| Connection::open(target, address), Ok);
                let client = client.map_err(|error| chain(error.as_ref()))?;
                let sample = client.sample(may_list).map_err(|error| failed(error.as_ref()))?;
                *connected = Some(client);
                Ok(sample)
            }
        }
    }
}

fn get(agent: &ureq::Agent, address: &str, path: &str, token: Option<&str>) -> Result<Value, Box<dyn Error>> {
    let mut request = agent.get(format!("http://{address}{path}"));
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    Ok(request.call()?.body_mut().read_to_string()?.parse()?)
}

fn sample_admin_port(agent: &ureq::Agent, address: &str, target: &TargetArgs) -> Result<Sample, Box<dyn Error>> {
    let status = get(agent, address, "/status", None)?;
    if status["kind"] == "tables" {
        return sample_of_tables(&status, details(agent, address, target, &status));
    }
    // Without a token the list lacks only its labels. A follower cannot list transactions.
    let token = admin_token(address, target, &status).unwrap_or_default();
    let oldest = get(agent, address, "/transactions", token.as_deref())
        .ok()
        .and_then(|list| Transactions::deserialize(list).ok());
    Ok((Status::deserialize(status)?, oldest.unwrap_or_default().transactions))
}

/// The token with which an admin port shows names, if it needs one. The error tells the user how to see them.
fn admin_token(address: &str, target: &TargetArgs, status: &Value) -> Result<Option<String>, String> {
    match status["access"].as_str() {
        Some("admin") => Ok(None),
        // The port is not encrypted, so the server's word is not enough for sending it a token.
        Some("needs_token") if is_loopback(address) => {
            let (token, _) = target.server.credentials().map_err(|error| error.to_string())?;
            let token = token.ok_or("only for admins: give an admin token with --token-file")?;
            Ok(Some(String::from_utf8_lossy(token.bytes()).into_owned()))
        }
        Some(_) => Err("not shown beyond loopback: give the table server's address with --addr".to_owned()),
        None => Err("this table server is too old to report them: upgrade it".to_owned()),
    }
}

/// Asks a table server's admin port for its details. The error tells the user how to get them.
fn details(agent: &ureq::Agent, address: &str, target: &TargetArgs, status: &Value) -> Result<Details, String> {
    let token = admin_token(address, target, status)?;
    let details =
        get(agent, address, "/details", token.as_deref()).map_err(|error| match error.downcast_ref::<ureq::Error>() {
            Some(ureq::Error::StatusCode(401)) => {
                "the token is not an admin's: give another with --token-file".to_owned()
            }
            _ => error.to_string(),
        });
    Details::deserialize(details?).map_err(|error| error.to_string())
}

fn is_loopback(address: &str) -> bool {
    let is_localhost = address.strip_prefix("localhost:").is_some_and(|port| port.parse::<u16>().is_ok());
    is_localhost || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

fn sample_of_tables(status: &Value, details: Result<Details, String>) -> Result<Sample, Box<dyn Error>> {
    let database = Option::<Database>::deserialize(&status["database"])?.unwrap_or_default();
    let tables = Some(Box::new(TableReport { database, details }));
    Ok((Status { tables, ..Status::deserialize(as_sequencers_status(status))? }, Vec::new()))
}

fn sample(client: &Client, may_list: &mut bool) -> Result<Sample, seriatim_client::Error> {
    let members = client.members()?;
    let mut open = Vec::new();
    if *may_list && (members.me == 0 || members.leader != 0) {
        // In a cluster this moves the client to the leader.
        match client.list(ListRequest { kind: ListKind::Open, after: WritePointer(0), max: OLDEST_SHOWN }) {
            Ok(page) => open = page.entries,
            Err(seriatim_client::Error::Server(error)) if error.code == ErrorCode::Unauthorized => *may_list = false,
            // The leader is changing; the status is worth showing all the same.
            Err(_) => {}
        }
    }
    let state = client.state()?;
    let oldest = |entry: &TransactionInfo| Oldest {
        tx: entry.tx.to_string(),
        label: entry.label.as_deref().map(str::to_owned),
        kind: kind_name(entry.kind).to_lowercase(),
        age_ms: state.server_time_ms.saturating_sub(entry.tx.ms_since_epoch()),
    };
    let oldest = open.iter().map(oldest).collect();
    Ok((status(client.address().to_string(), state, &members), oldest))
}

fn status(address: String, state: State, members: &Members) -> Status {
    let leads = members.me == members.leader;
    let member = |line: &MemberInfo| Member {
        id: line.id,
        client: line.client.clone(),
        role: line.role.name().to_owned(),
        leads: line.id == members.leader,
        behind: leads.then(|| members.committed.saturating_sub(line.matched)),
    };
    let gauges = [("open", state.open), ("invalid", state.invalid), ("connections", state.connections)];
    let alarms = state.alarms.active().map(|alarm| Alarm { what: alarm.what().into(), next: alarm.next_step().into() });
    Status {
        address,
        alarms: alarms.collect(),
        version: state.version,
        uptime_ms: state.uptime_ms,
        storage: state.storage,
        durable: state.durable,
        counters: Counters { begun: 0, committed: state.csn.0, refused: BTreeMap::new() },
        gauges: gauges.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        histograms: BTreeMap::new(),
        tables: None,
        cluster: (members.me != 0).then(|| Cluster {
            me: members.me,
            leads,
            members: members.lines.iter().map(member).collect(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literal_loopback_addresses_get_a_token() {
        assert!(["127.0.0.1:7651", "[::1]:7651", "localhost:7651"].into_iter().all(is_loopback));
        assert!(!["192.0.2.1:7651", "localhost.example:7651", "localhost:1@example"].into_iter().any(is_loopback));
    }
}
