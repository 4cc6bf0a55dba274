//! A connection to a PostgreSQL primary.
//!
//! A pooler may run each transaction on another backend, or another server. So every request is one transaction with its own
//! settings, checks and unnamed statement, pipelined into one round trip.
//!
//! Planning a read costs more than running it. So a connection that is known to own its backend prepares its statements, and
//! reads under session settings.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures_util::future::{join, join3};
use socket2::Socket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, Row, SimpleQueryMessage, Statement};

use crate::store::Durability;
use crate::store::connections::{Connection, Failure, Fault, Request};
use crate::store::socket::{self, TIMEOUT};

/// Under READ COMMITTED the server refuses no statement because of concurrent ones.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";
const STATE: &str = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')";
/// One more column of `STATE`. The write is already on its way, so the server itself has to reject it.
const FSYNC_GUARD: &str =
    ", CASE WHEN current_setting('fsync') = 'off' THEN set_config('transaction_read_only', 'on', true) END";
const READ_ONLY: &str = "SHOW transaction_read_only";
/// As `READ_ONLY`, and whether a row has a version at or above a pointer.
const REQUIRED: &str = "SELECT current_setting('transaction_read_only'),
    EXISTS (SELECT FROM seriatim_versions WHERE key = $1 AND version >= $2)";
const READ_ONLY_LOGIN: &str = "SELECT FROM pg_settings
    WHERE name = 'default_transaction_read_only' AND source IN ('user', 'database user', 'client')";
const FIND: &str = "SELECT (SELECT relpersistence = 'p' FROM pg_class WHERE oid = to_regclass('seriatim_versions')),
    pg_backend_pid(), current_setting('full_page_writes') = 'on'";
/// A commit waits for synchronous standbys, and the server reports an interrupted wait only as a warning.
const WRITE_SETTINGS: &str = "; SET LOCAL synchronous_commit = on; SET LOCAL client_min_messages = warning";
const UNCONFIRMED: &str = "no synchronous standby has confirmed the write, because the wait was cancelled: \
    check that the standbys are connected";
const PLACE: &str = "SELECT current_database() || '/' || relnamespace::regnamespace FROM pg_class
    WHERE oid = 'seriatim_versions'::regclass";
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
    has_table: bool,
    has_full_page_writes: bool,
    /// Set when the server warns that it has stopped waiting for a standby. Relaxed: the connection's task runs on the thread
    /// that waits for the reply.
    unconfirmed: Arc<AtomicBool>,
    /// Prepared statements by their text; `None` behind a pooler.
    prepared: Option<HashMap<&'static str, Statement>>,
    /// From this time on, the next request has to look for the primary again.
    pub expires: Option<Instant>,
    /// True from sending a request until the server has ended its transaction.
    in_flight: bool,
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
        };
        // A pooler announces a process ID of its own making.
        if Some(session.check()?) == session.driver.run(announced_pid(&session.client))? {
            let ms = TIMEOUT.as_millis();
            let settings =
                format!("SET statement_timeout = {ms}; SET default_transaction_isolation = 'read committed'");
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
            self.driver.run(self.client.batch_execute(&format!("{}; {MAKE}; COMMIT", begin(true))))??;
        }
        Ok(())
    }

    /// The database and the schema of the table.
    pub fn place(&mut self) -> Result<String, Failure> {
        Ok(first(&self.query(Request::Read, PLACE, &[], None)?)?.try_get(0)?)
    }

    /// Runs a statement. The store must have the `required` version, which is looked up in the same round trip.
    pub fn query(
        &mut self,
        request: Request,
        statement: &'static str,
        with: &Parameters<'_>,
        required: Option<&(Vec<u8>, i64)>,
    ) -> Result<Vec<Row>, Failure> {
        let writes = request != Request::Read;
        let required = required.map(|(row, at_least)| [(row as _, Type::BYTEA), (at_least as _, Type::INT8)]);
        let (check, check_with) = required.as_ref().map_or((READ_ONLY, &[][..]), |with| (REQUIRED, &with[..]));
        let (prepared, prepared_check) = (self.prepare(statement)?, self.prepare(check)?);
        let has_required = |found: &[Row]| match required.is_none() || first(found)?.try_get(1)? {
            true => Ok(()),
            false => Err(Failure::lacks_required_version(request)),
        };
        let rows = run(&self.client, prepared.as_ref(), statement, with);
        let found = run(&self.client, prepared_check.as_ref(), check, check_with);
        if !writes && prepared.is_some() {
            // A backend cannot become a standby's, so only this check is left.
            let (rows, found) = self.driver.run(join(rows, found))?;
            let failed = |error| match is_rejection(&error) {
                true => Failure { fault: Fault::Unavailable, ..error.into() },
                false => error.into(),
            };
            let found = found.map_err(failed)?;
            self.verify_writable(first(&found)?.try_get::<_, &str>(0)? == "on")?;
            return has_required(&found).and(rows.map_err(failed));
        }
        let guard = if writes && self.durability == Durability::Sync { FSYNC_GUARD } else { "" };
        let (begin, client) = (format!("{}; {STATE}{guard}", begin(writes)), &self.client);
        let found = async { if required.is_some() { found.await } else { Ok(Vec::new()) } };
        self.in_flight = true;
        self.unconfirmed.store(false, Ordering::Relaxed);
        // The client sends requests in the order in which they are first polled.
        let all = join3(client.simple_query(&begin), join(rows, found), client.batch_execute("COMMIT"));
        let (state, (rows, found), commit) = self.driver.run(all)?;
        self.in_flight = commit.is_err();
        let (is_rejected, is_begun) = (rows.as_ref().is_err_and(is_rejection), state.is_ok());
        let checked = state.map_err(Failure::from).and_then(|state| self.verify(&state));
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
        has_required(&found?)?;
        match self.unconfirmed.load(Ordering::Relaxed) {
            true => Err(Failure::new(Fault::Lost, UNCONFIRMED)),
            false => Ok(rows),
        }
    }

    fn verify(&mut self, state: &[SimpleQueryMessage]) -> Result<(), Failure> {
        let column = |number: usize| {
            state.iter().find_map(|message| match message {
                SimpleQueryMessage::Row(row) if number < row.len() => row.try_get(number).ok()?,
                _ => None,
            })
        };
        let why = if column(0) != Some("f") {
            "the server is a standby, whose rows may be stale: use the address of the primary"
        } else if column(2).is_some() {
            "the server's fsync is off, so it may lose acknowledged writes: set it to on, or choose a lower durability"
        } else {
            return self.verify_writable(column(1) == Some("on"));
        };
        Err(Failure::unavailable(why))
    }

    /// A switchover may fence the old primary by making it read-only.
    fn verify_writable(&mut self, is_read_only: bool) -> Result<(), Failure> {
        match !*self.read_only.get_or_insert(is_read_only) && is_read_only {
            true => Err(Failure::unavailable("the server has become read-only")),
            false => Ok(()),
        }
    }

    /// Prepares a statement at its first use; `None` behind a pooler.
    fn prepare(&mut self, text: &'static str) -> Result<Option<Statement>, Failure> {
        let Some(prepared) = &mut self.prepared else { return Ok(None) };
        if !prepared.contains_key(text) {
            let statement = self.driver.run(self.client.prepare(text))?;
            prepared.insert(text, statement.map_err(|error| Failure { fault: Fault::Unavailable, ..error.into() })?);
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

fn first(rows: &[Row]) -> Result<&Row, Failure> {
    rows.first().ok_or_else(|| Failure::unavailable("the server returned no row for a SELECT"))
}

/// Starts a transaction that the server gives up when the client does.
fn begin(writes: bool) -> String {
    let (ms, sync) = (TIMEOUT.as_millis(), if writes { WRITE_SETTINGS } else { "" });
    format!("{BEGIN}; SET LOCAL statement_timeout = {ms}; SET LOCAL idle_in_transaction_session_timeout = {ms}{sync}")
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
