//! `seriatim cluster`: cluster status, membership changes and leadership transfer.

mod recover;

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_console::output::{Outcome, escape, parse_id};
use seriatim_console::target::{TargetArgs, TimedClient};
use seriatim_values::format::duration;
use seriatim_wire::{MemberInfo, MemberRole, Members, MembersChange};

use crate::args::CommonArgs;
use crate::confirm::ConfirmArgs;

/// A member counts as silent after 2 s without a message to the leader. Heartbeats come many times a second.
const SILENT_MS: u64 = 2000;
/// A member counts as lagging if it is more than 1000 entries behind. A few entries are normal under load.
const BEHIND: u64 = 1000;

#[derive(Subcommand)]
pub enum ClusterCommand {
    /// Show the members, the leader and replication lag; exit code 1 if there is no leader
    #[command(after_help = "Example: seriatim cluster status --addr a:7600,b:7600,c:7600")]
    Status(CommonArgs),
    /// Add a member as a learner, which replicates the log but does not vote. `serve --join` normally does this
    #[command(after_help = "Example: seriatim cluster add 4 --peer d:7602 --client d:7600 --addr a:7600")]
    Add(AddArgs),
    /// Make a learner a voter, once it has caught up
    #[command(after_help = "Example: seriatim cluster promote 4 --addr a:7600")]
    Promote(MemberArgs),
    /// Remove a member permanently; its ID is never reused
    #[command(after_help = "Example: seriatim cluster remove 2 --yes --addr a:7600")]
    Remove(RemoveArgs),
    /// Transfer leadership to a member, for example before stopping the leader's machine
    #[command(after_help = "Example: seriatim cluster transfer 3 --addr a:7600")]
    Transfer(MemberArgs),
    /// Make a stopped member a one-member cluster, after the others are lost permanently
    ///
    /// Commits that the member lacks are undone, also in the stores. The dry run says how to look for such commits first.
    #[command(after_help = "Example: seriatim cluster recover --data n1 --force-new --dry-run")]
    Recover(recover::RecoverArgs),
}

#[derive(Args)]
pub struct MemberArgs {
    /// Member ID (`id_str` in JSON output)
    #[arg(value_parser = parse_id)]
    id: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args)]
pub struct AddArgs {
    #[command(flatten)]
    member: MemberArgs,
    /// The member's address for other members: HOST:PORT
    #[arg(long, value_name = "ADDR")]
    peer: String,
    /// The member's address for clients: HOST:PORT
    #[arg(long, value_name = "ADDR")]
    client: String,
    /// Failure domain of the member, such as a rack or zone
    #[arg(long, default_value = "")]
    rack: String,
}

#[derive(Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// The status of a cluster.
#[derive(Serialize)]
pub struct Report {
    /// The member that reported it; 0 for a standalone server.
    told_by: u64,
    leader: Option<u64>,
    term: u64,
    committed: u64,
    applied: u64,
    members: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    id: u64,
    role: &'static str,
    leads: bool,
    client: String,
    peer: String,
    rack: String,
    /// The last entry known to match the leader's log. Only the leader reports it.
    matched: Option<u64>,
    heard_ms: Option<u64>,
}

impl From<Members> for Report {
    fn from(members: Members) -> Report {
        let Members { me, leader, token, committed, applied, lines } = members;
        let row = |line: MemberInfo| Row {
            id: line.id,
            role: line.role.name(),
            leads: line.id == leader,
            client: line.client,
            peer: line.peer,
            rack: line.rack,
            matched: (me == leader).then_some(line.matched),
            heard_ms: line.heard_ms,
        };
        let leader = Some(leader).filter(|id| *id != 0);
        Report { told_by: me, leader, term: token, committed, applied, members: lines.into_iter().map(row).collect() }
    }
}

#[derive(Serialize)]
struct Changed {
    id: u64,
    change: &'static str,
}

/// Runs a command.
pub fn run(command: &ClusterCommand) -> Outcome {
    match command {
        ClusterCommand::Status(args) => status(args),
        ClusterCommand::Recover(args) => recover::run(args),
        ClusterCommand::Add(AddArgs { member, peer, client, rack }) => {
            let MemberArgs { id, common } = member;
            let next = format!("it is a learner: run `seriatim cluster promote {id}` when it has caught up");
            change(common, MembersChange::Add { id: *id, peer, client, rack }, "added", &next)
        }
        ClusterCommand::Promote(MemberArgs { id, common }) => {
            change(common, MembersChange::Promote { id: *id }, "promoted", "it is a voter now")
        }
        ClusterCommand::Remove(RemoveArgs { member: MemberArgs { id, common }, confirm }) => {
            let what = format!("member {id} would be removed permanently, and no longer count towards a majority");
            if let Some(outcome) = confirm.unless_confirmed(&what, common.output) {
                return outcome;
            }
            // The server accepts an unknown ID, since a removal may be repeated.
            let view = fetch_status(&common.target, &common.target.connect_timed()?)?;
            let may_be_stale = view.leader != Some(view.told_by);
            let (done, next) = match may_be_stale || view.members.iter().any(|member| member.id == *id) {
                true => ("removed", "stop its server if it is running"),
                false => ("absent", "nothing has changed: `seriatim cluster status` lists the members"),
            };
            change(common, MembersChange::Remove { id: *id }, done, next)
        }
        ClusterCommand::Transfer(MemberArgs { id, common }) => {
            change(common, MembersChange::Transfer { id: *id }, "made leader", "clients switch automatically")
        }
    }
}

fn change(args: &CommonArgs, change: MembersChange<'_>, done: &'static str, next: &str) -> Outcome {
    args.target.connect_timed()?.change_members(change)?;
    let report = Changed { id: change.id(), change: done };
    args.output.finish(&report, |report, out| writeln!(out, "member {} was {}; {next}", report.id, report.change))
}

/// Fetches the cluster status, from the leader if it is reachable.
pub fn fetch_status(target: &TargetArgs, client: &TimedClient) -> Result<Report, Box<dyn Error>> {
    let (first, asked) = (client.members()?, client.address().to_string());
    let others: Vec<&str> = target.server.addr.split(',').map(str::trim).filter(|address| *address != asked).collect();
    let mut ask = |address: &str| {
        // A table server's token is not for the members of its sequencer, and it has looked for their leader itself.
        if client.is_via_tables() && !others.contains(&address) {
            return None;
        }
        // A frozen member must leave time for the next.
        target.server.connect_timed(address, client.time_left() / 2).ok()?.members().ok()
    };
    Ok(best_view(first, &others, &mut ask).into())
}

/// The leader's view, which alone has the lag of the others; else that of a member that knows a leader; else the first.
/// Each address is asked at most once.
fn best_view(first: Members, others: &[&str], ask: &mut dyn FnMut(&str) -> Option<Members>) -> Members {
    let (mut best, mut asked) = (first, Vec::new());
    while best.me != best.leader {
        let mut addresses =
            best.leading().map(|leader| leader.client.as_str()).into_iter().chain(others.iter().copied());
        let Some(address) = addresses.find(|address| !asked.iter().any(|old| old == address)).map(str::to_owned) else {
            break;
        };
        // A member that denies being the leader is believed as well.
        let is_better =
            |view: &Members| view.token >= best.token && view.me != 0 && (view.leader != 0 || view.me == best.leader);
        if let Some(view) = ask(&address).filter(is_better) {
            best = view;
        }
        asked.push(address);
    }
    best
}

impl Report {
    /// False for a standalone server.
    pub fn is_cluster(&self) -> bool {
        self.told_by != 0
    }

    /// True if the cluster has a leader, or the server is standalone.
    pub fn has_leader(&self) -> bool {
        self.leader.is_some() || !self.is_cluster()
    }

    /// The leader and the lagging members, in one line.
    pub fn summary(&self) -> String {
        let count = self.members.len();
        let Some(leader) = self.leader else { return format!("{count} members, NO LEADER") };
        let mut summary = format!("{count} members, leader {leader}");
        if self.told_by != leader {
            return summary + "; the leader is unreachable, so the lag is unknown";
        }
        for row in self.members.iter().filter(|row| !row.leads) {
            let behind = self.committed.saturating_sub(row.matched.unwrap_or(0));
            let lag = match row.heard_ms {
                None => "has never responded".to_owned(),
                Some(ms) if ms > SILENT_MS => format!("has been silent for {}", duration(ms)),
                Some(_) if behind > BEHIND => format!("is {behind} entries behind"),
                Some(_) => continue,
            };
            summary.push_str(&format!("; {} {lag}", row.id));
        }
        summary
    }
}

fn status(args: &CommonArgs) -> Outcome {
    let report = fetch_status(&args.target, &args.target.connect_timed()?)?;
    args.output.print(&report, text)?;
    Ok(if report.has_leader() { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

fn text(report: &Report, out: &mut dyn Write) -> io::Result<()> {
    if report.told_by == 0 {
        return writeln!(out, "standalone server, not a cluster member");
    }
    match report.leader {
        Some(leader) => writeln!(out, "member {leader} is the leader in term {}", report.term)?,
        None => writeln!(out, "NO LEADER: a majority of the voters must be running")?,
    }
    writeln!(out, "{} log entries are committed, as reported by member {}\n", report.committed, report.told_by)?;
    writeln!(
        out,
        "{:>10} {:<8} {:<24} {:<24} {:<12} {:>10} last contact",
        "id", "role", "client address", "peer address", "rack", "behind"
    )?;
    for row in &report.members {
        // Names are untrusted and must not control the operator's terminal.
        let [client, peer, rack] = [&row.client, &row.peer, &row.rack].map(|text| escape(text));
        let role = if row.leads { "leader" } else { row.role };
        let behind = row.matched.map_or("?".to_owned(), |matched| report.committed.saturating_sub(matched).to_string());
        let heard = match row.heard_ms {
            _ if row.id == report.told_by => "itself".to_owned(),
            Some(ms) => format!("{} ago", duration(ms)),
            None if row.matched.is_some() => "never".to_owned(),
            None => "?".to_owned(),
        };
        writeln!(out, "{:>10} {role:<8} {client:<24} {peer:<24} {rack:<12} {behind:>10} {heard}", row.id)?;
    }
    let learners = report.members.iter().filter(|row| row.role == MemberRole::Learner.name()).count();
    if learners > 0 {
        writeln!(out, "\nlearners do not vote; promote one with `seriatim cluster promote ID`")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(id: u64, role: MemberRole, matched: u64, heard_ms: Option<u64>) -> MemberInfo {
        let [client, peer] = [7600, 7602].map(|port| format!("host{id}:{port}"));
        MemberInfo { id, peer, client, rack: "r\u{1b}".into(), role, matched, heard_ms }
    }

    fn shown(members: Members) -> String {
        let mut out = Vec::new();
        text(&members.into(), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn other_members_are_asked_if_the_first_knows_no_leader() {
        let lines: Vec<_> = (1..=3).map(|id| line(id, MemberRole::Voter, 0, None)).collect();
        let view = |me, leader, token| Members { me, leader, token, lines: lines.clone(), ..Members::default() };
        let mut ask = |address: &str| match address {
            "host2:7600" => Some(view(2, 3, 7)),
            "host3:7600" => Some(view(3, 3, 7)),
            _ => None,
        };
        assert_eq!(best_view(view(1, 0, 7), &["down:7600", "host2:7600"], &mut ask).me, 3);
        assert_eq!(best_view(view(1, 0, 7), &["down:7600"], &mut ask).leader, 0);
        assert_eq!(best_view(view(1, 0, 8), &["host2:7600"], &mut ask).leader, 0, "a leader of an older term");
    }

    #[test]
    fn table_shows_leader_lag_and_silent_members() {
        let lines = vec![
            line(1, MemberRole::Voter, 900, None),
            line(2, MemberRole::Voter, 880, Some(2_500)),
            line(3, MemberRole::Learner, 0, None),
        ];
        let members = Members { me: 1, leader: 1, token: 7, committed: 900, applied: 900, lines };
        let table = shown(members.clone());
        let words: Vec<Vec<&str>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(words[0], ["member", "1", "is", "the", "leader", "in", "term", "7"]);
        assert_eq!(words[4], ["1", "leader", "host1:7600", "host1:7602", "r\\u{1b}", "0", "itself"]);
        assert_eq!(words[5][5..], ["20", "2.5", "s", "ago"]);
        assert_eq!((words[6][1], &words[6][5..]), ("learner", &["900", "never"][..]));
        let summary = Report::from(members.clone()).summary();
        assert_eq!(summary, "3 members, leader 1; 2 has been silent for 2.5 s; 3 has never responded");
        // A follower does not know the lag.
        let table = shown(Members { me: 2, leader: 0, ..members });
        assert!(table.starts_with("NO LEADER") && table.lines().nth(4).unwrap().ends_with("? ?"), "{table}");
        assert!(shown(Members::default()).contains("not a cluster member"));
    }
}
