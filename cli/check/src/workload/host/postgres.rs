//! A schema in a PostgreSQL server.

use std::fs;
use std::time::Duration;

use seriatim_console::output::{chain, note};
use seriatim_kit::{Port, Supervised, TIMEOUT, postgres};
use tokio::runtime::{Builder, Runtime};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::error::{CheckError, asking, doing};
use crate::harness::cpu;
use crate::harness::run::Run;

/// PostgreSQL's defaults, where the kit has smaller values.
const SETTINGS: &str = "shared_buffers=128MB min_wal_size=80MB max_wal_size=1GB";
/// Connections beyond one for each caller.
const CONNECTIONS_SPARE: u16 = 100;
const TABLES: &str = "FROM pg_class WHERE relkind = 'r' AND relnamespace = current_schema()::regnamespace";

/// A connection that its caller's thread drives, so that a reply wakes no other thread.
pub struct Session {
    pub client: Client,
    pub runtime: Runtime,
}

impl Session {
    pub fn open(url: &str) -> Result<Session, CheckError> {
        // The parser's message may quote the password.
        let invalid = "invalid address of a store: use postgres://USER:PASSWORD@HOST:PORT/DATABASE";
        let mut config: Config = url.parse().map_err(|_| CheckError::Unsuitable(invalid.into()))?;
        let runtime = Builder::new_current_thread().enable_all().build().map_err(doing("start a runtime"))?;
        let connect = config.connect_timeout(Duration::from_secs(10)).connect(NoTls);
        let (client, connection) = runtime.block_on(connect).map_err(asking("connect to PostgreSQL"))?;
        runtime.spawn(connection);
        Ok(Session { client, runtime })
    }

    /// Runs statements, and returns the first column of their rows.
    pub fn ask(&self, statements: &str) -> Result<Vec<String>, CheckError> {
        let messages = self.runtime.block_on(self.client.simple_query(statements));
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
    /// With the schema as the search path.
    pub url: String,
    pub description: String,
    pub session: Session,
    schema: String,
    /// The parent of its processes, if they are on this machine.
    postmaster: Option<u32>,
    started: Option<(Supervised, Port)>,
}

impl PostgresHost {
    pub fn start(run: &Run, callers: u16) -> Result<PostgresHost, CheckError> {
        postgres::programs().ok_or(CheckError::Impossible("cannot find initdb and postgres: install PostgreSQL"))?;
        let port = Port::reserve().map_err(doing("reserve a port"))?;
        let (address, connections) = (port.address(), callers + CONNECTIONS_SPARE);
        let listen = format!(r#""listen_addresses='{}'" port={}"#, address.ip(), address.port());
        let settings = format!("{SETTINGS} max_connections={connections} {listen}");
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
        let url = with_search_path(url, &schema);
        let session = Session::open(&url)?;
        if session.ask_one("SHOW search_path")? != schema {
            let why = "the benchmark cannot keep to a schema of its own: connect to PostgreSQL without a pooler";
            return Err(CheckError::Unsuitable(why.into()));
        }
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

    pub fn bytes(&self) -> Result<u64, CheckError> {
        Ok(self.session.ask_one(&format!("SELECT sum(pg_total_relation_size(oid)) {TABLES}"))?.parse().unwrap_or(0))
    }

    /// Autovacuum would run in anybody's turn.
    pub fn take_over_vacuum(&self) -> Result<(), CheckError> {
        self.each_table(|table| format!("ALTER TABLE {table} SET (autovacuum_enabled = off)"))?;
        self.each_table(|table| format!("VACUUM ANALYZE {table}"))
    }

    pub fn vacuum(&self) -> Result<(), CheckError> {
        self.each_table(|table| format!("VACUUM {table}"))
    }

    fn each_table(&self, statement: fn(&str) -> String) -> Result<(), CheckError> {
        let tables = self.session.ask(&format!("SELECT oid::regclass {TABLES}"))?;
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

/// Adds to the address's own `options`, if it has any.
fn with_search_path(url: &str, schema: &str) -> String {
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let (options, mut others): (Vec<_>, Vec<_>) = query.split('&').partition(|pair| pair.starts_with("options="));
    let start = options.last().map_or("options=".into(), |given| format!("{given}%20"));
    let options = format!("{start}-csearch_path%3D{schema}");
    others.retain(|pair| !pair.is_empty());
    others.push(&options);
    format!("{base}?{}", others.join("&"))
}

/// A backend's title names its client, which tells it from a local process with the same ID.
fn postmaster(session: &Session) -> Result<Option<u32>, CheckError> {
    let backend = session.ask_one("SELECT pg_backend_pid()")?;
    let client = session.ask_one("SELECT coalesce('(' || inet_client_port() || ')', '[local]')")?;
    let title = fs::read_to_string(format!("/proc/{backend}/cmdline")).unwrap_or_default();
    Ok(backend.parse().ok().filter(|_| title.starts_with("postgres") && title.contains(&client)).and_then(cpu::parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_path_joins_the_given_options() {
        assert_eq!(with_search_path("postgres://h/d", "s"), "postgres://h/d?options=-csearch_path%3Ds");
        let joined = with_search_path("postgres://h/d?options=-cjit%3Doff&port=1", "s");
        assert_eq!(joined, "postgres://h/d?port=1&options=-cjit%3Doff%20-csearch_path%3Ds");
    }
}
