//! The connections of a store in one process: those that are idle, and a queue for callers beyond the limit.
//!
//! A caller needs a *lease* before it takes or opens a connection, and returns the connection before the lease. So there are never more
//! connections than the limit. A lease goes straight to the caller that has waited longest.
//!
//! A forked child starts a pool of its own and never touches its parent's: the lock may be held, and dropping a connection could remove
//! its socket from the parent's epoll set.

use std::collections::VecDeque;
use std::mem;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;

use crate::db::fork::process_id;

/// How long a pool with a limit keeps a connection beyond its spare ones, and how long a full server lowers that limit.
const HOLD: Duration = Duration::from_secs(10);

pub(super) struct Idle<C> {
    pub connection: C,
    pub since: Instant,
}

pub(super) struct Pool<C> {
    own: ArcSwap<OfProcess<C>>,
    spare_max: usize,
    pub limit: Option<usize>,
}

struct OfProcess<C> {
    pid: u32,
    state: Mutex<State<C>>,
}

struct State<C> {
    /// The newest is last and is taken first, so that surplus ones age.
    idle: VecDeque<Idle<C>>,
    leases: usize,
    waiting: VecDeque<SyncSender<()>>,
    /// The connections that a full server has left to this pool, and when.
    lowered: Option<(usize, Instant)>,
    /// Set when the server gave the pool no connection at all. It was then rather down than full, so `lowered` ends once it answers.
    is_shut_out: bool,
    /// The number of connections that came back in order.
    returns: u64,
}

/// The right to one connection.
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

    /// Only a failed allocation can panic under the lock.
    fn lock(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C> State<C> {
    fn has_room(&mut self, limit: Option<usize>) -> bool {
        self.lowered.take_if(|(_, since)| since.elapsed() > HOLD);
        self.lowered.map(|(lowered, _)| lowered).or(limit).is_none_or(|limit| self.leases < limit)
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

    fn own(&self) -> Arc<OfProcess<C>> {
        let found = self.own.load_full();
        if found.pid == process_id() {
            return found;
        }
        self.own.compare_and_swap(&found, OfProcess::new());
        mem::forget(found);
        self.own.load_full()
    }

    /// Waits for as long as the queue moves. `None` once no connection has come back for `patience`.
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
                if mem::replace(&mut returns, state.returns) == state.returns {
                    // Under the lock, so that no lease is sent in between.
                    drop(turn);
                    return None;
                }
            }
        }
        Some(Lease { pool: self, own })
    }

    pub fn take(&self) -> Option<Idle<C>> {
        self.own().lock().idle.pop_back()
    }

    pub fn keep(&self, connection: C) {
        let (since, own) = (Instant::now(), self.own());
        let mut state = own.lock();
        state.note_return();
        state.idle.push_back(Idle { connection, since });
        let beyond_spare = state.idle.iter().take(state.idle.len().saturating_sub(self.spare_max));
        let unneeded = beyond_spare.take_while(|idle| self.limit.is_none() || since - idle.since > HOLD).count();
        let over_limit = state.lowered.map_or(0, |(lowered, _)| state.idle.len().saturating_sub(lowered));
        let surplus: Vec<_> = state.idle.drain(..unneeded.max(over_limit)).collect();
        // Closing takes a system call.
        drop(state);
        drop(surplus);
    }

    /// Closes the idle connections.
    pub fn clear(&self) {
        let idle = mem::take(&mut self.own().lock().idle);
        drop(idle);
    }

    /// Makes the oldest idle connection older.
    #[cfg(test)]
    pub fn age(&self, by: Duration) {
        self.own().lock().idle[0].since -= by;
    }
}

impl<C> Drop for Pool<C> {
    fn drop(&mut self) {
        self.own();
    }
}

impl<C> Lease<'_, C> {
    /// Lowers the limit to three quarters of the connections that the pool has without this lease, which leaves the server's
    /// other clients some room. False if it has none.
    pub fn make_do(&self) -> bool {
        let mut state = self.own.lock();
        let others = (state.leases - 1 + state.idle.len()).min(self.pool.limit.unwrap_or(usize::MAX));
        state.is_shut_out = others == 0;
        if others > 0 {
            state.lowered = Some((others - others / 4, Instant::now()));
        }
        others > 0
    }

    /// Tells the waiting callers that the queue moves, if the connections themselves are kept in other pools.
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
            state.leases += usize::from(next.send(()).is_ok());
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
        let (pool, order) = (limited(1, ()), Mutex::new(Vec::new()));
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
        assert!(!first.make_do());
        assert!(pool.lease(LONG).unwrap().make_do());
        assert!(pool.lease(Duration::ZERO).is_none());
        pool.own().lock().lowered.as_mut().unwrap().1 -= 2 * HOLD;
        drop(first);
        assert!([(); 3].map(|()| pool.lease(Duration::ZERO)).iter().all(Option::is_some));
    }

    #[test]
    fn full_server_gets_a_quarter_of_the_connections_back() {
        let pool = limited(100, 0);
        (1..8).for_each(|connection| pool.keep(connection));
        assert!(pool.lease(LONG).unwrap().make_do());
        pool.keep(pool.take().unwrap().connection);
        assert_eq!(std::iter::from_fn(|| pool.take()).count(), 6);
    }

    #[test]
    fn limit_is_restored_when_an_outage_ends() {
        let pool = limited(3, ());
        pool.take().unwrap();
        let last = pool.lease(LONG).unwrap();
        assert!(pool.lease(LONG).unwrap().make_do());
        assert!(!last.make_do());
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
