//! One run of the check, from an empty directory to its report.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use seriatim_client::ClientOptions;
use seriatim_kv::Error;

use super::accounts::Bank;
use super::audit::{Auditor, Findings};
use super::fault_schedule::FaultSchedule;
use super::report::Report;
use super::{BankArgs, rows};
use crate::clients::record::HistoryFile;
use crate::clients::{ClientPool, ClientSetup};
use crate::error::{CheckError, running};
use crate::harness::run::Run;
use crate::harness::server::{Server, ServerSetup, connect};
use crate::harness::store_host;
use crate::harness::threads::{alongside, lock};

/// Pause of a full auditor between two audits, so that it leaves the machine to the clients.
const AUDIT_PAUSE: Duration = Duration::from_millis(20);
/// Pause between quick audits while no kill is requested.
const QUICK_AUDIT_PAUSE: Duration = Duration::from_millis(2);
/// Pause before an auditor retries while the server is down.
const SERVER_DOWN_PAUSE: Duration = Duration::from_millis(1);

/// An auditor's next audit.
type Audit = fn(&mut Auditor<'_>, &FaultSchedule<'_>) -> Result<(), Error>;
const AUDITS: [Audit; 3] = [quick_audit, quick_audit, full_audit];

pub fn check(args: &BankArgs, run: &Run) -> Result<Report, CheckError> {
    let record = args.history.as_deref().map(HistoryFile::create).transpose()?.map(Arc::new);
    let directory = &run.directory;
    let _host = store_host::start(directory)?;
    let server = Server::start(ServerSetup { storage: args.storage, bug: run.bug, ..ServerSetup::within(directory) })?;
    // The run looks again by itself, and sooner than the client would.
    let (label, request_timeout) = ("bank-auditors".into(), Duration::from_secs(10));
    let options = ClientOptions { attempts_max: 1, request_timeout, label, ..ClientOptions::default() };
    let db = store_host::open(&store_host::socket(directory), connect(server.address(), options)?)?;
    db.init_logged().map_err(running("create the database"))?;
    // The audits have to show what the store and the feed have, and not what this process has read before.
    db.set_cache_bytes(0);
    let bank = Bank::new(args.accounts);
    for opened in bank.open(&db).map_err(running("open the accounts"))? {
        if let Some(record) = &record {
            record.add(rows::opening(opened));
        }
    }

    let findings = Arc::new(Findings::default());
    let setup = ClientSetup {
        command: vec!["bank-client".into(), format!("--accounts={}", args.accounts)],
        servers: vec![server.address().to_string()],
        run: run.clone(),
        seed: run.seed,
        on_message: findings.listener(),
        record: record.clone(),
    };
    let auditor = || Auditor::new(&bank, &db, &findings, record.as_deref());
    let (schedule, mut pool) = (FaultSchedule::new(&server), ClientPool::start(setup, args.clients)?);
    let inject_faults = || schedule.run(args, &mut pool, &findings, run.random()).and_then(|()| pool.end());
    let (auditors, ()) = alongside(AUDITS, |audit, end| watch(auditor(), audit, &schedule, end), inject_faults)?;
    let auditors = auditors.into_iter().collect::<Result<Vec<_>, _>>().map_err(running("audit"))?;
    db.catch_up().map_err(running("apply the feed"))?;
    let acknowledged_lost = auditor().final_audit(&auditors).map_err(running("make the last audit"))?;
    let expected_state = lock(&findings.expected_state);
    if expected_state.acknowledged.is_empty() {
        return Err(CheckError::Inconclusive("no transfer was acknowledged"));
    }
    record.as_deref().map_or(Ok(()), HistoryFile::finish)?;
    let report = Report {
        transfers: expected_state.acknowledged.len() as u64,
        acknowledged_lost,
        duplicate_write_pointers: expected_state.duplicate_write_pointers,
        client_kills: pool.kills,
        half_way_kills: pool.half_way_kills,
        unknown_settled: expected_state.unknown_settled,
        unknown: expected_state.unknown,
        secs: args.secs,
        seed: run.seed,
        ..lock(&findings.report).clone()
    };
    Ok(report.finish())
}

/// Repeats an audit until the run ends, retrying while the server is down.
fn watch<'a>(
    mut auditor: Auditor<'a>,
    audit: Audit,
    schedule: &FaultSchedule<'_>,
    end: &AtomicBool,
) -> Result<Auditor<'a>, Error> {
    while !end.load(Ordering::SeqCst) {
        match audit(&mut auditor, schedule) {
            Ok(()) => {}
            Err(Error::Transport(error)) if error.transient => thread::sleep(SERVER_DOWN_PAUSE),
            Err(Error::SnapshotTooOld { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(auditor)
}

fn full_audit(auditor: &mut Auditor<'_>, _: &FaultSchedule<'_>) -> Result<(), Error> {
    auditor.audit().map(|_| thread::sleep(AUDIT_PAUSE))
}

/// Runs a quick audit. If a kill is requested, kills the server at the worst moment: right after a fresh commit was
/// seen.
fn quick_audit(auditor: &mut Auditor<'_>, schedule: &FaultSchedule<'_>) -> Result<(), Error> {
    auditor.quick_audit(|age| schedule.saw_commit(age))?;
    if !schedule.is_kill_requested() {
        thread::sleep(QUICK_AUDIT_PAUSE);
    }
    Ok(())
}
