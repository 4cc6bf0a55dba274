//! A connection to a PostgreSQL primary.
//!
//! A pooler may run each transaction on another backend, or another server. So every request is one transaction with its own
//! settings, checks and unnamed statement, pipelined into one round trip.
//!
//! Planning a read costs more than running it. So a connection that is known to own its backend prepares its statements, has
//! session settings, and makes the checks of a read within its statement.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Instant;

use futures_util::future::{join, join3, maybe_done};
use socket2::Socket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, Row, Statement};

use crate::store::Durability;
use crate::store::connections::{Connection, Failure, Fault, Request};
use crate::store::socket::{self, TIMEOUT};

/// Under READ COMMITTED the server refuses no statement because of concurrent ones.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";
const IS_READ_ONLY: &str = "current_setting('transaction_read_only') = 'on'";
const READ_ONLY_LOGIN: &str = "SELECT FROM pg_settings
    WHERE name = 'default_transaction_read_only' AND source IN ('user', 'database user', 'client')";
const FIND: &str = "SELECT (SELECT relpersistence = 'p' FROM pg_class WHERE oid = to_regclass('seriatim_versions')),
    pg_backend_pid(), current_setting('full_page_writes') = 'on'";
const UNCONFIRMED: &str = "no synchronous standby has confirmed the write, because the wait was cancelled: \
    check that the standbys are connected";
const PLACE: &str = "SELECT concat(current_database(), '/', coalesce(
        (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('seriatim_versions')),
        (SELECT oid FROM pg_namespace WHERE nspname = current_schema()))::regnamespace)";
/// The lock keeps two clients from creating the table at once.
const MAKE: &str = "SELECT pg_advisory_xact_lock(hashtext('seriatim_versions'));
    CREATE TABLE IF NOT EXISTS seriatim_versions
        (key bytea NOT NULL, version bigint NOT NULL, value bytea, PRIMARY KEY (key, version))";

pub(super) type Parameters<'p> = [(&'p (dyn ToSql + Sync), Type)];

pub(super) struct Session {
    driver: Driver,
    client: Client,
    /// A second handle of the client's socket.
    socket: Socket,
    durability: Durability,
    /// Whether the first transaction was read-only.
    read_only: Option<bool>,
    pub has_table: bool,
    has_full_page_writes: bool,
    /// Set when the server warns that it has stopped waiting for a standby. Relaxed: the connection's task runs on the thread
    /// that waits for the reply.
    unconfirmed: Arc<AtomicBool>,
    /// Prepared statements by their text; `None` behind a pooler.
    prepared: Option<HashMap<String, Statement>>,
    /// From this time on, the next request has to look for the primary again.
    pub expires: Option<Instant>,
    /// True from sending a request until the server has ended its transaction.
    in_flight: bool,
    avoids_table_scans: bool,
}

impl Session {
    /// Logs in and checks the server.
    pub fn open(socket: Socket, config: &Config, durability: Durability) -> Result<Session, Failure> {
        socket.set_nonblocking(true)?;
        let driver = Driver(Some(Builder::new_current_thread().enable_all().build()?));
        let unconfirmed = Arc::default();
        let client = driver.run(async {
            match socket.local_addr()?.is_unix() {
                true => log_in(UnixStream::from_std(socket.try_clone()?.into())?, config, &unconfirmed).await,
                false => log_in(TcpStream::from_std(socket.try_clone()?.into())?, config, &unconfirmed).await,
            }
        })??;
        let mut session = Session {
            driver,
            client,
            socket,
            durability,
            read_only: None,
            has_table: false,
            has_full_page_writes: true,
            unconfirmed,
            prepared: None,
            expires: None,
            in_flight: false,
            avoids_table_scans: false,
        };
        // A pooler announces a process ID of its own making.
        if Some(session.check()?) == session.driver.run(announced_pid(&session.client))? {
            let settings = format!("SET default_transaction_isolation = 'read committed'{}", settings("SESSION", true));
            session.driver.run(session.client.batch_execute(&settings))??;
            session.prepared = Some(HashMap::new());
        }
        Ok(session)
    }

    pub fn is_read_only(&self) -> bool {
        self.read_only == Some(true)
    }

    /// Logs the risks that are no reason to refuse the server.
    pub fn warn(&self) {
        if !self.has_full_page_writes {
            tracing::warn!(
                "the PostgreSQL server's full_page_writes is off, so a power cut may corrupt committed rows: \
                 set it to on, unless its file system never tears a page"
            );
        }
    }

    /// True if the role or the address makes this session read-only, as it would on any other server.
    pub fn is_read_only_login(&mut self) -> Result<bool, Failure> {
        Ok(!self.query(Request::Read, READ_ONLY_LOGIN, &[], None)?.is_empty())
    }

    /// Creates the table only if it is missing: a role that may use it need not be allowed to create it.
    pub fn create_table(&mut self) -> Result<(), Failure> {
        if !self.has_table {
            self.driver.run(self.client.batch_execute(&format!("{}; {MAKE}; COMMIT", self.begin(true))))??;
        }
        Ok(())
    }

    /// The database and the schema in which the table is, or would be created.
    pub fn place(&mut self) -> Result<String, Failure> {
        Ok(first(&self.query(Request::Read, PLACE, &[], None)?)?.try_get(0)?)
    }

    /// Keeps the plans of prepared statements on the index, however small the table is when they are made. The penalty that this
    /// adds to a plan's cost must not start the compiler.
    pub fn avoid_table_scans(&mut self) -> Result<(), Failure> {
        if self.prepared.is_some() && !self.avoids_table_scans {
            let settings = "SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off";
            self.driver.run(self.client.batch_execute(settings))??;
            self.avoids_table_scans = true;
        }
        Ok(())
    }

    /// Runs a statement. The store must have the `required` version, which is looked up in the same round trip.
    pub fn query(
        &mut self,
        request: Request,
        statement: &str,
        with: &Parameters<'_>,
        required: Option<&(Vec<u8>, i64)>,
    ) -> Result<Vec<Row>, Failure> {
        let writes = request != Request::Read;
        let required = required.map(|(row, at_least)| [(row as _, Type::BYTEA), (at_least as _, Type::INT8)]);
        let (required, prepared) = (required.as_ref().map_or(&[][..], |with| with), self.prepare(statement)?);
        if let Some(prepared) = prepared.as_ref().filter(|_| !writes)
            && let Some(rows) = self.read_if_all_is_well(statement, prepared.columns().len(), with, required)?
        {
            return Ok(rows);
        }
        self.transact(request, required, async |client| run(client, prepared.as_ref(), statement, with).await)
    }

    /// Runs statements in one transaction and one round trip, and returns the result of each.
    pub fn query_all(
        &mut self,
        request: Request,
        statements: &[(&str, &Parameters<'_>)],
    ) -> Result<Vec<Vec<Row>>, Failure> {
        if let [(statement, with)] = statements {
            return Ok(vec![self.query(request, statement, with, None)?]);
        }
        let prepared = statements.iter().map(|(text, _)| self.prepare(text)).collect::<Result<Vec<_>, _>>()?;
        self.transact(request, &[], async |client| {
            let all = statements.iter().zip(&prepared);
            let mut all: Vec<_> = all
                .map(|((text, with), prepared)| Box::pin(maybe_done(run(client, prepared.as_ref(), text, with))))
                .collect();
            // `join_all` promises no order for the first polls, which send the requests.
            poll_fn(|context| {
                let pending = all.iter_mut().map(|one| one.as_mut().poll(context)).filter(Poll::is_pending).count();
                if pending == 0 { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            all.iter_mut().filter_map(|one| one.as_mut().take_output()).collect()
        })
    }

    /// Runs `work` in a transaction with the checks of the server. It must send all its statements when it is first polled.
    fn transact<T>(
        &mut self,
        request: Request,
        required: &Parameters<'_>,
        work: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let writes = request != Request::Read;
        // A write is checked before it changes anything. A read is checked afterwards, as the rows may vanish in between.
        let (before, after) = if writes { (required, &[][..]) } else { (&[][..], required) };
        let state = state(writes && self.durability == Durability::Sync, !before.is_empty());
        let (prepared_state, begin, client) = (self.prepare(&state)?, self.begin(writes), &self.client);
        let state = join(client.batch_execute(&begin), run(client, prepared_state.as_ref(), &state, before));
        let rows = work(client);
        let has_required = async {
            let check = format!("SELECT {}", has_version(1));
            Ok::<_, Failure>(after.is_empty() || first(&client.query_typed(&check, after).await?)?.try_get(0)?)
        };
        self.in_flight = true;
        self.unconfirmed.store(false, Ordering::Relaxed);
        // The client sends requests in the order in which they are first polled.
        let all = join3(state, join(rows, has_required), client.batch_execute("COMMIT"));
        let ((begun, state), (rows, has_required), commit) = self.driver.run(all)?;
        let state = begun.and(state);
        self.in_flight = commit.is_err();
        let (is_rejected, is_begun) = (rows.as_ref().is_err_and(is_rejection), state.is_ok());
        let checked = state.map_err(Failure::from).and_then(|state| self.verify(first(&state)?, request));
        let fault = match &rows {
            Err(error) if is_rejected && checked.is_ok() && !self.in_flight && !is_server_fault(error) => {
                Fault::Refused
            }
            _ if is_rejected => Fault::Unavailable,
            Ok(_) if !writes && is_begun => Fault::Unavailable,
            _ => Fault::Lost,
        };
        checked.map_err(|failure| Failure { fault, ..failure })?;
        let rows = rows.and_then(|rows| commit.map(|()| rows)).map_err(|error| Failure { fault, ..error.into() })?;
        if !has_required? {
            return Err(Failure::lacks_required_version(request));
        }
        match self.unconfirmed.load(Ordering::Relaxed) {
            true => Err(Failure::new(Fault::Lost, UNCONFIRMED)),
            false => Ok(rows),
        }
    }

    /// Reads with one statement and no transaction block. `None` if a check fails, and the caller has to find out why.
    ///
    /// A backend cannot become a standby's, so that check is left out.
    fn read_if_all_is_well(
        &mut self,
        statement: &str,
        columns: usize,
        with: &Parameters<'_>,
        required: &Parameters<'_>,
    ) -> Result<Option<Vec<Row>>, Failure> {
        let is_fenced = if self.is_read_only() { "false" } else { IS_READ_ONLY };
        let has_required = if required.is_empty() { "true".into() } else { has_version(with.len() + 1) };
        let text = format!(
            "SELECT *, false FROM ({statement}) AS found UNION ALL SELECT {}true WHERE {is_fenced} OR NOT {has_required}",
            "NULL, ".repeat(columns)
        );
        let prepared = self.prepare(&text)?;
        let rows = self.driver.run(run(&self.client, prepared.as_ref(), &text, &[with, required].concat()))?;
        let rows = rows.map_err(|error| match is_rejection(&error) {
            true => Failure { fault: Fault::Unavailable, ..error.into() },
            false => error.into(),
        })?;
        Ok(Some(rows).filter(|rows| rows.iter().all(|row| matches!(row.try_get(columns), Ok(false)))))
    }

    fn begin(&self, writes: bool) -> String {
        if self.prepared.is_some() { BEGIN.into() } else { format!("{BEGIN}{}", settings("LOCAL", writes)) }
    }

    /// Checks the result of [`state`].
    fn verify(&mut self, state: &Row, request: Request) -> Result<(), Failure> {
        let is_read_only = state.try_get(1)?;
        let why = if state.try_get(0)? {
            "the server is a standby, whose rows may be stale: use the address of the primary"
        } else if state.try_get(2)? {
            "the server's fsync is off, so it may lose acknowledged writes: set it to on, or choose a lower durability"
        } else if !*self.read_only.get_or_insert(is_read_only) && is_read_only {
            // A switchover may fence the old primary that way.
            "the server has become read-only"
        } else if state.try_get(3)? {
            return Err(Failure::lacks_required_version(request));
        } else {
            return Ok(());
        };
        Err(Failure::unavailable(why))
    }

    /// Prepares a statement at its first use; `None` behind a pooler.
    fn prepare(&mut self, text: &str) -> Result<Option<Statement>, Failure> {
        let Some(prepared) = &mut self.prepared else { return Ok(None) };
        if !prepared.contains_key(text) {
            let statement = self.driver.run(self.client.prepare(text))?;
            prepared
                .insert(text.into(), statement.map_err(|error| Failure { fault: Fault::Unavailable, ..error.into() })?);
        }
        Ok(prepared.get(text).cloned())
    }

    /// Makes the checks of a write and looks for the table. Returns the backend's process ID.
    fn check(&mut self) -> Result<i32, Failure> {
        let found =
            self.query(Request::Remove, FIND, &[], None).map_err(|failure| Failure::unavailable(failure.source))?;
        let found = first(&found)?;
        let is_logged: Option<bool> = found.try_get(0)?;
        self.has_table = is_logged.is_some();
        self.has_full_page_writes = found.try_get(2)?;
        if is_logged == Some(false) && self.durability == Durability::Sync {
            return Err(Failure::unavailable(
                "the table seriatim_versions is UNLOGGED, so a crash empties it: set it to LOGGED, or choose a lower durability",
            ));
        }
        Ok(found.try_get(1)?)
    }
}

impl Connection for Session {
    fn is_open(&mut self, _: Request) -> bool {
        self.expires.is_none_or(|at| Instant::now() < at) && !self.client.is_closed() && socket::is_quiet(&self.socket)
    }

    fn ping(&mut self) -> Result<(), Failure> {
        self.check().map(drop)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if !self.in_flight {
            // There is nothing to discard, and the server would log the reset.
            self.socket.set_linger(None).ok();
        }
    }
}

async fn run(
    client: &Client,
    prepared: Option<&Statement>,
    text: &str,
    with: &Parameters<'_>,
) -> Result<Vec<Row>, Error> {
    match prepared {
        Some(prepared) => client.query(prepared, &with.iter().map(|(value, _)| *value).collect::<Vec<_>>()).await,
        None => client.query_typed(text, with).await,
    }
}

pub(super) fn first(rows: &[Row]) -> Result<&Row, Failure> {
    rows.first().ok_or_else(|| Failure::unavailable("the server returned no row for a SELECT"))
}

/// Whether the server is a standby, is read-only, does not sync, and lacks the required version. The write is already on its way, so
/// in the last two cases the server itself has to reject it.
fn state(needs_sync: bool, needs_version: bool) -> String {
    let reject_if = |is_checked: bool, condition: &str| match is_checked {
        true => format!("CASE WHEN {condition} THEN set_config('transaction_read_only', 'on', true) END IS NOT NULL"),
        false => "false".into(),
    };
    let is_volatile = reject_if(needs_sync, "current_setting('fsync') = 'off'");
    let lacks_version = reject_if(needs_version, &format!("NOT {}", has_version(1)));
    format!("SELECT pg_is_in_recovery(), {IS_READ_ONLY}, {is_volatile}, {lacks_version}")
}

/// The condition that a row, in parameter `at`, has a version at or above the next parameter.
fn has_version(at: usize) -> String {
    format!("EXISTS (SELECT FROM seriatim_versions WHERE key = ${at} AND version >= ${})", at + 1)
}

/// The server gives up when the client does. A commit waits for synchronous standbys, and the server reports an interrupted wait
/// only as a warning.
fn settings(scope: &str, writes: bool) -> String {
    let timeouts = ["statement_timeout", "idle_in_transaction_session_timeout"];
    let timeouts = timeouts.map(|name| format!("; SET {scope} {name} = {}", TIMEOUT.as_millis())).concat();
    match writes {
        true => format!("{timeouts}; SET {scope} synchronous_commit = on; SET {scope} client_min_messages = warning"),
        false => timeouts,
    }
}

async fn log_in(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    config: &Config,
    unconfirmed: &Arc<AtomicBool>,
) -> Result<Client, Failure> {
    let (client, mut connection) = config.connect_raw(stream, NoTls).await?;
    let unconfirmed = Arc::clone(unconfirmed);
    tokio::spawn(async move {
        // The request that fails reports a lost connection.
        while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
            // The warning has no code of its own, and its text is translated.
            if let AsyncMessage::Notice(notice) = message
                && notice.parsed_severity() == Some(Severity::Warning)
                && notice.file().is_none_or(|file| file.ends_with("syncrep.c"))
            {
                unconfirmed.store(true, Ordering::Relaxed);
            }
        }
    });
    Ok(client)
}

/// The process ID that the server announced at login. The client reveals it only in a cancel request, which goes to a buffer here.
async fn announced_pid(client: &Client) -> Option<i32> {
    let mut request = Vec::new();
    client.cancel_token().cancel_query_raw(tokio::io::join(tokio::io::empty(), &mut request), NoTls).await.ok()?;
    Some(i32::from_be_bytes(request.get(8..12)?.try_into().ok()?))
}

/// True if the error proves that the statement failed, which turns the COMMIT behind it into a rollback. Poolers report a
/// lost server with the classes 08, 57P and XX; 40003 is "completion unknown".
fn is_rejection(error: &Error) -> bool {
    error.as_db_error().is_some_and(|error| {
        let is_open = ["08", "57P", "XX", "40003"].iter().any(|class| error.code().code().starts_with(class));
        error.parsed_severity() == Some(Severity::Error) && !is_open
    })
}

/// True if another server may have taken over: this one is read-only, out of resources, or has I/O errors.
fn is_server_fault(error: &Error) -> bool {
    error.code().is_some_and(|code| {
        *code == SqlState::READ_ONLY_SQL_TRANSACTION || code.code().starts_with("53") || code.code().starts_with("58")
    })
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        // The outer error displays only "db error".
        match error.as_db_error() {
            Some(reply) => Failure::new(Fault::Lost, reply.clone()),
            None => Failure::new(Fault::Lost, error),
        }
    }
}

/// Drives a connection while a caller waits for a reply. `None` only during the drop.
struct Driver(Option<Runtime>);

impl Driver {
    fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        let runtime = self.0.as_ref().expect("it is not being dropped");
        runtime.block_on(async { timeout(TIMEOUT, work).await }).map_err(|_| Failure::timed_out())
    }
}

impl Drop for Driver {
    /// A runtime that waited for its tasks would panic inside a task of another runtime.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
