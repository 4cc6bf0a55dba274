//! One run of the check, from an empty directory to its report.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use seriatim_client::ClientOptions;
use seriatim_history::{Outcome, Row};
use seriatim_kv::{Db, Error};

use super::accounts::{Bank, Opened};
use super::audit::{Auditor, Findings};
use super::expected_state::{ExpectedState, lock};
use super::fault_schedule::FaultSchedule;
use super::report::Report;
use super::{BankArgs, rows};
use crate::clients::record::HistoryFile;
use crate::clients::{ClientPool, ClientSetup, Message};
use crate::error::{CheckError, running};
use crate::harness::run_directory::RunDirectory;
use crate::harness::server::{Server, ServerSetup, connect};
use crate::harness::store_host::{self, HostedStore};
use crate::harness::threads::{SetOnDrop, interruption, joined};

/// Maximum age of a fresh commit. It is less than a sync of lossy storage takes, so such a commit survives a kill only
/// if it was durable before it became visible.
const FRESH: Duration = Duration::from_millis(1);
/// Pause of a full auditor between two audits, so that it leaves the machine to the clients.
const AUDIT_PAUSE: Duration = Duration::from_millis(20);
/// Pause between quick audits while no kill is requested.
const QUICK_AUDIT_PAUSE: Duration = Duration::from_millis(2);
/// Pause before an auditor retries while the server is down.
const SERVER_DOWN_PAUSE: Duration = Duration::from_millis(1);
const QUICK_AUDITORS: usize = 2;

pub fn run(args: &BankArgs) -> Result<Report, CheckError> {
    let interrupted = interruption()?;
    let seed = args.common.seed.announce();
    let record = args.history.as_deref().map(HistoryFile::create).transpose()?.map(Arc::new);
    let directory = RunDirectory::prepare(args.dir.as_deref(), "bank")?;
    let result = run_in(directory.path(), args, seed, record.clone(), interrupted);
    let result = result.and_then(|report| record.map_or(Ok(()), |record| record.finish()).map(|()| report));
    directory.keep_on_failure(&result, |report| report.failed, args.common.inject_bug.is_some());
    result
}

fn run_in(
    directory: &Path,
    args: &BankArgs,
    seed: u64,
    record: Option<Arc<HistoryFile>>,
    interrupted: Arc<AtomicBool>,
) -> Result<Report, CheckError> {
    let path = |name: &str| directory.join(name);
    let _host = store_host::start(directory)?;
    let server = Server::start(ServerSetup {
        storage: args.storage,
        bug: args.common.inject_bug,
        ..ServerSetup::within(directory)
    })?;
    let store = Arc::new(HostedStore::new(&store_host::socket(directory)));
    // The run looks again by itself, and sooner than the client would.
    let (label, request_timeout) = ("bank-auditors".into(), Duration::from_secs(10));
    let options = ClientOptions { attempts_max: 1, request_timeout, label, ..ClientOptions::default() };
    let db = Db::new(store.clone(), connect(server.address(), options)?);
    let bank = Bank::new(args.accounts);
    for opened in bank.open(&db).map_err(running("open the accounts"))? {
        if let Some(record) = &record {
            record.add(&opening(opened));
        }
    }

    let (expected_state, findings) = (Arc::new(Mutex::new(ExpectedState::default())), Arc::new(Findings::default()));
    let on_message = {
        let (expected_state, findings) = (expected_state.clone(), findings.clone());
        move |client: u32, message: &Message| {
            let acknowledged = lock(&expected_state).note(client, message);
            acknowledged.into_iter().for_each(|csn| findings.saw(csn));
        }
    };
    let setup = ClientSetup {
        command: ["bank-client", "--accounts", &args.accounts.to_string()].map(Into::into).into(),
        servers: vec![server.address().to_string()],
        store: store_host::socket(directory),
        log: path("clients.log"),
        seed,
        on_message: Arc::new(on_message),
        record: record.clone(),
    };
    let auditor = || Auditor::new(&bank, &db, &store, &findings, record.as_deref());
    let audits_end = AtomicBool::new(false);
    let report = thread::scope(|scope| {
        // Also stops the auditors on an error or panic, so that the scope can end.
        let ends_audits = SetOnDrop(&audits_end);
        let mut auditors: Vec<_> = (0..QUICK_AUDITORS)
            .map(|_| scope.spawn(|| watch(auditor(), &audits_end, |auditor| quick_watch(auditor, &server))))
            .collect();
        auditors.push(scope.spawn(|| {
            watch(auditor(), &audits_end, |auditor| {
                auditor.audit()?;
                thread::sleep(AUDIT_PAUSE);
                Ok(())
            })
        }));

        let mut schedule =
            FaultSchedule::new(args, &server, ClientPool::new(setup, interrupted), seed, &expected_state, &findings);
        schedule.run()?;
        schedule.end_clients()?;
        drop(ends_audits);
        let mut seen = Vec::new();
        for auditor in auditors {
            let watched = joined(auditor);
            seen.push(watched.map_err(running("audit"))?);
        }
        let expected_state = lock(&expected_state);
        let lost = auditor().final_audit(seen, &expected_state).map_err(running("make the last audit"))?;
        Ok(schedule.report(seed, lost, &expected_state))
    })?;
    server.end();
    if report.transfers == 0 {
        return Err(CheckError::Inconclusive("no transfer was acknowledged"));
    }
    Ok(report)
}

/// The transaction that opened accounts, as a row of the history.
fn opening(opened: Opened) -> Row {
    Row {
        tx: Some(opened.tx.0),
        label: Some("opening".into()),
        writes: opened.accounts.map(rows::account_key).collect(),
        outcome: Outcome::Committed,
        csn: opened.csn.map(|csn| csn.0),
        ..Row::default()
    }
}

/// Repeats an audit until the run ends, retrying while the server is down.
fn watch<'a>(
    mut auditor: Auditor<'a>,
    end: &AtomicBool,
    mut audit: impl FnMut(&mut Auditor<'a>) -> Result<(), Error>,
) -> Result<Auditor<'a>, Error> {
    while !end.load(Ordering::SeqCst) {
        match audit(&mut auditor) {
            Ok(()) => {}
            Err(Error::Transport(error)) if error.transient => thread::sleep(SERVER_DOWN_PAUSE),
            Err(Error::SnapshotTooOld { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(auditor)
}

/// Runs a quick audit. If a kill is requested, kills the server at the worst moment: right after a fresh commit was
/// seen.
fn quick_watch(auditor: &mut Auditor<'_>, server: &Server) -> Result<(), Error> {
    auditor.quick_audit(|age| {
        if age <= FRESH {
            server.kill_if_requested();
        }
    })?;
    if !server.is_kill_requested() {
        thread::sleep(QUICK_AUDIT_PAUSE);
    }
    Ok(())
}
