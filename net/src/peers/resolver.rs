//! DNS lookups on background threads, because the system resolver can block for seconds.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use mio::Waker;

/// Maximum number of concurrent lookups. Those for removed members may linger.
const LOOKUPS_MAX: usize = 16;

/// A name and its addresses, which are empty if the lookup failed.
type Answer = (String, Vec<SocketAddr>);

/// The lookups in progress.
pub(super) struct Resolver {
    answers: (Sender<Answer>, Receiver<Answer>),
    /// Number of outstanding lookups.
    asked: usize,
    /// Woken for each result.
    waker: Arc<Waker>,
}

impl Resolver {
    pub fn new(waker: Arc<Waker>) -> Resolver {
        Resolver { answers: mpsc::channel(), asked: 0, waker }
    }

    /// Starts resolving a `host:port`. Returns false if no lookup can be started now.
    pub fn ask(&mut self, address: &str) -> bool {
        if self.asked == LOOKUPS_MAX {
            return false;
        }
        let (address, answer, waker) = (address.to_owned(), self.answers.0.clone(), self.waker.clone());
        let look_up = move || {
            let found = address.to_socket_addrs().map_or_else(|_: io::Error| Vec::new(), Iterator::collect);
            // The resolver may have been dropped.
            if answer.send((address, found)).is_ok() {
                let _ = waker.wake();
            }
        };
        let started = thread::Builder::new().name("peer-name".to_owned()).spawn(look_up).is_ok();
        self.asked += usize::from(started);
        started
    }

    pub fn answer(&mut self) -> Option<Answer> {
        let answer = self.answers.1.try_recv().ok()?;
        self.asked -= 1;
        Some(answer)
    }
}
