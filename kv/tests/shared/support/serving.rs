//! The sequencers that ship, each started for one test: embedded in this process, and a server on a port of its own.

use std::net::SocketAddr;
use std::path::Path;
use std::thread::{self, JoinHandle};

use seriatim_client::{Client, ClientOptions};
use seriatim_kit::Port;
use seriatim_net::{Embedded, Options, Server, ServerOptions, Stop, StorageKind};

/// Settings that take less memory.
pub fn small() -> Options {
    let mut options = Options::default();
    options.limits.conflict_index_bytes = 1 << 20;
    options
}

pub fn embedded() -> Embedded {
    Embedded::in_memory(&small()).unwrap()
}

/// A server that remembers nothing, until it is dropped.
pub struct Serving {
    /// It refuses connections after a stop.
    port: Port,
    stop: Stop,
    running: Option<JoinHandle<()>>,
}

impl Serving {
    pub fn start() -> Serving {
        Serving::with(small())
    }

    pub fn with(pipeline: Options) -> Serving {
        let port = Port::reserve().unwrap();
        let (stop, running) = run(StorageKind::Memory, pipeline, &port);
        Serving { port, stop, running }
    }

    /// Stops it, and serves a data directory on the same port.
    pub fn replace(&mut self, directory: &Path) {
        self.stop();
        (self.stop, self.running) = run(StorageKind::Disk(directory.to_owned()), small(), &self.port);
    }

    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }

    pub fn client(&self) -> Client {
        // Calls to a stopped server fail well before their deadline.
        let options = ClientOptions { attempts_max: 8, ..ClientOptions::default() };
        Client::connect(self.address(), options).unwrap()
    }

    /// Stops it and waits until it has.
    pub fn stop(&mut self) {
        self.stop.stop();
        if let Some(running) = self.running.take() {
            running.join().unwrap();
        }
    }
}

fn run(storage: StorageKind, pipeline: Options, port: &Port) -> (Stop, Option<JoinHandle<()>>) {
    let server =
        Server::start(ServerOptions { pipeline, listen: port.address(), ..ServerOptions::new(storage) }).unwrap();
    (server.stop_handle(), Some(thread::spawn(move || server.run().unwrap())))
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.stop();
    }
}
