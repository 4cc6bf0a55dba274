//! The logins of a store whose password is rotated while the program runs.
//!
//! The stores file and the server are changed in either order, and the nodes of a cluster one by one. So each new connection tries
//! the login that the file has now, and then the last other one that has worked.
//!
//! The state is a hint without a lock, which could stay held in a forked child. A race costs at most one failed login.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;

use super::connections::{Failure, Fault};
use super::partitions::AddressSource;

/// The parsed address of a store.
pub(super) trait HasLogin: Sized {
    /// The address in `text`, unless it is invalid or names another store. No password is sent to a server that it is not meant for.
    fn of_same_store(&self, text: &str) -> Option<Self>;

    fn has_same_login(&self, other: &Self) -> bool;
}

pub(super) struct Logins<A> {
    source: Arc<OnceLock<AddressSource>>,
    known: ArcSwap<Known<A>>,
}

struct Known<A> {
    newest: Arc<A>,
    /// Whether a server has accepted `newest`. Relaxed: it guards no other memory.
    has_worked: AtomicBool,
    previous: Option<Arc<A>>,
}

impl<A: HasLogin> Logins<A> {
    pub fn new(first: Arc<A>) -> Logins<A> {
        let known = Known { newest: first, has_worked: AtomicBool::new(false), previous: None };
        Logins { source: Arc::default(), known: ArcSwap::from_pointee(known) }
    }

    /// The logins for servers with other passwords.
    /// They follow the same source, and keep their own record of what has worked.
    #[cfg(feature = "redis")]
    pub fn for_other_servers(&self) -> Logins<A> {
        Logins { source: Arc::clone(&self.source), ..Logins::new(Arc::clone(&self.known.load().newest)) }
    }

    /// Whether a failed login is followed by an attempt with an earlier login.
    #[cfg(feature = "redis")]
    pub fn has_fallback(&self) -> bool {
        self.known.load().previous.is_some()
    }

    /// Takes later logins from `source`. Only the first call has an effect.
    pub fn follow(&self, source: AddressSource) {
        self.source.get_or_init(|| source);
    }

    /// Returns the first success of `log_in`, or else its failure with the newest login.
    pub fn attempt<T>(&self, mut log_in: impl FnMut(&A) -> Result<T, Failure>) -> Result<T, Failure> {
        let known = self.renew();
        let failure = match log_in(&known.newest) {
            Ok(done) => {
                known.has_worked.store(true, Ordering::Relaxed);
                return Ok(done);
            }
            Err(failure) => failure,
        };
        match &known.previous {
            Some(previous) if failure.fault != Fault::TimedOut => log_in(previous).map_err(|_| failure),
            _ => Err(failure),
        }
    }

    /// A source that cannot be read, perhaps because it is being written, changes nothing.
    fn renew(&self) -> Arc<Known<A>> {
        let known = self.known.load_full();
        let text = self.source.get().and_then(|source| source());
        let listed = text.and_then(|text| known.newest.of_same_store(&text));
        let Some(newest) = listed.filter(|listed| !listed.has_same_login(&known.newest)) else { return known };
        let previous = match known.has_worked.load(Ordering::Relaxed) {
            true => Some(Arc::clone(&known.newest)),
            false => known.previous.clone(),
        };
        let renewed = Arc::new(Known { newest: Arc::new(newest), has_worked: AtomicBool::new(false), previous });
        self.known.store(Arc::clone(&renewed));
        renewed
    }
}
