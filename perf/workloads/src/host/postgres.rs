//! A schema in a PostgreSQL server.

use std::fs;
use std::time::Duration;

use seriatim_console::output::{chain, note};
use seriatim_kit::{Port, Supervised, TIMEOUT, postgres};
use seriatim_kv::store::postgres::plain::PlainConnection;
use seriatim_perf::cpu;
use tokio_postgres::SimpleQueryMessage;

use seriatim_check::error::{CheckError, asking, doing};
use seriatim_check::harness::run::Run;

/// PostgreSQL's defaults, where the kit has smaller values.
const SETTINGS: &str = "shared_buffers=128MB min_wal_size=80MB max_wal_size=1GB";
/// Connections beyond one for each caller.
const CONNECTIONS_SPARE: u16 = 100;

pub struct Session(pub PlainConnection);

impl Session {
    pub fn open(url: &str) -> Result<Session, CheckError> {
        PlainConnection::open(url).map(Session).map_err(asking("connect to PostgreSQL"))
    }

    /// Runs statements, and returns the first column of their rows.
    pub fn ask(&self, statements: &str) -> Result<Vec<String>, CheckError> {
        let messages = self.0.run(async |client| client.simple_query(statements).await);
        let first = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
            _ => None,
        };
        Ok(messages.map_err(asking("run a statement on PostgreSQL"))?.into_iter().filter_map(first).collect())
    }

    pub fn ask_one(&self, statement: &str) -> Result<String, CheckError> {
        Ok(self.ask(statement)?.pop().unwrap_or_default())
    }
}

pub struct PostgresHost {
    /// It names the schema, which only a store heeds.
    pub url: String,
    pub description: String,
    pub session: Session,
    pub schema: String,
    /// The parent of its processes, if they are on this machine.
    postmaster: Option<u32>,
    started: Option<(Supervised, Port)>,
}

impl PostgresHost {
    /// `settings` are separated by spaces, and replace the defaults.
    pub fn start(run: &Run, callers: u16, settings: &str) -> Result<PostgresHost, CheckError> {
        postgres::programs().ok_or(CheckError::Impossible("cannot find initdb and postgres: install PostgreSQL"))?;
        let port = Port::reserve().map_err(doing("reserve a port"))?;
        let (address, connections) = (port.address(), callers + CONNECTIONS_SPARE);
        let listen = format!(r#""listen_addresses='{}'" port={}"#, address.ip(), address.port());
        let settings = format!("{SETTINGS} max_connections={connections} {listen} {settings}");
        let server = postgres::start(&settings, Some(&run.directory.join("postgres.log")));
        let (server, url) =
            (server.map_err(doing("start PostgreSQL"))?, format!("postgres://{}@{address}/postgres", postgres::USER));
        if !run.holds_within(TIMEOUT, Duration::from_millis(20), || Ok(Session::open(&url).is_ok()))? {
            return Err(CheckError::Inconclusive("PostgreSQL does not answer; see its log in the run's directory"));
        }
        let mut host = PostgresHost::at(&url)?;
        host.started = Some((server, port));
        Ok(host)
    }

    pub fn at(url: &str) -> Result<PostgresHost, CheckError> {
        let schema = format!("seriatim_bench_{:08x}", fastrand::u32(..));
        let option = format!("schema={schema}");
        // libpq's other form is `host=… dbname=…`.
        let is_url = url.split('=').next().is_some_and(|start| start.contains(':'));
        let replaced = ["schema", "searchpath", "currentschema"];
        let url = match is_url {
            true => super::with_option(url, &option, &replaced),
            false => super::replacing(url, " ", &option, &replaced),
        };
        let session = Session::open(&url)?;
        let version = session.ask_one("SELECT split_part(current_setting('server_version'), ' ', 1)")?;
        let postmaster = postmaster(&session)?;
        session.ask(&format!("CREATE SCHEMA {schema}"))?;
        Ok(PostgresHost {
            url,
            description: format!("PostgreSQL {version}"),
            session,
            schema,
            postmaster,
            started: None,
        })
    }

    pub fn cpu(&self) -> Result<Option<Vec<(String, f64)>>, CheckError> {
        let of = |pid: u32| cpu::of_family(pid).map(|secs| vec![(pid.to_string(), secs)]);
        self.postmaster.map(of).transpose().map_err(doing("read the CPU time of PostgreSQL"))
    }

    /// Autovacuum would run in anybody's turn.
    pub fn take_over_vacuum(&self) -> Result<(), CheckError> {
        self.each_table(|table| format!("ALTER TABLE {table} SET (autovacuum_enabled = off)"))?;
        self.each_table(|table| format!("VACUUM ANALYZE {table}"))
    }

    pub fn vacuum(&self) -> Result<(), CheckError> {
        self.each_table(|table| format!("VACUUM {table}"))
    }

    /// Vacuums only the tables that autovacuum would, with its default thresholds for dead and for inserted rows.
    pub fn vacuum_where_due(&self) -> Result<(), CheckError> {
        let due = self.session.ask(&format!(
            "SELECT oid::regclass FROM pg_stat_user_tables JOIN pg_class ON oid = relid WHERE schemaname = '{}'
            AND greatest(n_dead_tup - 50, n_ins_since_vacuum - 1000) > 0.2 * reltuples",
            self.schema
        ))?;
        due.iter().try_for_each(|table| self.session.ask(&format!("VACUUM {table}")).map(drop))
    }

    fn of_tables(&self, column: &str) -> Result<Vec<String>, CheckError> {
        let schema = &self.schema;
        self.session.ask(&format!(
            "SELECT {column} FROM pg_class WHERE relkind = 'r' AND relnamespace = '{schema}'::regnamespace"
        ))
    }

    fn each_table(&self, statement: fn(&str) -> String) -> Result<(), CheckError> {
        let tables = self.of_tables("oid::regclass")?;
        tables.iter().try_for_each(|table| self.session.ask(&statement(table)).map(drop))
    }
}

impl Drop for PostgresHost {
    fn drop(&mut self) {
        if self.started.is_none()
            && let Err(error) = self.session.ask(&format!("DROP SCHEMA {} CASCADE", self.schema))
        {
            note!("cannot drop the benchmark's schema {}: {}", self.schema, chain(&error));
        }
    }
}

/// A backend's title names its client, which tells it from a local process with the same ID.
fn postmaster(session: &Session) -> Result<Option<u32>, CheckError> {
    let backend = session.ask_one("SELECT pg_backend_pid()")?;
    let client = session.ask_one("SELECT coalesce('(' || inet_client_port() || ')', '[local]')")?;
    let title = fs::read_to_string(format!("/proc/{backend}/cmdline")).unwrap_or_default();
    Ok(backend.parse().ok().filter(|_| title.starts_with("postgres") && title.contains(&client)).and_then(cpu::parent))
}
