//! The logins of a store whose password is rotated while the program runs.
//!
//! An operator changes the password both on the server and in the file that lists the stores' addresses, in either
//! order. The nodes of a cluster are changed one by one. So each new connection first tries the login that the file has
//! now, and then the most recent earlier login that has worked.
//!
//! The state has no lock, because a lock could stay held in a forked child. The state is only a hint: a race between
//! two threads costs at most one failed login.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;

use super::connections::{Failure, Fault};
use super::partitions::AddressSource;

/// The parsed address of a store, which includes a user and a password.
pub(super) trait HasLogin: Sized {
    /// Parses `text` as a newer form of this address. Returns `None` if the text is invalid or names another store, so
    /// that a password is never sent to a server that it is not meant for.
    fn of_same_store(&self, text: &str) -> Option<Self>;

    fn has_same_login(&self, other: &Self) -> bool;
}

/// The logins that a new connection to one store tries. `A` is the driver's type of address.
pub(super) struct Logins<A> {
    /// Reads the store's current address, which may have a new password. Until this is set, the first login stays in
    /// use.
    source: Arc<OnceLock<AddressSource>>,
    known: ArcSwap<Known<A>>,
}

struct Known<A> {
    newest: Arc<A>,
    /// Whether a server has accepted the login in `newest`. Relaxed ordering is enough, because the flag guards no
    /// other memory.
    has_worked: AtomicBool,
    /// The most recent login before `newest` that a server has accepted. It is tried if `newest` fails.
    previous: Option<Arc<A>>,
}

impl<A: HasLogin> Logins<A> {
    pub fn new(first: Arc<A>) -> Logins<A> {
        let known = Known { newest: first, has_worked: AtomicBool::new(false), previous: None };
        Logins { source: Arc::default(), known: ArcSwap::from_pointee(known) }
    }

    /// Creates separate logins for servers that may have other passwords, such as the Sentinels of a Redis store. The
    /// new logins read the same source of addresses, but keep their own record of which login has worked.
    #[cfg(feature = "redis")]
    pub fn for_other_servers(&self) -> Logins<A> {
        Logins { source: Arc::clone(&self.source), ..Logins::new(Arc::clone(&self.known.load().newest)) }
    }

    /// Whether a failed login is followed by an attempt with an earlier login.
    #[cfg(feature = "redis")]
    pub fn has_fallback(&self) -> bool {
        self.known.load().previous.is_some()
    }

    /// Makes each later connection read its login from `source`. Only the first call has an effect.
    pub fn follow(&self, source: AddressSource) {
        self.source.get_or_init(|| source);
    }

    /// Calls `log_in` with the newest login. If that fails other than by a timeout, calls it again with the previous
    /// login that has worked. If both fail, returns the failure of the newest login.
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

    /// Reads the store's address from the source, and records its login as the newest if it has changed. If the source
    /// cannot be read, perhaps because the file is being written, the newest and the previous login stay as they are.
    fn renew(&self) -> Arc<Known<A>> {
        let known = self.known.load_full();
        let text = self.source.get().and_then(|source| source());
        let listed = text.and_then(|text| known.newest.of_same_store(&text));
        let Some(newest) = listed.filter(|listed| !listed.has_same_login(&known.newest)) else { return known };
        let has_worked = known.has_worked.load(Ordering::Relaxed);
        let previous = if has_worked { Some(Arc::clone(&known.newest)) } else { known.previous.clone() };
        let renewed = Arc::new(Known { newest: Arc::new(newest), has_worked: AtomicBool::new(false), previous });
        self.known.store(Arc::clone(&renewed));
        renewed
    }
}
