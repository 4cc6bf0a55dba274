//! Values and clients for the tests against a scripted server.

use std::sync::atomic::{AtomicU64, Ordering};

use seriatim_client::{AsyncClient, Client, ClientOptions};
use seriatim_core::{BeginOptions, ChangeSet, InvalidCause, Kind, Status};
use seriatim_kit::{ScriptedServer, Verdict};
use seriatim_wire::{Op, Request};
use tokio::runtime::Runtime;

pub const SHORT: BeginOptions = BeginOptions { kind: Kind::Short, timeout_ms: None, deferred: false, detached: false };
pub const DEFERRED: BeginOptions = BeginOptions { deferred: true, ..SHORT };
pub const ASKED: Status = Status::Invalid(InvalidCause::Asked);

/// A write of a new key.
pub fn changes() -> ChangeSet {
    static KEYS: AtomicU64 = AtomicU64::new(0);
    ChangeSet::of_writes([KEYS.fetch_add(1, Ordering::Relaxed).to_le_bytes().as_slice()])
}

pub fn connect(server: &ScriptedServer) -> Client {
    connect_with(server, ClientOptions::default())
}

pub fn connect_with(server: &ScriptedServer, options: ClientOptions) -> Client {
    Client::connect(server.address(), options).unwrap()
}

/// A new server and its client.
pub fn connected() -> (ScriptedServer, Client) {
    connected_with(ClientOptions::default())
}

pub fn connected_with(options: ClientOptions) -> (ScriptedServer, Client) {
    let server = ScriptedServer::tcp();
    let client = connect_with(&server, options);
    (server, client)
}

/// A new server, its async client, and a runtime.
pub fn connected_async() -> (ScriptedServer, AsyncClient, Runtime) {
    let (server, runtime) = (ScriptedServer::tcp(), Runtime::new().unwrap());
    let client = runtime.block_on(AsyncClient::connect(server.address(), ClientOptions::default())).unwrap();
    (server, client, runtime)
}

/// A server that loses one in `odds` requests, and as many replies. It executes `repeats` in `odds` commits twice.
pub fn lossy(seed: u64, odds: u32, repeats: u32) -> ScriptedServer {
    let (server, mut random) = (ScriptedServer::tcp(), fastrand::Rng::with_seed(seed));
    server.script_all(move |call| match (call.op, random.u32(..odds)) {
        (Op::Hello, _) => Verdict::Serve,
        (_, 0) => Verdict::Close,
        (_, 1) => Verdict::ServeAndClose,
        (Op::Commit, drawn) if drawn < 2 + repeats => {
            call.serve_without_reply();
            Verdict::Serve
        }
        _ => Verdict::Serve,
    });
    server
}

/// The number of transactions in each frame of begins.
pub fn begin_sizes(server: &ScriptedServer) -> Vec<usize> {
    server.requests(|request| if let Request::Begin(begin) = request { Some(begin.count as usize) } else { None })
}

/// The number of transactions in each frame of commits.
pub fn commit_sizes(server: &ScriptedServer) -> Vec<usize> {
    server.requests(|request| if let Request::Commit(items) = request { Some(items.count()) } else { None })
}
