//! Names of hosts, looked up on threads of their own: the system's resolver may take seconds, and says nothing
//! meanwhile.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use mio::Waker;

/// Look-ups at a time: those of members that have left may hang on for a while.
const LOOKUPS_MAX: usize = 16;

/// The addresses of a name; none if there are none.
type Answer = (String, Vec<SocketAddr>);

/// See the head of this file.
pub(super) struct Names {
    answers: (Sender<Answer>, Receiver<Answer>),
    /// How many are still to come.
    asked: usize,
    /// Told of each answer.
    waker: Arc<Waker>,
}

impl Names {
    pub fn new(waker: Arc<Waker>) -> Names {
        Names { answers: mpsc::channel(), asked: 0, waker }
    }

    /// Looks a `host:port` up; false if that cannot be done now.
    pub fn ask(&mut self, address: &str) -> bool {
        if self.asked == LOOKUPS_MAX {
            return false;
        }
        let (address, answer, waker) = (address.to_owned(), self.answers.0.clone(), self.waker.clone());
        let look_up = move || {
            let found = address.to_socket_addrs().map_or_else(|_: io::Error| Vec::new(), Iterator::collect);
            // Nobody may be left to hear it.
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
