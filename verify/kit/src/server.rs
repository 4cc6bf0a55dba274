//! The launcher of `seriatim serve`.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::process::{Process, StartError};

/// Where a server listens.
#[derive(Clone, Debug)]
pub struct Ports {
    /// The address for clients.
    pub client: String,
    /// The address for the other members of a cluster.
    pub peers: Option<String>,
    /// The address of the admin port.
    pub admin: Option<String>,
}

impl Ports {
    /// Reads a ports file. `None` until the server has written it, which it does atomically.
    pub fn read(file: &Path) -> Option<Ports> {
        let ports: serde_json::Value = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
        let address = |key: &str| ports[key].as_str().map(str::to_owned);
        Some(Ports { client: address("client")?, peers: address("peers"), admin: address("admin") })
    }
}

/// Appends `--ports-file` to a command line of `seriatim serve`, runs it, and waits until the server listens.
pub fn serve(command: &mut Command, ports_file: &Path) -> Result<(Process, Ports), StartError> {
    match fs::remove_file(ports_file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    let mut process = Process::spawn(command.arg("--ports-file").arg(ports_file))?;
    let ports = process.ready(|| Ports::read(ports_file))?;
    Ok((process, ports))
}
