//! A throw-away table server for a program's own tests.
//!
//! ```no_run
//! use seriatim_client::testing::TemporaryTables;
//!
//! let db = TemporaryTables::start()?;
//! db.put("accounts", "alice", "100")?;
//! # Ok::<(), seriatim_client::BoxError>(())
//! ```

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader};
use std::ops::Deref;
use std::process::{Child, Command, Stdio};

use crate::config::options::ClientOptions;
use crate::tables::Tables;

/// A client of an empty database on a server of its own. Dropping the value stops the server, which removes its data.
///
/// The server also stops if the test's process is killed.
#[derive(Debug)]
pub struct TemporaryTables {
    db: Tables,
    address: String,
    _server: Server,
}

impl TemporaryTables {
    /// Starts the program that the variable `SERIATIM_BIN` names, or else `seriatim` from the `PATH`.
    pub fn start() -> io::Result<TemporaryTables> {
        let program = std::env::var_os("SERIATIM_BIN").filter(|program| !program.is_empty());
        TemporaryTables::start_program(program.unwrap_or("seriatim".into()))
    }

    /// As [`TemporaryTables::start`], with the path of the `seriatim` binary.
    pub fn start_program(program: impl AsRef<OsStr>) -> io::Result<TemporaryTables> {
        let name = program.as_ref().display();
        let mut command = Command::new(&program);
        command.args(["tables", "serve", "--temporary"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut server = Server(command.spawn().map_err(|error| {
            let remedy = "install Seriatim so that `seriatim` is on the PATH, or set SERIATIM_BIN to the binary's path";
            io::Error::new(error.kind(), format!("cannot start {name}: {error}: {remedy}"))
        })?);
        let output = server.0.stdout.as_mut().expect("the output is piped");
        let address = BufReader::new(output).lines().next().ok_or_else(|| {
            io::Error::other(format!(
                "the throw-away server {name} has ended without an address: see its message on standard error"
            ))
        })??;
        let db = Tables::open(address.as_str(), ClientOptions::default()).map_err(io::Error::other)?;
        Ok(TemporaryTables { db, address, _server: server })
    }

    /// The server's address, for further clients and for the program under test.
    pub fn address(&self) -> &str {
        &self.address
    }
}

impl Deref for TemporaryTables {
    type Target = Tables;

    fn deref(&self) -> &Tables {
        &self.db
    }
}

impl Drop for TemporaryTables {
    fn drop(&mut self) {
        // Clones of the client would keep trying to reach the stopped server.
        self.db.close();
    }
}

#[derive(Debug)]
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // `wait` first closes the server's standard input, which makes the server stop.
        let _ = self.0.wait();
    }
}
