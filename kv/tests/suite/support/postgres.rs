//! Real PostgreSQL servers and poolers on Unix sockets. `initdb` runs once. Most tests share one server, each with its own role
//! and schema.

use std::io::Write;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use seriatim_kv::{Durability, PostgresStore};
use tokio_postgres::SimpleQueryMessage;

use super::wait_until;

/// PostgreSQL refuses to run as root, so root runs it as this user.
const NOBODY: u32 = 65_534;
/// Creates the data directory that all servers copy. Its `synchronous_commit` is one that a store has to override.
const INIT: &str = r#"
    "$1/initdb" -D template -U tester -A trust -E UTF8 --no-locale --no-sync --wal-segsize=1 >log 2>&1 || exit
    printf '%s\n' "listen_addresses=''" fsync=off synchronous_commit=off max_connections=200 shared_buffers=16MB \
        autovacuum=off >>template/postgresql.conf
    cp -R template data"#;
const POSTGRES: &str = r#""$1/postgres" -D data -k "$PWD""#;

/// A server or a pooler.
pub struct Server {
    directory: PathBuf,
    supervisor: Child,
}

/// A store in a schema of its own; `None` where PostgreSQL is not installed.
pub fn store() -> Option<PostgresStore> {
    let server = Server::shared()?;
    let address = format!("{}?options=-c%20search_path%3D{}", server.address("tester"), server.new_role());
    Some(PostgresStore::connect(&address, Durability::Process).unwrap())
}

impl Server {
    pub fn shared() -> Option<&'static Server> {
        static SERVER: OnceLock<Option<Server>> = OnceLock::new();
        let start = || {
            let programs = programs();
            if programs.is_none() {
                println!("skipped: PostgreSQL is not installed (Debian package postgresql)");
            }
            Some(Server::supervise(INIT, POSTGRES, "QUIT", &[&programs?]))
        };
        SERVER.get_or_init(start).as_ref()
    }

    /// A server for one test.
    pub fn start() -> Option<Server> {
        let shared = &Server::shared()?.directory;
        Some(Server::supervise(r#"cp -R "$2/template" data"#, POSTGRES, "QUIT", &[&programs()?, shared]))
    }

    /// A streaming hot standby of this server.
    pub fn standby(&self) -> Server {
        let copy = r#""$1/pg_basebackup" -h "$2" -U tester -D data -R -c fast --no-sync --no-manifest"#;
        Server::supervise(copy, POSTGRES, "QUIT", &[&programs().unwrap(), &self.directory])
    }

    /// PgBouncer in transaction mode. It rejects startup options, and wipes the session after every transaction.
    pub fn pooler(&self, role: &str) -> Option<Server> {
        self.pooler_with(role, "pool_mode=transaction default_pool_size=2 server_reset_query_always=1")
    }

    /// PgBouncer with these settings, separated by spaces.
    pub fn pooler_with(&self, role: &str, settings: &str) -> Option<Server> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let places = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
        let Some(program) = places.map(|place| place.join("pgbouncer")).find(|program| program.exists()) else {
            println!("skipped: PgBouncer is not installed (Debian package pgbouncer)");
            return None;
        };
        let configure = format!(
            r#"printf '"%s" ""\n' tester {role} >users
            printf '%s\n' '[databases]' "postgres=host=$2" '[pgbouncer]' "unix_socket_dir=$PWD" listen_port=5432 \
                auth_type=trust auth_file=users {settings} >ini"#,
        );
        Some(Server::supervise(&configure, r#""$1" ini"#, "KILL", &[&program, &self.directory]))
    }

    /// Runs `serve` until the pipe is closed, however this process ends. A line on the pipe names a signal, and restarts it.
    fn supervise(prepare: &str, serve: &str, stop: &str, arguments: &[&Path]) -> Server {
        let script = format!(
            r#"{prepare}
            while {serve} >>log 2>&1 & read -r signal; do kill -"$signal" $!; wait; done
            kill -{stop} $!; wait; rm -rf "$0""#
        );
        let directory = tempfile::tempdir().unwrap().keep();
        let mut command = Command::new("sh");
        command.args(["-c", &script]).arg(&directory).args(arguments).stdin(Stdio::piped());
        if rustix::process::geteuid().is_root() {
            chown(&directory, Some(NOBODY), Some(NOBODY)).unwrap();
            command.uid(NOBODY).gid(NOBODY);
        }
        // A separate process group keeps signals for the tests away from the server.
        let supervisor = command.process_group(0).current_dir(&directory).spawn().unwrap();
        let server = Server { directory, supervisor };
        wait_until("PostgreSQL answers", || server.query("SELECT 1").is_ok());
        server
    }

    /// Stops the server with `INT` (a clean shutdown) or `QUIT` (a crash), and waits until a new process answers.
    pub fn restart(&self, signal: &str) {
        let started = "SELECT pg_postmaster_start_time()";
        let before = self.run(started);
        writeln!(self.supervisor.stdin.as_ref().unwrap(), "{signal}").unwrap();
        wait_until("PostgreSQL has restarted", || self.query(started).is_ok_and(|now| now != before));
    }

    /// Changes a setting of the running server, also for open sessions.
    pub fn set(&self, setting: &str, value: &str) {
        self.run(&format!("ALTER SYSTEM SET {setting} = '{value}'"));
        self.run("SELECT pg_reload_conf()");
        wait_until("the setting is loaded", || self.run(&format!("SHOW {setting}")) == value);
    }

    /// Creates a role and a schema of the same name.
    pub fn new_role(&self) -> String {
        static ROLES: AtomicU32 = AtomicU32::new(0);
        let role = format!("test_{}", ROLES.fetch_add(1, Ordering::Relaxed));
        self.run(&format!("CREATE ROLE {role} LOGIN; CREATE SCHEMA AUTHORIZATION {role}"));
        role
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn host(&self) -> String {
        self.directory.display().to_string().replace('/', "%2F")
    }

    pub fn address(&self, role: &str) -> String {
        format!("postgres://{role}@{}/postgres", self.host())
    }

    pub fn store(&self, role: &str) -> PostgresStore {
        PostgresStore::connect(&self.address(role), Durability::Process).unwrap()
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    pub fn run(&self, sql: &str) -> String {
        self.query(sql).expect(sql)
    }

    /// Sends each line as a separate query on one new connection. Returns the first value of the last result.
    pub fn query(&self, sql: &str) -> Result<String, tokio_postgres::Error> {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (client, connection) = tokio_postgres::connect(&self.address("tester"), tokio_postgres::NoTls).await?;
            tokio::spawn(connection);
            let mut result = Vec::new();
            for line in sql.lines() {
                result = client.simple_query(line).await?;
            }
            let value = result.iter().find_map(|message| match message {
                SimpleQueryMessage::Row(row) => row.get(0),
                _ => None,
            });
            Ok(value.unwrap_or_default().to_owned())
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.log());
        }
        // This closes the pipe first.
        self.supervisor.wait().unwrap();
    }
}

/// Where its programs are: Debian has them beside each other by version, and not in the path.
fn programs() -> Option<PathBuf> {
    let of_path = std::env::var_os("PATH").unwrap_or_default();
    let of_versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut places: Vec<PathBuf> = of_versions.map(|version| version.path().join("bin")).collect();
    places.sort();
    let holds = |place: &Path| place.join("initdb").exists() && place.join("postgres").exists();
    places.into_iter().rev().chain(std::env::split_paths(&of_path)).find(|place| holds(place))
}
