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
use std::time::{Duration, Instant};

use futures_util::future::{join, join3, maybe_done};
use socket2::Socket;
use tokio_postgres::error::{Severity, SqlState};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row, Statement};

use super::address::Address;
use super::login::{self, Driver, Login, announced_pid};
use super::table::{self, Need};
use crate::store::Durability;
use crate::store::connections::{Connection, Failure, Fault, Request};
use crate::store::socket::{self, TIMEOUT};

/// For how long reads of partitions may stay on a primary that a switchover has made read-only.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Under READ COMMITTED the server refuses no statement because of concurrent ones.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";
const IS_READ_ONLY: &str = "current_setting('transaction_read_only') = 'on'";
const READ_ONLY_LOGIN: &str = "SELECT FROM pg_settings
    WHERE name = 'default_transaction_read_only' AND source IN ('user', 'database user', 'client')";
const FIND: &str = "SELECT (SELECT relpersistence = 'p' FROM pg_class WHERE oid = to_regclass('seriatim_versions')),
    pg_backend_pid(), current_setting('full_page_writes') = 'on'";
const UNCONFIRMED: &str = "no synchronous standby has confirmed the write, because the wait was cancelled: \
    check that the standbys are connected";
/// Also whether the role is denied the table, and whether the search path has no schema.
const PLACE: &str = "SELECT concat(current_database(), '/', coalesce(coalesce(
        (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('seriatim_versions')),
        (SELECT oid FROM pg_namespace WHERE nspname = current_schema()))::regnamespace::text, quote_ident($1))),
    has_any_column_privilege(to_regclass('seriatim_versions')::oid, 'SELECT') IS FALSE, current_schema() IS NULL";
const IS_OWNER: &str =
    "SELECT FROM pg_class WHERE oid = to_regclass('seriatim_versions') AND pg_has_role(relowner, 'USAGE')";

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
    /// The search path of the address.
    schemas: Vec<String>,
    /// See [`Login::unconfirmed`].
    unconfirmed: Arc<AtomicBool>,
    /// Prepared statements by their text; `None` behind a pooler.
    prepared: Option<HashMap<String, Statement>>,
    /// From this time on, the next request has to look for the primary again.
    pub expires: Option<Instant>,
    /// True from sending a request until the server has ended its transaction.
    in_flight: bool,
    avoids_table_scans: bool,
    /// When [`Session::read_partitions`] last checked the server.
    checked: Option<Instant>,
}

impl Session {
    /// Checks the server.
    pub fn open(login: Login, address: &Address, durability: Durability) -> Result<Session, Failure> {
        let Login { driver, client, socket, unconfirmed } = login;
        let mut session = Session {
            driver,
            client,
            socket,
            durability,
            read_only: None,
            has_table: false,
            has_full_page_writes: true,
            schemas: address.schemas.clone(),
            unconfirmed,
            prepared: None,
            expires: None,
            in_flight: false,
            avoids_table_scans: false,
            checked: None,
        };
        // A pooler announces a process ID of its own making.
        if Some(session.check()?) == session.driver.run(announced_pid(&session.client))? && !address.is_pooler {
            let settings =
                format!("SET default_transaction_isolation = 'read committed'{}", session.settings("SESSION", true));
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

    /// Creates the table only if it is missing: a role that may use it need not be allowed to create it. One that may not is told
    /// what to ask for, in order to do what it has to.
    pub fn create_table(&mut self, need: Need) -> Result<(), Failure> {
        if self.has_table {
            return Ok(());
        }
        let lacks_schema: bool = self.look_around()?.try_get(2)?;
        let make = table::make(table::first_named(&self.schemas).filter(|_| lacks_schema));
        match self.driver.run(self.client.batch_execute(&format!("{}; {make}; COMMIT", self.begin(true))))? {
            Err(error)
                if matches!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE | &SqlState::INVALID_SCHEMA_NAME)) =>
            {
                self.driver.run(self.client.batch_execute("ROLLBACK"))??;
                Err(self.refusal(need)?)
            }
            made => Ok(made?),
        }
    }

    /// Fails unless the role may alter the table.
    pub fn require_owner(&mut self) -> Result<(), Failure> {
        if self.query(Request::Read, IS_OWNER, &[], None)?.is_empty() { Err(self.refusal(Need::Own)?) } else { Ok(()) }
    }

    /// The database and the schema in which the table is, or would be created. Fails if the role may not read the table.
    pub fn place(&mut self) -> Result<String, Failure> {
        let found = self.look_around()?;
        if found.try_get(1)? { Err(self.refusal(Need::Use)?) } else { Ok(found.try_get(0)?) }
    }

    fn look_around(&mut self) -> Result<Row, Failure> {
        let schema = table::first_named(&self.schemas).map(String::from);
        first(&self.query(Request::Read, PLACE, &[(&schema, Type::TEXT)], None)?).cloned()
    }

    fn refusal(&mut self, need: Need) -> Result<Failure, Failure> {
        let who = self.query(Request::Read, table::WHO, &[], None)?;
        let rights = self.query(Request::Read, table::RIGHTS, &[(&table::schema(first(&who)?)?, Type::TEXT)], None)?;
        table::refusal(need, first(&who)?, first(&rights)?)
    }

    /// Keeps the plans of prepared statements on the index, however small the table is when they are made. The penalty that this
    /// adds to a plan's cost must not start the compiler. No call is planned for its own parameters, and no probe is cached.
    pub fn avoid_table_scans(&mut self) -> Result<(), Failure> {
        if self.prepared.is_some() && !self.avoids_table_scans {
            let settings = "SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off;
                SET plan_cache_mode = force_generic_plan;
                SELECT set_config('enable_memoize', 'off', false) WHERE current_setting('enable_memoize', true) IS NOT NULL";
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

    /// As [`Session::query_all`]. A partition tells its position, so a server that has just turned read-only gives no wrong answer.
    /// That is checked only now and then, and in between a lone statement goes out as it is.
    pub fn read_partitions(&mut self, statements: &[(&str, &Parameters<'_>)]) -> Result<Vec<Vec<Row>>, Failure> {
        if let [(statement, with)] = statements
            && self.checked.is_some_and(|at| at.elapsed() < CHECK_EVERY)
            && let Some(prepared) = self.prepare(statement)?
        {
            return Ok(vec![self.read(Some(&prepared), statement, with)?]);
        }
        let results = self.query_all(Request::Read, statements)?;
        self.checked = Some(Instant::now());
        Ok(results)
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
        let rows = self.read(prepared.as_ref(), &text, &[with, required].concat())?;
        Ok(Some(rows).filter(|rows| rows.iter().all(|row| matches!(row.try_get(columns), Ok(false)))))
    }

    fn read(&self, prepared: Option<&Statement>, text: &str, with: &Parameters<'_>) -> Result<Vec<Row>, Failure> {
        self.driver.run(run(&self.client, prepared, text, with))?.map_err(|error| match is_rejection(&error) {
            true => Failure { fault: Fault::Unavailable, ..error.into() },
            false => error.into(),
        })
    }

    fn begin(&self, writes: bool) -> String {
        if self.prepared.is_some() { BEGIN.into() } else { format!("{BEGIN}{}", self.settings("LOCAL", writes)) }
    }

    /// The server gives up when the client does. A commit waits for synchronous standbys, and the server reports an interrupted wait
    /// only as a warning.
    fn settings(&self, scope: &str, writes: bool) -> String {
        let timeouts = ["statement_timeout", "idle_in_transaction_session_timeout"];
        let timeouts = timeouts.map(|name| format!("; SET {scope} {name} = {}", TIMEOUT.as_millis())).concat();
        let always = timeouts + &table::search_path(scope, &self.schemas);
        match writes {
            true => format!("{always}; SET {scope} synchronous_commit = on; SET {scope} client_min_messages = warning"),
            false => always,
        }
    }

    /// Checks the result of [`state`].
    fn verify(&mut self, state: &Row, request: Request) -> Result<(), Failure> {
        let is_read_only = state.try_get(1)?;
        let why = if state.try_get(0)? {
            "the server is a standby, whose rows may be stale: use the address of the primary"
        } else if state.try_get(2)? {
            "the server's fsync is off, so it may lose acknowledged writes: set it to on, or accept that with --accept-volatile \
             (in a program, Durability::Process)"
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
                "the table seriatim_versions is UNLOGGED, so a crash empties it: set it to LOGGED, or accept that with \
                 --accept-volatile (in a program, Durability::Process)",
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

    fn is_crowded(failure: &Failure) -> bool {
        login::is_crowded(failure)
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
