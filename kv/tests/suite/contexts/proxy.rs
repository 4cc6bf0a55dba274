//! A TCP proxy that injects faults between client and server.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

/// The fault for the next message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Fault {
    #[default]
    None,
    /// The next request is lost, and its connection with it.
    LoseRequest,
    /// The next reply is lost, and its connection with it: the server has done what it was asked.
    LoseReply,
    /// As `LoseReply`, then `Cut` until the proxy is repaired.
    LoseReplyThenCut,
    /// All traffic is dropped.
    Cut,
}

/// A handle to a running proxy.
#[derive(Clone)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    fault: Mutex<Fault>,
    connections: AtomicUsize,
    requests: AtomicUsize,
}

impl Proxy {
    pub fn to(server: SocketAddr) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy { address: listener.local_addr().unwrap(), shared: Arc::default() };
        let shared = Arc::clone(&proxy.shared);
        thread::spawn(move || {
            for client in listener.incoming() {
                let client = client.unwrap();
                if *shared.fault.lock().unwrap() == Fault::Cut {
                    continue;
                }
                shared.connections.fetch_add(1, Ordering::SeqCst);
                let Ok(server) = TcpStream::connect(server) else { continue };
                let ends = [client, server];
                let other_way = [ends[1].try_clone().unwrap(), ends[0].try_clone().unwrap()];
                for (way, [from, to]) in [(Way::Requests, ends), (Way::Replies, other_way)] {
                    let shared = Arc::clone(&shared);
                    thread::spawn(move || shared.carry(way, from, to));
                }
            }
        });
        proxy
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn fault(&self, fault: Fault) {
        *self.shared.fault.lock().unwrap() = fault;
    }

    pub fn repair(&self) {
        self.fault(Fault::None);
    }

    /// Connections that were made so far.
    pub fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::SeqCst)
    }

    /// The number of reads from clients. With a single caller, each is one request.
    pub fn requests(&self) -> usize {
        self.shared.requests.load(Ordering::SeqCst)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Requests,
    Replies,
}

impl Shared {
    fn carry(&self, way: Way, mut from: TcpStream, mut to: TcpStream) {
        let mut bytes = [0; 1 << 16];
        loop {
            let len = from.read(&mut bytes).unwrap_or(0);
            if len > 0 && way == Way::Requests {
                self.requests.fetch_add(1, Ordering::SeqCst);
            }
            if len == 0 || self.is_lost(way) || to.write_all(&bytes[..len]).is_err() {
                // Close both sides; either may be closed already.
                let _ = from.shutdown(Shutdown::Both);
                let _ = to.shutdown(Shutdown::Both);
                return;
            }
        }
    }

    /// True if this message is to be dropped. Each fault except `Cut` happens once.
    fn is_lost(&self, way: Way) -> bool {
        let mut fault = self.fault.lock().unwrap();
        let next = match (*fault, way) {
            (Fault::LoseRequest, Way::Requests) | (Fault::LoseReply, Way::Replies) => Fault::None,
            (Fault::LoseReplyThenCut, Way::Replies) | (Fault::Cut, _) => Fault::Cut,
            _ => return false,
        };
        *fault = next;
        true
    }
}
