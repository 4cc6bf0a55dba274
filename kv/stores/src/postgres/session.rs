//! A connection to a PostgreSQL primary, which fails a request if the server is a standby or has turned read-only,
//! and fails a write that must be synced if `fsync` is off. These are the *checks of the server*.
//!
//! A connection pooler may run each transaction on another *backend*, that is another server process, or even on
//! another server. So every request is one transaction that brings its own settings and checks, and uses unnamed
//! statements. All of it is pipelined into one round trip.
//!
//! Planning a read costs more than running it. So a connection that is known to have a backend to itself takes
//! shortcuts: it prepares its statements, makes its settings once for the session, and puts the checks of a read into
//! the read's own statement.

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
use crate::Durability;
use crate::connections::{Connection, Failure, Fault, Request};
use crate::socket::{self, TIMEOUT};

/// The time for which reads of partitions may skip asking whether the server is a standby or has turned read-only.
/// After a switchover has made the old primary read-only, such reads may go on using it for this long.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Starts the transaction of a request. The isolation level is READ COMMITTED, because at that level the server refuses
/// no statement on account of concurrent transactions.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";
const IS_READ_ONLY: &str = "current_setting('transaction_read_only') = 'on'";
/// Returns a line if `default_transaction_read_only` was set for the role or by the client, and not for the whole
/// server or database.
const READ_ONLY_LOGIN: &str = "SELECT FROM pg_settings
    WHERE name = 'default_transaction_read_only' AND source IN ('user', 'database user', 'client')";
/// Selects three facts for a new connection: whether the table is crash-safe and not UNLOGGED (NULL if the table is
/// missing), the backend's process ID, and whether `full_page_writes` is on.
const FIND: &str = "SELECT (SELECT relpersistence = 'p' FROM pg_class WHERE oid = to_regclass('seriatim_versions')),
    pg_backend_pid(), current_setting('full_page_writes') = 'on'";
/// Returns a line if the table exists.
const HAS_TABLE: &str = "SELECT WHERE to_regclass('seriatim_versions') IS NOT NULL";
const UNCONFIRMED: &str = "no synchronous standby has confirmed the write, because the wait was cancelled: \
    check that the standbys are connected";
/// Selects the table's location as `database/schema`, whether the role is forbidden to read the table, and whether no
/// schema of the search path exists. For a missing table, the schema is the current schema, or else `$1`.
const PLACE: &str = "SELECT concat(current_database(), '/', coalesce(coalesce(
        (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('seriatim_versions')),
        (SELECT oid FROM pg_namespace WHERE nspname = current_schema()))::regnamespace::text, quote_ident($1))),
    has_any_column_privilege(to_regclass('seriatim_versions')::oid, 'SELECT') IS FALSE, current_schema() IS NULL";
/// Returns a line if the role owns the table, or has the rights of its owner.
pub(super) const IS_OWNER: &str =
    "SELECT FROM pg_class WHERE oid = to_regclass('seriatim_versions') AND pg_has_role(relowner, 'USAGE')";

/// The parameters of an SQL statement, each with its type.
pub(super) type Parameters<'p> = [(&'p (dyn ToSql + Sync), Type)];

/// Whether a transaction may write, and so needs the settings that make a commit durable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// One connection to a PostgreSQL primary, or to a connection pooler in front of it.
pub(super) struct Session {
    driver: Driver,
    client: Client,
    /// A second handle of the socket that `client` uses. It serves to detect a closed connection, and to choose how the
    /// socket closes.
    socket: Socket,
    durability: Durability,
    /// Whether the server was read-only during this connection's first transaction. `None` before that transaction. A
    /// server that turns read-only later is refused.
    read_only: Option<bool>,
    has_full_page_writes: bool,
    /// The search path that the store's address gives. It is empty if the role's own search path applies.
    schemas: Vec<String>,
    /// Set when the server warns that a commit has stopped waiting for a synchronous standby. It is cleared before each
    /// transaction. See [`Login::unconfirmed`].
    unconfirmed: Arc<AtomicBool>,
    /// The statements that this connection has prepared, by their text. `None` behind a connection pooler, where the
    /// next transaction may run on a backend that lacks them.
    prepared: Option<HashMap<String, Statement>>,
    /// The time from which the pool no longer uses this connection, so that the next request looks for the primary
    /// again. It is set only for a connection to a read-only server.
    pub expires: Option<Instant>,
    /// True from sending a request until the server has ended its transaction.
    in_flight: bool,
    /// Whether [`Session::avoid_table_scans`] has been called for this connection.
    avoids_table_scans: bool,
    /// The time at which [`Session::read_partitions`] last checked that the server is still a usable primary.
    checked: Option<Instant>,
}

impl Session {
    /// Turns a login into a session. It fails if the server is a standby or is less durable than `durability`, and
    /// finds out whether a connection pooler is in between.
    pub fn open(login: Login, address: &Address, durability: Durability) -> Result<Session, Failure> {
        let Login { driver, client, socket, unconfirmed } = login;
        let mut session = Session {
            driver,
            client,
            socket,
            durability,
            read_only: None,
            has_full_page_writes: true,
            schemas: address.schemas.clone(),
            unconfirmed,
            prepared: None,
            expires: None,
            in_flight: false,
            avoids_table_scans: false,
            checked: None,
        };
        let backend_pid = session.check()?;
        let announced = session.driver.run(announced_pid(&session.client))?;
        // At login, a pooler announces a process ID that it has made up. So if the announced ID is the backend's real
        // ID, this connection has the backend to itself.
        if announced == Some(backend_pid) && !address.is_pooler {
            let settings = format!(
                "SET default_transaction_isolation = 'read committed'{}",
                session.settings("SESSION", Access::Write)
            );
            session.driver.run(session.client.batch_execute(&settings))??;
            session.prepared = Some(HashMap::new());
        }
        Ok(session)
    }

    pub fn is_read_only(&self) -> bool {
        self.read_only == Some(true)
    }

    /// Logs a warning if the server's `full_page_writes` is off. That puts data at risk, but is no reason to refuse the
    /// server.
    pub fn warn(&self) {
        if !self.has_full_page_writes {
            tracing::warn!(
                "the PostgreSQL server's full_page_writes is off, so a power cut may corrupt committed rows: \
                 set it to on, unless its file system never tears a page"
            );
        }
    }

    /// Whether the role or the address, and not the server, makes this read-only session read-only. The session would
    /// then be read-only on any other server too.
    pub fn is_read_only_login(&mut self) -> Result<bool, Failure> {
        Ok(!self.query(Request::Read, READ_ONLY_LOGIN, &[])?.is_empty())
    }

    pub fn has_table(&mut self) -> Result<bool, Failure> {
        Ok(!self.query(Request::Read, HAS_TABLE, &[])?.is_empty())
    }

    /// Creates the table if it is missing. It looks for the table first, because a role that may use the table need not
    /// be allowed to create tables.
    ///
    /// If the role may not create the table, the error lists the statements with which an administrator gives the role
    /// a table of its own.
    pub fn create_table(&mut self) -> Result<(), Failure> {
        if self.has_table()? {
            return Ok(());
        }
        let lacks_schema: bool = self.look_around()?.try_get(2)?;
        let make = table::make(table::first_named(&self.schemas).filter(|_| lacks_schema));
        let transaction = format!("{}; {make}; COMMIT", self.begin(Access::Write));
        match self.driver.run(self.client.batch_execute(&transaction))? {
            Err(error)
                if matches!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE | &SqlState::INVALID_SCHEMA_NAME)) =>
            {
                self.driver.run(self.client.batch_execute("ROLLBACK"))??;
                Err(self.refusal(Need::Own)?)
            }
            made => Ok(made?),
        }
    }

    /// Fails unless the role owns the table, or has the rights of its owner, and so may alter the table.
    pub fn require_owner(&mut self) -> Result<(), Failure> {
        if self.query(Request::Read, IS_OWNER, &[])?.is_empty() { Err(self.refusal(Need::Own)?) } else { Ok(()) }
    }

    /// Returns `database/schema` for the place where the table is, or would be created. Fails if the role may not read
    /// the table.
    pub fn place(&mut self) -> Result<String, Failure> {
        let found = self.look_around()?;
        let is_denied: bool = found.try_get(1)?;
        if is_denied || self.is_table_hidden()? { Err(self.refusal(Need::Use)?) } else { Ok(found.try_get(0)?) }
    }

    /// Whether the table is in a schema that the role may not use. The server skips such a schema in the search path, so
    /// the store would pass for empty.
    fn is_table_hidden(&mut self) -> Result<bool, Failure> {
        if self.has_table()? {
            return Ok(false);
        }
        let (_, rights) = self.rights()?;
        let (may_use_schema, has_table): (bool, bool) = (rights.try_get(2)?, rights.try_get(4)?);
        Ok(has_table && !may_use_schema)
    }

    /// The results of [`table::WHO`] and [`table::RIGHTS`].
    fn rights(&mut self) -> Result<(Row, Row), Failure> {
        let who = first(&self.query(Request::Read, table::WHO, &[])?)?.clone();
        let rights = self.query(Request::Read, table::RIGHTS, &[(&table::schema(&who)?, Type::TEXT)])?;
        Ok((who, first(&rights)?.clone()))
    }

    /// Runs [`PLACE`], and returns the single line of its result.
    fn look_around(&mut self) -> Result<Row, Failure> {
        let schema = table::first_named(&self.schemas).map(String::from);
        first(&self.query(Request::Read, PLACE, &[(&schema, Type::TEXT)])?).cloned()
    }

    /// Asks the server which rights the role lacks, and returns a failure that tells how to grant them. `Err` means
    /// that asking has failed.
    fn refusal(&mut self, need: Need) -> Result<Failure, Failure> {
        let (who, rights) = self.rights()?;
        table::refusal(need, &who, &rights)
    }

    /// Sets the planner up so that statements use the table's index, even if the table is tiny when they are planned,
    /// or has never been analysed. Behind a connection pooler, each later transaction makes the settings itself.
    ///
    /// Memoization, which caches the results of index lookups, is also turned off for a session whose server has it.
    pub fn avoid_table_scans(&mut self) -> Result<(), Failure> {
        if self.prepared.is_some() && !self.avoids_table_scans {
            let settings = format!(
                "SELECT set_config('enable_memoize', 'off', false) \
                    WHERE current_setting('enable_memoize', true) IS NOT NULL{}",
                planner_settings("SESSION")
            );
            self.driver.run(self.client.batch_execute(&settings))??;
        }
        self.avoids_table_scans = true;
        Ok(())
    }

    /// Runs one statement and returns its result. Fails if the server is a standby or has turned read-only, or if a
    /// write must be synced and `fsync` is off.
    pub fn query(&mut self, request: Request, statement: &str, with: &Parameters<'_>) -> Result<Vec<Row>, Failure> {
        let writes = request != Request::Read;
        let prepared = self.prepare(statement)?;
        if !writes
            && let Some(prepared) = &prepared
            && let Some(rows) = self.read_if_all_is_well(statement, prepared.columns().len(), with)?
        {
            return Ok(rows);
        }
        self.transact(request, async |client| run(client, prepared.as_ref(), statement, with).await)
    }

    /// Runs statements in one transaction and one round trip, and returns the result of each.
    pub fn query_all(
        &mut self,
        request: Request,
        statements: &[(&str, &Parameters<'_>)],
    ) -> Result<Vec<Vec<Row>>, Failure> {
        if let [(statement, with)] = statements {
            return Ok(vec![self.query(request, statement, with)?]);
        }
        let prepared = statements.iter().map(|(text, _)| self.prepare(text)).collect::<Result<Vec<_>, _>>()?;
        self.transact(request, async |client| {
            let mut queries: Vec<_> = statements
                .iter()
                .zip(&prepared)
                .map(|((text, with), prepared)| Box::pin(maybe_done(run(client, prepared.as_ref(), text, with))))
                .collect();
            // Each query is sent when its future is first polled, and the statements must reach the server in order.
            // `join_all` promises no order for the first polls, so the futures are polled here.
            poll_fn(|context| {
                let mut is_pending = false;
                for query in &mut queries {
                    is_pending |= query.as_mut().poll(context).is_pending();
                }
                if is_pending { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
            queries.iter_mut().filter_map(|query| query.as_mut().take_output()).collect()
        })
    }

    /// Runs reads of partitions like [`Session::query_all`], but refuses a server that is a standby or has turned
    /// read-only with a delay: it asks only every [`CHECK_EVERY`]. In between, a single prepared statement is sent
    /// alone, without a transaction block.
    ///
    /// That is safe because each answer includes the partition's header, which tells how current the rows are. So an
    /// old primary that a switchover has just made read-only cannot pass stale rows off as current.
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

    /// Runs `work` in a transaction, in one round trip. Fails if the server is a standby or has turned read-only, or if
    /// a write must be synced and `fsync` is off.
    ///
    /// `work` must send all its statements when it is first polled, because the COMMIT is sent right after that poll.
    fn transact<T>(
        &mut self,
        request: Request,
        work: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let writes = request != Request::Read;
        let needs_sync = writes && self.durability == Durability::Sync;
        let state_text = state(needs_sync);
        let prepared_state = self.prepare(&state_text)?;
        let begin = self.begin(if writes { Access::Write } else { Access::Read });
        let client = &self.client;
        let state = join(client.batch_execute(&begin), run(client, prepared_state.as_ref(), &state_text, &[]));
        let rows = work(client);
        self.in_flight = true;
        self.unconfirmed.store(false, Ordering::Relaxed);
        // The client sends requests in the order in which their futures are first polled. Here that is: BEGIN, the
        // query whether the server is a usable primary, the caller's statements, and COMMIT.
        let all = join3(state, rows, client.batch_execute("COMMIT"));
        let ((begun, state), rows, commit) = self.driver.run(all)?;
        let state = begun.and(state);
        self.in_flight = commit.is_err();
        let is_rejected = rows.as_ref().is_err_and(is_rejection);
        let is_begun = state.is_ok();
        let checked = state.map_err(Failure::from).and_then(|state| self.verify(first(&state)?));
        // If the request has failed, `fault` tells the pool what became of it. A statement that the server rejected had
        // no effect, and neither has a read. In all other cases the transaction may have committed.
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
        if self.unconfirmed.load(Ordering::Relaxed) {
            return Err(Failure::new(Fault::Lost, UNCONFIRMED));
        }
        Ok(rows)
    }

    /// The fast path of a read: a single statement, without a transaction block. If the server has turned read-only,
    /// the statement adds a marker line. This function then returns `None`,
    /// and the caller repeats the read in a transaction to learn the reason.
    ///
    /// There is no check for a standby. The connection has its backend to itself, and the backend of a primary cannot
    /// become that of a standby.
    fn read_if_all_is_well(
        &mut self,
        statement: &str,
        columns: usize,
        with: &Parameters<'_>,
    ) -> Result<Option<Vec<Row>>, Failure> {
        let is_fenced = if self.is_read_only() { "false" } else { IS_READ_ONLY };
        let text = format!(
            "SELECT *, false FROM ({statement}) AS found UNION ALL SELECT {}true WHERE {is_fenced}",
            "NULL, ".repeat(columns)
        );
        let prepared = self.prepare(&text)?;
        let rows = self.read(prepared.as_ref(), &text, with)?;
        let has_passed = rows.iter().all(|row| matches!(row.try_get(columns), Ok(false)));
        Ok(has_passed.then_some(rows))
    }

    /// Runs one reading statement as it is, without a transaction block and without asking whether the server has
    /// turned read-only.
    fn read(&self, prepared: Option<&Statement>, text: &str, with: &Parameters<'_>) -> Result<Vec<Row>, Failure> {
        let rows = self.driver.run(run(&self.client, prepared, text, with))?;
        rows.map_err(|error| {
            if is_rejection(&error) { Failure { fault: Fault::Unavailable, ..error.into() } } else { error.into() }
        })
    }

    /// The SQL that starts a transaction. Behind a connection pooler it includes the settings, because settings of the
    /// session would not follow the client to another backend.
    fn begin(&self, access: Access) -> String {
        if self.prepared.is_some() {
            return BEGIN.into();
        }
        let planner = if self.avoids_table_scans { planner_settings("LOCAL") } else { String::new() };
        format!("{BEGIN}{}{planner}", self.settings("LOCAL", access))
    }

    /// The `SET` statements for a transaction or a session, each with a leading `;`. `scope` is `LOCAL` or `SESSION`.
    ///
    /// The timeouts make the server give a request up when the client does. For writes, a commit has to wait for the
    /// synchronous standbys. Warnings have to reach the client too, because the server reports an interrupted wait for
    /// a standby only as a warning.
    fn settings(&self, scope: &str, access: Access) -> String {
        let timeouts = ["statement_timeout", "idle_in_transaction_session_timeout"];
        let timeouts = timeouts.map(|name| format!("; SET {scope} {name} = {}", TIMEOUT.as_millis())).concat();
        let always = timeouts + &table::search_path(scope, &self.schemas);
        match access {
            Access::Write => {
                format!("{always}; SET {scope} synchronous_commit = on; SET {scope} client_min_messages = warning")
            }
            Access::Read => always,
        }
    }

    /// Fails if the result of the statement from [`state`] shows that the server is a standby, has `fsync` off, or has
    /// turned read-only since the connection began.
    fn verify(&mut self, state: &Row) -> Result<(), Failure> {
        let is_read_only = state.try_get(1)?;
        let is_standby: bool = state.try_get(0)?;
        let is_volatile: bool = state.try_get(2)?;
        let why = if is_standby {
            "the server is a standby, whose rows may be stale: use the address of the primary"
        } else if is_volatile {
            "the server's fsync is off, so it may lose acknowledged writes: set it to on, or accept that with \
             --accept-volatile (in a program, Durability::Process)"
        } else if !*self.read_only.get_or_insert(is_read_only) && is_read_only {
            // The server was writable when this connection began. A switchover may make the old primary read-only, so
            // the pool has to look for the new primary.
            "the server has become read-only"
        } else {
            return Ok(());
        };
        Err(Failure::unavailable(why))
    }

    /// Returns the prepared statement for this text, and prepares it at its first use. Returns `None` behind a
    /// connection pooler, where statements are not prepared.
    fn prepare(&mut self, text: &str) -> Result<Option<Statement>, Failure> {
        let Some(prepared) = &mut self.prepared else { return Ok(None) };
        if !prepared.contains_key(text) {
            let statement = self.driver.run(self.client.prepare(text))?;
            let statement = statement.map_err(|error| Failure { fault: Fault::Unavailable, ..error.into() })?;
            prepared.insert(text.into(), statement);
        }
        Ok(prepared.get(text).cloned())
    }

    /// Fails if the server is a standby or has turned read-only. If writes must be synced, it also fails if `fsync` is
    /// off or a crash would empty the table. Returns the process ID of the backend that
    /// has answered.
    fn check(&mut self) -> Result<i32, Failure> {
        let found = self.query(Request::Remove, FIND, &[]).map_err(|failure| Failure::unavailable(failure.source))?;
        let found = first(&found)?;
        let is_crash_safe: Option<bool> = found.try_get(0)?;
        self.has_full_page_writes = found.try_get(2)?;
        if is_crash_safe == Some(false) && self.durability == Durability::Sync {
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
        self.check()?;
        Ok(())
    }

    fn is_crowded(failure: &Failure) -> bool {
        login::is_crowded(failure)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if !self.in_flight {
            // By default the socket closes with a reset, which discards the unsent part of an abandoned request. No
            // request is under way here, so close normally, or the server would log the reset.
            self.socket.set_linger(None).ok();
        }
    }
}

/// The `SET` statements of [`Session::avoid_table_scans`], each with a leading `;`. `scope` is `LOCAL` or `SESSION`.
///
/// Disabling the other kinds of scans adds a large penalty to a plan's cost, which must start neither the JIT compiler
/// nor parallel workers. Generic plans are forced, so that no execution is planned again for its own parameters, and so
/// that planning takes no longer for a long list of keys.
fn planner_settings(scope: &str) -> String {
    let settings = [
        "enable_seqscan = off",
        "enable_bitmapscan = off",
        "jit = off",
        "max_parallel_workers_per_gather = 0",
        "plan_cache_mode = force_generic_plan",
    ];
    settings.map(|setting| format!("; SET {scope} {setting}")).concat()
}

/// Runs a statement: as the `prepared` statement if there is one, and otherwise as an unnamed statement from `text`.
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

/// Builds the statement that checks the server at the start of a transaction. Its three columns tell whether the server
/// is a standby, is read-only, and has `fsync` off. The last is checked only if `needs_sync` asks for it.
///
/// A write is sent behind this statement without waiting for the result. So if `fsync` is off, the statement makes the
/// transaction read-only, and the server itself rejects the write.
fn state(needs_sync: bool) -> String {
    let is_volatile = if needs_sync {
        "CASE WHEN current_setting('fsync') = 'off' \
            THEN set_config('transaction_read_only', 'on', true) END IS NOT NULL"
    } else {
        "false"
    };
    format!("SELECT pg_is_in_recovery(), {IS_READ_ONLY}, {is_volatile}")
}

/// Whether the error proves that the statement has failed, in which case the COMMIT behind it rolls back.
///
/// Some error codes prove nothing. Connection poolers report a lost server with the classes 08, 57P and XX, and 40003
/// means "statement completion unknown".
fn is_rejection(error: &Error) -> bool {
    error.as_db_error().is_some_and(|error| {
        let is_inconclusive = ["08", "57P", "XX", "40003"].iter().any(|class| error.code().code().starts_with(class));
        error.parsed_severity() == Some(Severity::Error) && !is_inconclusive
    })
}

/// Whether the error is the fault of the server and not of the request: the server is read-only, is out of resources
/// (class 53), or has I/O errors (class 58). Another server may have taken over then, so a new connection is worth a
/// try.
fn is_server_fault(error: &Error) -> bool {
    error.code().is_some_and(|code| {
        *code == SqlState::READ_ONLY_SQL_TRANSACTION || code.code().starts_with("53") || code.code().starts_with("58")
    })
}
