//! The sources of samples: the admin port, or the client port, which reports no latencies and conflicts.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use serde::de::DeserializeOwned;
use seriatim_client::Client;
use seriatim_core::WritePointer;
use seriatim_wire::{ErrorCode, ListKind, ListRequest, MemberInfo, Members, State, TransactionInfo};

use super::reading::{Alarm, Cluster, Counters, Member, Oldest, Status, Transactions};
use crate::format::kind_name;
use seriatim_console::output::chain;
use seriatim_console::target::TargetArgs;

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
    Admin(ureq::Agent),
    Client { target: &'a TargetArgs, connected: Option<Client>, may_list: bool },
}

impl<'a> Source<'a> {
    pub fn admin(address: &'a str) -> Source<'a> {
        let config = ureq::Agent::config_builder().timeout_global(Some(ANSWER_WITHIN)).proxy(None).build();
        Source {
            address: address.trim_start_matches("http://").trim_end_matches('/'),
            port: Port::Admin(config.into()),
        }
    }

    pub fn client(address: &'a str, target: &'a TargetArgs) -> Source<'a> {
        Source { address, port: Port::Client { target, connected: None, may_list: true } }
    }

    pub fn sample(&mut self) -> Result<Sample, String> {
        let address = self.address;
        let failed = |error: &dyn Error| format!("{address}: {}", chain(error));
        match &mut self.port {
            Port::Admin(agent) => {
                let status = get(agent, address, "/status").map_err(|error| failed(error.as_ref()))?;
                // A follower cannot list transactions.
                let oldest: Transactions = get(agent, address, "/transactions").unwrap_or_default();
                Ok((status, oldest.transactions))
            }
            Port::Client { target, connected, may_list } => {
                // After an error the next sample connects anew.
                let client = connected.take().map_or_else(|| target.connect_to(address), Ok);
                let client = client.map_err(|error| chain(error.as_ref()))?;
                let sample = sample(&client, may_list).map_err(|error| failed(&error))?;
                *connected = Some(client);
                Ok(sample)
            }
        }
    }
}

fn get<T: DeserializeOwned>(agent: &ureq::Agent, address: &str, path: &str) -> Result<T, Box<dyn Error>> {
    let mut reply = agent.get(format!("http://{address}{path}")).call()?;
    let body: serde_json::Value = reply.body_mut().read_to_string()?.parse()?;
    if body["kind"] == "tables" {
        return Err("this is a table server's admin port, and `top` shows a sequencer".into());
    }
    Ok(serde_json::from_value(body)?)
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
        cluster: (members.me != 0).then(|| Cluster {
            me: members.me,
            leads,
            members: members.lines.iter().map(member).collect(),
        }),
    }
}
