//! Real PostgreSQL servers and poolers on Unix sockets. `initdb` runs once. Most tests share one server, each with its own role
//! and schema.

use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use seriatim_kit::{Certificates, Script, Supervised, installed, postgres, wait_until};
use seriatim_kv::{Durability, PostgresStore};
use tokio_postgres::SimpleQueryMessage;

/// This `synchronous_commit` is one that a store has to override.
const SETTINGS: &str = "fsync=off synchronous_commit=off max_connections=200 autovacuum=off";

/// A server or a pooler.
pub struct Server(Supervised);

/// A store in a schema of its own.
pub fn store() -> PostgresStore {
    let server = Server::shared();
    let address = format!("{}?options=-c%20search_path%3D{}", server.address("tester"), server.new_role());
    PostgresStore::connect(&address, Durability::Process).unwrap()
}

impl Server {
    pub fn shared() -> &'static Server {
        static SERVER: OnceLock<Server> = OnceLock::new();
        SERVER.get_or_init(|| Server::answering(postgres::start(SETTINGS, None)))
    }

    /// A server for one test.
    pub fn start() -> Server {
        Server::answering(postgres::start_like(&Server::shared().0))
    }

    /// A server for one test that also listens on a port, with TLS and these lines of `pg_hba.conf`.
    pub fn with_tls(port: u16, certificates: &Certificates, rules: &str) -> Server {
        Server::answering(postgres::start_with_tls(&Server::shared().0, port, certificates, rules))
    }

    /// A streaming hot standby of this server.
    pub fn standby(&self) -> Server {
        Server::answering(postgres::start_standby(&self.0))
    }

    /// PgBouncer in transaction mode. It rejects startup options, and wipes the session after every transaction.
    pub fn pooler(&self, role: &str) -> Server {
        self.pooler_with(role, "pool_mode=transaction default_pool_size=2 server_reset_query_always=1")
    }

    /// PgBouncer with these settings, separated by spaces.
    pub fn pooler_with(&self, role: &str, settings: &str) -> Server {
        let arguments = &[&installed("pgbouncer", "pgbouncer"), self.directory()];
        let prepare = &format!(
            r#"printf '"%s" ""\n' tester {role} >users
            printf '%s\n' '[databases]' "postgres=host=$2" '[pgbouncer]' "unix_socket_dir=$PWD" listen_port=5432 \
                auth_type=trust auth_file=users {settings} >ini"#,
        );
        let script = Script { prepare, serve: r#""$1" ini"#, stop: "KILL", arguments, refuses_root: true };
        Server::answering(Supervised::start(&script, None))
    }

    fn answering(started: io::Result<Supervised>) -> Server {
        let server = Server(started.unwrap());
        wait_until("PostgreSQL answers", || server.query("SELECT 1").is_ok());
        server
    }

    /// Stops the server with `INT` (a clean shutdown) or `QUIT` (a crash), and waits until a new process answers.
    pub fn restart(&self, signal: &str) {
        self.0.restart(signal).unwrap();
        wait_until("PostgreSQL has restarted", || self.query("SELECT 1").is_ok());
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
        self.0.directory()
    }

    pub fn host(&self) -> String {
        postgres::host(&self.0)
    }

    pub fn address(&self, role: &str) -> String {
        postgres::address(&self.0, role)
    }

    pub fn store(&self, role: &str) -> PostgresStore {
        PostgresStore::connect(&self.address(role), Durability::Process).unwrap()
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory().join("log")).unwrap_or_default()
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
    }
}
