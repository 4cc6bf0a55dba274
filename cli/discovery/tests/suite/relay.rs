//! A TCP relay between an announcer and the tests' ZooKeeper, which injects faults.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// ZooKeeper's request to end the session: length, request number and operation.
const CLOSE_SESSION: [i32; 3] = [8, i32::MAX, -11];

#[derive(Clone, Copy)]
pub enum Mode {
    Forward(SocketAddr),
    /// Closes each new connection.
    Refuse,
    /// Keeps connections open, and discards their bytes.
    Hang,
}

struct State {
    mode: Mode,
    /// The newest connection to ZooKeeper.
    upstream: Option<TcpStream>,
}

pub struct Relay {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Relay {
    pub fn start(mode: Mode) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = Arc::new(Mutex::new(State { mode, upstream: None }));
        let relay = Relay { address: listener.local_addr().unwrap(), state: state.clone() };
        thread::spawn(move || listener.incoming().flatten().for_each(|client| accept(client, &state)));
        relay
    }

    pub fn set(&self, mode: Mode) {
        self.state.lock().unwrap().mode = mode;
    }

    /// Ends the session without the client's knowledge. It learns of that as of an expiry, but 10 s sooner.
    pub fn expire_session(&self) {
        let request = CLOSE_SESSION.map(i32::to_be_bytes).concat();
        self.state.lock().unwrap().upstream.as_ref().unwrap().write_all(&request).unwrap();
    }
}

fn accept(mut client: TcpStream, state: &Arc<Mutex<State>>) {
    let mode = state.lock().unwrap().mode;
    match mode {
        Mode::Refuse => {}
        Mode::Hang => _ = thread::spawn(move || client.read_to_end(&mut Vec::new())),
        Mode::Forward(address) => {
            let Ok(upstream) = TcpStream::connect(address) else { return };
            state.lock().unwrap().upstream = Some(upstream.try_clone().unwrap());
            copy(client.try_clone().unwrap(), upstream.try_clone().unwrap(), state.clone());
            copy(upstream, client, state.clone());
        }
    }
}

fn copy(mut from: TcpStream, mut to: TcpStream, state: Arc<Mutex<State>>) {
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let state = state.lock().unwrap();
            if !matches!(state.mode, Mode::Hang) && to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
