//! The pool of one process's connections to a store: the idle connections, and a queue of the callers that wait because
//! the limit of connections is reached.
//!
//! A caller needs a *lease*, which is the right to one connection, before it takes or opens a connection. It returns
//! the connection before it returns the lease. So there are never more connections than the limit. A returned lease
//! goes straight to the caller that has waited longest.
//!
//! A forked child starts a pool of its own, and never touches its parent's pool. The parent's lock may have been held
//! during the fork, and dropping a connection could remove its socket from the parent's epoll set.

use std::collections::VecDeque;
use std::mem;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;

use crate::fork::process_id;
use crate::lock;

/// The time for which a pool with a limit keeps an idle connection beyond the `spare_max` that always stay open. It is
/// also the time for which the pool's limit stays lowered after the server has refused a connection as one too many.
const HOLD: Duration = Duration::from_secs(10);

pub(super) struct Idle<C> {
    pub connection: C,
    pub since: Instant,
}

pub(super) struct Pool<C> {
    own: ArcSwap<OfProcess<C>>,
    /// The number of idle connections that stay open however long they are unused.
    spare_max: usize,
    /// The maximum number of connections that callers may use at once. `None` means no limit.
    pub limit: Option<usize>,
}

/// The state of a pool together with the process that owns it. A forked child sees a foreign `pid`, and starts with a
/// new state.
struct OfProcess<C> {
    pid: u32,
    state: Mutex<State<C>>,
}

struct State<C> {
    /// The idle connections. The most recently used connection is at the back and is taken first, so that surplus
    /// connections grow old at the front and can be closed.
    idle: VecDeque<Idle<C>>,
    /// The number of leases (rights to use one connection) that callers hold now.
    leases: usize,
    /// The callers that wait for a lease, oldest first. A message on a caller's channel hands it a lease.
    waiting: VecDeque<SyncSender<()>>,
    /// A temporary limit, which replaces the configured limit after the server has refused a connection as one too
    /// many.
    lowered: Option<LoweredLimit>,
    /// Set when the server refused a connection while the pool had no other. Such a server is more likely down than
    /// full, so the lowered limit is lifted as soon as the server answers again.
    is_shut_out: bool,
    /// How often a working connection was returned to the pool. A waiting caller watches this counter to see whether
    /// the queue still moves.
    returns: u64,
}

/// A limit of connections that holds for [`HOLD`] after `since`.
#[derive(Clone, Copy)]
struct LoweredLimit {
    connections: usize,
    since: Instant,
}

/// The right to use one connection of a pool. Dropping the lease passes it on to the next waiting caller.
pub(super) struct Lease<'a, C> {
    pool: &'a Pool<C>,
    own: Arc<OfProcess<C>>,
}

impl<C> OfProcess<C> {
    fn new() -> Arc<OfProcess<C>> {
        let state = State {
            idle: VecDeque::new(),
            leases: 0,
            waiting: VecDeque::new(),
            lowered: None,
            is_shut_out: false,
            returns: 0,
        };
        Arc::new(OfProcess { pid: process_id(), state: Mutex::new(state) })
    }

    /// Locks the state. Only a failed allocation can panic under this lock, so a poisoned lock is safe to use.
    fn lock(&self) -> MutexGuard<'_, State<C>> {
        lock(&self.state)
    }
}

impl<C> State<C> {
    fn has_room(&mut self, limit: Option<usize>) -> bool {
        self.lowered.take_if(|lowered| lowered.since.elapsed() > HOLD);
        let limit = self.lowered.map(|lowered| lowered.connections).or(limit);
        limit.is_none_or(|limit| self.leases < limit)
    }

    fn note_return(&mut self) {
        self.returns += 1;
        if mem::take(&mut self.is_shut_out) {
            self.lowered = None;
        }
    }
}

impl<C> Pool<C> {
    pub fn new(spare_max: usize) -> Pool<C> {
        Pool { own: ArcSwap::new(OfProcess::new()), spare_max, limit: None }
    }

    /// Returns this process's state of the pool. In a forked child, the first call replaces the parent's state and
    /// leaks it, so that the parent's connections are never closed by the child.
    fn own(&self) -> Arc<OfProcess<C>> {
        let found = self.own.load_full();
        if found.pid == process_id() {
            return found;
        }
        self.own.compare_and_swap(&found, OfProcess::new());
        mem::forget(found);
        self.own.load_full()
    }

    /// Takes a lease, which is the right to use one connection, and waits in the queue if the limit is reached. The
    /// wait lasts as long as other callers keep returning connections. Returns `None` once no connection has been
    /// returned for the time `patience`.
    pub fn lease(&self, patience: Duration) -> Option<Lease<'_, C>> {
        let own = self.own();
        let mut state = own.lock();
        if state.waiting.is_empty() && state.has_room(self.limit) {
            state.leases += 1;
            drop(state);
        } else {
            let (sender, turn) = sync_channel(1);
            state.waiting.push_back(sender);
            let mut returns = state.returns;
            drop(state);
            while turn.recv_timeout(patience).is_err() {
                let state = own.lock();
                if turn.try_recv().is_ok() {
                    break;
                }
                if state.returns == returns {
                    // The caller gives up. It closes its channel while it holds the lock, so that no other thread can
                    // send it a lease, which would be lost.
                    drop(turn);
                    return None;
                }
                returns = state.returns;
            }
        }
        Some(Lease { pool: self, own })
    }

    pub fn take(&self) -> Option<Idle<C>> {
        self.own().lock().idle.pop_back()
    }

    /// Returns a working connection to the pool, and closes the oldest idle connections if the pool has more than it
    /// needs.
    pub fn keep(&self, connection: C) {
        let since = Instant::now();
        let own = self.own();
        let mut state = own.lock();
        state.note_return();
        state.idle.push_back(Idle { connection, since });
        let beyond_spare = state.idle.iter().take(state.idle.len().saturating_sub(self.spare_max));
        let unneeded = beyond_spare.take_while(|idle| self.limit.is_none() || since - idle.since > HOLD).count();
        let over_limit = state.lowered.map_or(0, |lowered| state.idle.len().saturating_sub(lowered.connections));
        let surplus: Vec<_> = state.idle.drain(..unneeded.max(over_limit)).collect();
        // Closing a connection takes a system call, so the lock is released first.
        drop(state);
        drop(surplus);
    }

    /// Closes the idle connections.
    pub fn clear(&self) {
        let idle = mem::take(&mut self.own().lock().idle);
        drop(idle);
    }

    /// Pretends that the oldest idle connection has been idle for `by` longer.
    #[cfg(test)]
    pub fn age(&self, by: Duration) {
        self.own().lock().idle[0].since -= by;
    }
}

impl<C> Drop for Pool<C> {
    fn drop(&mut self) {
        // In a forked child, this call leaks the parent's state, so that dropping the pool does not close the parent's
        // connections.
        self.own();
    }
}

impl<C> Lease<'_, C> {
    /// Reacts to a server that has refused a new connection as one too many. For a while, the limit becomes three
    /// quarters of the connections that the pool has apart from this lease, which leaves some connections to the
    /// server's other clients. Returns false if the pool has no other connection, so that waiting is pointless.
    pub fn lower_limit(&self) -> bool {
        let mut state = self.own.lock();
        let others = (state.leases - 1 + state.idle.len()).min(self.pool.limit.unwrap_or(usize::MAX));
        state.is_shut_out = others == 0;
        if others > 0 {
            state.lowered = Some(LoweredLimit { connections: others - others / 4, since: Instant::now() });
        }
        others > 0
    }

    /// Records that a request has succeeded, so that waiting callers see the queue move and do not give up. A Redis
    /// Cluster needs this: it takes its leases from one pool, but returns its connections to the pools of the nodes.
    #[cfg(feature = "redis")]
    pub fn note_answer(&self) {
        self.own.lock().note_return();
    }
}

impl<C> Drop for Lease<'_, C> {
    fn drop(&mut self) {
        let mut state = self.own.lock();
        state.leases -= 1;
        while state.has_room(self.pool.limit)
            && let Some(next) = state.waiting.pop_front()
        {
            // Sending fails if that caller has given up waiting.
            if next.send(()).is_ok() {
                state.leases += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn limited<C>(limit: usize, first: C) -> Pool<C> {
        let mut pool = Pool::new(1);
        pool.keep(first);
        pool.limit = Some(limit);
        pool
    }

    #[test]
    fn waiting_callers_are_served_in_order() {
        let pool = limited(1, ());
        let order = Mutex::new(Vec::new());
        let first = pool.lease(LONG).unwrap();
        thread::scope(|scope| {
            for caller in 0..5 {
                let (pool, order) = (&pool, &order);
                scope.spawn(move || pool.lease(LONG).map(|_lease| order.lock().unwrap().push(caller)).is_some());
                seriatim_kit::wait_until("the caller waits", || pool.own().lock().waiting.len() > caller);
            }
            drop(first);
            pool.lease(LONG).map(|_lease| order.lock().unwrap().push(5)).unwrap();
        });
        assert_eq!(*order.lock().unwrap(), [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn caller_that_gave_up_takes_no_lease_with_it() {
        let pool = limited(1, ());
        let first = pool.lease(LONG).unwrap();
        assert!(pool.lease(Duration::ZERO).is_none());
        drop(first);
        assert!(pool.lease(Duration::ZERO).is_some());
    }

    #[test]
    fn full_server_lowers_the_limit_for_a_while() {
        let pool = limited(3, ());
        let first = pool.lease(LONG).unwrap();
        pool.take().unwrap();
        assert!(!first.lower_limit());
        assert!(pool.lease(LONG).unwrap().lower_limit());
        assert!(pool.lease(Duration::ZERO).is_none());
        pool.own().lock().lowered.as_mut().unwrap().since -= 2 * HOLD;
        drop(first);
        assert!([(); 3].map(|()| pool.lease(Duration::ZERO)).iter().all(Option::is_some));
    }

    #[test]
    fn full_server_gets_a_quarter_of_the_connections_back() {
        let pool = limited(100, 0);
        for connection in 1..8 {
            pool.keep(connection);
        }
        assert!(pool.lease(LONG).unwrap().lower_limit());
        pool.keep(pool.take().unwrap().connection);
        assert_eq!(std::iter::from_fn(|| pool.take()).count(), 6);
    }

    #[test]
    fn limit_is_restored_when_an_outage_ends() {
        let pool = limited(3, ());
        pool.take().unwrap();
        let last = pool.lease(LONG).unwrap();
        assert!(pool.lease(LONG).unwrap().lower_limit());
        assert!(!last.lower_limit());
        pool.keep(());
        assert!(pool.lease(Duration::ZERO).is_some());
    }

    #[test]
    fn surplus_connections_are_closed_once_they_are_old() {
        let pool = limited(3, 0);
        pool.keep(1);
        pool.age(2 * HOLD);
        pool.keep(2);
        assert_eq!(std::iter::from_fn(|| pool.take()).map(|idle| idle.connection).collect::<Vec<_>>(), [2, 1]);
    }

    #[test]
    fn inherited_connection_is_neither_used_nor_closed() {
        let first = Arc::new(());
        let [used, dropped] = [(); 2].map(|()| {
            let pool = limited(1, first.clone());
            let mut parent = Arc::into_inner(pool.own.swap(OfProcess::new())).unwrap();
            parent.pid += 1;
            pool.own.store(Arc::new(parent));
            pool
        });
        let parent = used.own.load_full();
        let locked_during_fork = parent.lock();
        assert!(used.lease(Duration::ZERO).is_some() && used.take().is_none());
        drop(locked_during_fork);
        drop((parent, used, dropped));
        assert_eq!(Arc::strong_count(&first), 3);
    }
}
