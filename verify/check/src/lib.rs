//! The `seriatim check` commands: fault injection on real processes, and history checking.
//!
//! Each check is a module named after its subcommand. They share `harness` (flags, servers, partitions, reports),
//! `clients` (client processes that can be killed) and `error`. The benchmarks in `perf/workloads` use `harness` and
//! `error` too.
#![forbid(unsafe_code)]
// These macros panic on a closed or full stream; `output` has the replacements.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod anomalies;
mod bank;
mod clients;
mod cluster;
#[doc(hidden)]
pub mod error;
mod failover;
mod feed;
#[doc(hidden)]
pub mod harness;
mod held;
mod history;
mod hostile;
mod hot;
mod idle;
mod kills;
mod ledger;
mod logged;
mod mistakes;
mod once;
mod perf;
mod pointers;
mod recovery;
mod shards;
mod storm;

pub use self::harness::args::WithBugArgs;
use self::harness::{child_process, store_host};
use seriatim_console::output::Outcome;

/// The subcommands of `seriatim check`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum CheckCommand {
    /// Transfer money while server and clients are killed, and verify the balances
    ///
    /// Starts its own server, store and clients. Exits with 3 if a commit was lost, partly applied or rolled back after
    /// it was read, and with 0 otherwise.
    Bank(bank::BankArgs),
    /// Run contended transactions under faults, and check them for isolation anomalies
    ///
    /// Starts its own servers, stores and clients. Servers are killed and paused, clients killed and connections cut.
    /// Exits with 3 if a transaction violated its isolation level, and with 0 otherwise.
    Anomalies(anomalies::AnomaliesArgs),
    /// Kill a server under load repeatedly, and verify that acknowledged commits survive
    ///
    /// Exits with 0 if no acknowledged commit was lost and no write pointer was issued twice, and with 3 otherwise.
    Kills(kills::KillsArgs),
    /// Drop replies, duplicate requests and kill the server, and verify that each commit has one outcome
    ///
    /// Exits with 0 if the final status of every transaction matches the reply to its client, and with 3 otherwise.
    Once(once::OnceArgs),
    /// Kill the server repeatedly, and verify that timestamps are unique and monotonic
    ///
    /// Exits with 0 if all timestamps and write pointers are unique and increase in real time, and with 3 otherwise.
    Pointers(pointers::PointersArgs),
    /// Commit the same key from many clients at once, and verify that exactly one wins
    ///
    /// Exits with 0 if each round had one winner and every conflict error named it, and with 3 otherwise.
    Storm(storm::StormArgs),
    /// Hold transactions open across a million commits and a restart, and verify that no update is lost
    ///
    /// Exits with 0 if the held transactions with a conflicting key are refused, and with 3 otherwise.
    Held(held::HeldArgs),
    /// Kill, pause and partition cluster members under load, and verify durability and isolation
    ///
    /// Starts its own cluster. Exits with 0 if it keeps all guarantees of a standalone server, and with 3 otherwise.
    Cluster(cluster::ClusterArgs),
    /// Kill, pause and isolate a cluster's leader repeatedly, and measure the failover time
    ///
    /// Starts its own cluster. Exits with 0 if service resumes in time and no commit is lost, and with 3 otherwise.
    Failover(failover::FailoverArgs),
    /// Test whether this machine's disk, clock and limits are suitable for a server
    ///
    /// Exits with 0 (PASS), or with 3 (FAIL) and advice for each failed test.
    Perf(perf::PerfArgs),
    /// Measure the cost of thousands of idle connections
    ///
    /// Starts its own server. Exits with 0 if memory, CPU time and the latency of busy connections stay within their
    /// limits, and with 3 otherwise.
    Idle(idle::IdleArgs),
    /// Run misbehaving clients and overload against a server, and measure the effect on other clients
    ///
    /// Starts its own servers. Exits with 0 if every limit holds, with 3 if one does not, and with 1 if a scenario
    /// named in --only cannot run on this machine.
    Hostile(hostile::HostileArgs),
    /// Transfer money in a store of one's own over Redis while all processes are killed, and verify atomicity
    ///
    /// Starts its own Redis servers, sequencer and clients. Exits with 0 if every acknowledged transfer was applied
    /// completely and exactly once, and with 3 otherwise.
    Shards(shards::ShardsArgs),
    /// Make an operator's mistakes under load, and verify that clients get a refusal or right values
    ///
    /// Starts its own Redis servers and sequencers. Exits with 0 if no client read a wrong value, and with 3 otherwise.
    Mistakes(mistakes::MistakesArgs),
    /// Transfer money in tables while replicas that lag are promoted, and verify that nothing is lost
    ///
    /// Starts its own cluster, stores, replicas and clients. Exits with 0 if every acknowledged transfer survives, every
    /// snapshot adds up and the history has no anomaly, and with 3 otherwise.
    Logged(logged::LoggedArgs),
    /// Kill and stop a consumer of a feed under load, verify what it receives, and measure its lag
    ///
    /// Starts its own server, Redis and consumers. Exits with 0 if each transaction arrives once, whole, in order and in
    /// time, and a stopped consumer is dropped and costs the server nothing, and with 3 otherwise.
    Feed(feed::FeedArgs),
    /// Add to shared counters while the server is killed, and verify every sum and the queue of a hot key
    ///
    /// Starts its own server and store. Exits with 0 if every read equals the commits in its snapshot, and a queue moves
    /// on when its first transaction hangs or dies, and with 3 otherwise.
    Hot(hot::HotArgs),
    /// Pay from one account through three table servers under kills and lost replies, and verify every condition
    ///
    /// Starts its own sequencer, table servers and Redis. Exits with 0 if no balance has passed a bound, no ID was used twice,
    /// every refusal was true and a reader of the entries has missed none, and with 3 otherwise.
    Ledger(ledger::LedgerArgs),
    /// Undo a wrong delete, rebuild a wiped store and lose the sequencer under load, and restore to random moments
    ///
    /// Starts its own table server and stores. Exits with 0 if every result equals a model of the acknowledged commits
    /// as of its moment, and with 3 otherwise.
    Recovery(recovery::RecoveryArgs),
    /// Check a recorded transaction history for isolation anomalies
    ///
    /// Exits with 0 if the history satisfies snapshot isolation (and serializability, for transactions that asked for
    /// it), with 3 if it does not, and with 1 if it cannot be read.
    History(history::HistoryArgs),
    /// Run a client process of `check bank`
    #[command(hide = true)]
    BankClient(bank::client::BankClientArgs),
    /// Run a client process of `check anomalies`
    #[command(hide = true)]
    AnomaliesClient(clients::ClientArgs),
    /// Run a client or the applier of `check shards`
    #[command(hide = true)]
    ShardsClient(shards::client::ShardsClientArgs),
    /// Run a client process of `check logged`
    #[command(hide = true)]
    LoggedClient(logged::client::LoggedClientArgs),
    /// Run the consumer process of `check feed`
    #[command(hide = true)]
    FeedConsumer(feed::consumer::ConsumerArgs),
    /// Run the program of `check kills --embedded`
    #[command(hide = true)]
    KillsProgram(kills::embedded::program::ProgramArgs),
    /// Serve a store over a Unix socket
    #[command(hide = true)]
    StoreHost(store_host::StoreHostArgs),
    /// Run a command that is killed when its parent exits
    #[command(hide = true)]
    Child(child_process::ChildArgs),
}

/// Runs a check. Exit codes: 0 passed, 1 could not complete, 2 invalid usage, 3 failed, 130 interrupted.
pub fn run(command: &CheckCommand) -> Outcome {
    match command {
        CheckCommand::Bank(args) => bank::run(args),
        CheckCommand::Anomalies(args) => anomalies::run(args),
        CheckCommand::Kills(args) => kills::run(args),
        CheckCommand::KillsProgram(args) => kills::embedded::program::run(args),
        CheckCommand::Once(args) => once::run(args),
        CheckCommand::Pointers(args) => pointers::run(args),
        CheckCommand::Storm(args) => storm::run(args),
        CheckCommand::Held(args) => held::run(args),
        CheckCommand::Cluster(args) => cluster::run(args),
        CheckCommand::Failover(args) => failover::run(args),
        CheckCommand::Perf(args) => perf::run(args),
        CheckCommand::Idle(args) => idle::run(args),
        CheckCommand::Hostile(args) => hostile::run(args),
        CheckCommand::Shards(args) => shards::run(args),
        CheckCommand::Mistakes(args) => mistakes::run(args),
        CheckCommand::ShardsClient(args) => shards::client::run(args),
        CheckCommand::Logged(args) => logged::run(args),
        CheckCommand::LoggedClient(args) => logged::client::run(args),
        CheckCommand::Feed(args) => feed::run(args),
        CheckCommand::FeedConsumer(args) => feed::consumer::run(args),
        CheckCommand::Hot(args) => hot::run(args),
        CheckCommand::Ledger(args) => ledger::run(args),
        CheckCommand::Recovery(args) => recovery::run(args),
        CheckCommand::History(args) => history::run(args),
        CheckCommand::BankClient(args) => bank::client::run(args),
        CheckCommand::AnomaliesClient(args) => anomalies::work::run(args),
        CheckCommand::StoreHost(args) => store_host::run(args),
        CheckCommand::Child(args) => child_process::exec_child(args),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, Subcommand};

    use super::CheckCommand;
    use crate::harness::args::InjectedBug;

    #[test]
    fn checks_accept_inject_bug() {
        let command = CheckCommand::augment_subcommands(Command::new("check"));
        for check in
            ["anomalies", "bank", "cluster", "failover", "held", "kills", "once", "pointers", "shards", "storm"]
        {
            let line = ["check", check, "--inject-bug", "lost-update"];
            let parsed = command.clone().try_get_matches_from(line).unwrap();
            let bug = parsed.subcommand_matches(check).unwrap().get_one("inject_bug");
            assert_eq!(bug, Some(&InjectedBug::LostUpdate), "{check}");
        }
    }
}
