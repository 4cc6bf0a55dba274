//! Queues for hot change IDs: a queued transaction begins once the one before it has ended, on a snapshot that includes it.
//!
//! A queue is not a lock. Commits are checked as always, so nothing here is logged and no fault here can break isolation. A
//! waiter is not a transaction yet, and waits only for leases, so there is no deadlock.
//!
//! The first in a queue has a *lease*. It ends when the holder's end is published, or when its time is up if the holder is
//! slow or dead. A holder whose commit waits for the disk keeps it, since its successor would only lose. A waiter with a
//! [`Priority`] may also reserve change IDs for the time of its lease. A queue covers only one key of a transaction.
//!
//! Readers of the ID take one turn together. When a reader is first in the queue, every waiting reader moves to a *seat*: a
//! queue of its own, in which it gets its own lease and reservation. The next writer waits until all seats are empty.

use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{ChangeId, Priority, RESERVED_IDS_MAX, Reservation, Sequencer, Status, WritePointer};

use crate::monitoring::counts::Count;

/// How long the others wait for an open transaction, unless it asks for more.
const LEASE: Duration = Duration::from_millis(250);
/// The longest lease that a begin may ask for.
pub const LEASE_MAX: Duration = Duration::from_secs(60);
/// The shortest wait of a begin with priority, whose client asks again at once.
const PRIORITY_WAIT_MIN: Duration = Duration::from_millis(10);
/// Queues, and waiters in all of them. A begin beyond either limit does not wait.
const QUEUES_MAX: usize = 1024;
const WAITERS_MAX: usize = 16_384;
/// The IDs that all waiters and holders ask for, where 8 bytes of ranges count as an ID. A begin beyond it reserves only its queue's ID.
const RESERVED_MAX: usize = 1 << 20;

/// The metrics of the queues.
#[derive(Default)]
pub struct QueueCounts {
    /// Begins that waited.
    pub waited: Count,
    /// Leases that ended before their holders.
    pub expired_leases: Count,
    /// Leases that came with a reservation.
    pub reservations: Count,
    /// Begins that wait now.
    pub waiting: Count,
}

/// A begin's wish to wait in a queue.
pub struct Entrant {
    id: ChangeId,
    /// How long it waits at most.
    pub wait: Duration,
    priority: Option<Priority>,
}

impl Entrant {
    /// A `lease_max` of zero grants no reservation.
    pub fn new(id: ChangeId, mut wait: Duration, mut priority: Option<Priority>, lease_max: Duration) -> Entrant {
        if let Some(priority) = &mut priority {
            wait = wait.max(PRIORITY_WAIT_MIN);
            priority.lease_ms = lease_max.as_millis().min(priority.lease_ms.into()) as u32;
            priority.limit_reservation(if lease_max.is_zero() { 0 } else { RESERVED_IDS_MAX });
        }
        Entrant { id, wait, priority }
    }
}

/// Why a waiter leaves its queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Its transaction is to begin.
    Begin,
    /// Its time is up. It gets no transaction and asks again, and its age keeps its place.
    StillQueued,
}

/// The queues. `W` is what it takes to answer a waiter.
pub struct Queues<W> {
    /// Ordered, so that a simulation repeats.
    all: BTreeMap<ChangeId, Queue<W>>,
    totals: Totals,
}

/// What counts against the limits.
#[derive(Default)]
struct Totals {
    waiters: usize,
    reserved: usize,
}

struct Queue<W> {
    /// `None` while the first waiter waits for its reservation.
    holder: Option<WritePointer>,
    /// That of the holder, or of the first waiter.
    reservation: Option<Reserved>,
    /// The end of the last holder's lease, or of the wait for another reservation. Only a stalled disk delays the queue further.
    lease_until: Duration,
    /// The oldest first.
    waiters: VecDeque<Waiter<W>>,
    /// No waiter's time is earlier.
    first_overdue_at: Duration,
    /// The readers whose turn it is, each alone in a queue without seats.
    seats: Vec<Queue<W>>,
}

struct Reserved {
    reservation: Reservation,
    /// What it counts in [`Totals::reserved`].
    size: usize,
}

struct Waiter<W> {
    request: W,
    joined_at: Duration,
    overdue_at: Duration,
    /// Since when its reservation is in force behind a batch or a sliced commit. That time is part of its lease.
    held_up_at: Option<Duration>,
    priority: Option<Priority>,
}

/// What the queues work with in one call.
struct Serving<'a, A> {
    core: &'a Arc<Sequencer>,
    counts: &'a QueueCounts,
    totals: &'a mut Totals,
    now: Duration,
    answer: A,
}

impl<W> Default for Queues<W> {
    fn default() -> Queues<W> {
        Queues { all: BTreeMap::new(), totals: Totals::default() }
    }
}

impl<W> Queues<W> {
    /// Whether no key has a queue.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The time until a waiter may leave, or a reservation ends, without any publication.
    pub fn due_in(&self, now: Duration) -> Option<Duration> {
        let awaited = self.all.values().flat_map(|queue| {
            let is_awaited =
                |part: &&Queue<W>| !(queue.waiters.is_empty() && part.waiters.is_empty()) || part.reservation.is_some();
            queue.with_seats().filter(is_awaited)
        });
        // A lease that is over waits for the disk.
        let times = awaited.flat_map(|queue| [queue.lease_until, queue.first_overdue_at]);
        times.filter(|at| *at > now && *at < Duration::MAX).min().map(|at| at - now)
    }

    /// The waiters of all queues.
    pub fn waiters(&self) -> impl Iterator<Item = &W> {
        self.all.values().flat_map(Queue::with_seats).flat_map(|queue| &queue.waiters).map(|waiter| &waiter.request)
    }

    /// Queues a request and returns true, or passes it to `begin` now. That returns its transaction, if one began.
    pub fn join(
        &mut self,
        Entrant { id, wait, mut priority }: Entrant,
        request: W,
        (core, counts, now): (&Arc<Sequencer>, &QueueCounts, Duration),
        mut begin: impl FnMut(W) -> Option<WritePointer>,
    ) -> bool {
        let may_open = self.all.len() < QUEUES_MAX;
        let (queue, is_new) = match self.all.entry(id) {
            Entry::Occupied(queue) if self.totals.waiters < WAITERS_MAX => (queue.into_mut(), false),
            Entry::Vacant(place) if may_open => (place.insert(Queue::new(now)), true),
            _ => {
                begin(request);
                return false;
            }
        };
        if let Some(priority) = &mut priority {
            if !priority.reserved.is_empty() && self.totals.reserved + reserved_size(priority) > RESERVED_MAX {
                priority.limit_reservation(0);
                priority.reserved = vec![id];
                priority.reserved_reads = priority.is_reader.into();
            }
            self.totals.reserved += reserved_size(priority);
        }
        self.totals.waiters += 1;
        let answer = |request, _| begin(request);
        let mut serving = Serving { core, counts, totals: &mut self.totals, now, answer };
        let waiter =
            Waiter { request, joined_at: now, overdue_at: now.saturating_add(wait), held_up_at: None, priority };
        // Only the new request can be answered here, so it must be the only one that may leave.
        if is_new || (waiter.is_reader() && queue.holder.is_none() && queue.waiters.is_empty()) {
            return queue.serve_alone(id, waiter, &mut serving);
        }
        queue.insert(waiter, &mut serving);
        true
    }

    /// Passes on every lease that has ended, and answers the waiters that are overdue. Call it after each publication, with
    /// the status that clients may see. `answer` returns the waiter's transaction, if one began.
    pub fn advance(
        &mut self,
        (core, counts, now): (&Arc<Sequencer>, &QueueCounts, Duration),
        status: impl Fn(WritePointer) -> Status,
        mut answer: impl FnMut(W, Exit) -> Option<WritePointer>,
    ) {
        let answer = |request, exit| {
            counts.waited.add(u64::from(exit == Exit::Begin));
            answer(request, exit)
        };
        let mut serving = Serving { core, counts, totals: &mut self.totals, now, answer };
        // Three passes, because a reservation that one queue releases lets others go on.
        for queue in self.all.values_mut() {
            queue.end_lease(&status, &mut serving);
        }
        for (id, queue) in &mut self.all {
            if queue.with_seats().any(|part| now >= part.first_overdue_at) {
                queue.pass_turn(*id, &mut serving);
                queue.answer_overdue(&mut serving);
            }
        }
        self.all.retain(|id, queue| {
            queue.pass_turn(*id, &mut serving);
            !queue.is_idle()
        });
        counts.waiting.set(self.totals.waiters as u64);
    }
}

fn reserved_size(priority: &Priority) -> usize {
    let range_bytes = priority.reserved_ranges.as_ref().map_or(0, |(_, ranges)| ranges.encoded().len());
    priority.reserved.len() + range_bytes / size_of::<ChangeId>()
}

impl<W> Waiter<W> {
    fn is_reader(&self) -> bool {
        self.priority.as_ref().is_some_and(|priority| priority.is_reader)
    }

    /// The reservation that the waiter needs before it begins in the queue of `id`, if any.
    fn reserve(&self, id: ChangeId, core: &Arc<Sequencer>, now: Duration) -> Option<Reserved> {
        let since = now.as_millis() as i64 - self.age_at(now).as_millis() as i64;
        if let Some(priority) = self.priority.as_ref().filter(|priority| !priority.reserved.is_empty()) {
            let (ids, ranges) = (priority.reserved_writes_and_reads(), priority.reserved_ranges.clone());
            return Some(Reserved {
                reservation: core.reserve_with_reads(ids, ranges, since),
                size: reserved_size(priority),
            });
        }
        // A waiter that asks for none needs a place among the reservations, or they could follow each other for ever.
        core.is_reserved_against(id, self.is_reader()).then(|| {
            let ids: (&[_], &[_]) = if self.is_reader() { (&[], &[id]) } else { (&[id], &[]) };
            Reserved { reservation: core.reserve_with_reads(ids, None, since), size: 1 }
        })
    }

    fn age_at(&self, now: Duration) -> Duration {
        let earlier_ms = self.priority.as_ref().map_or(0, |priority| priority.age_ms);
        now.saturating_sub(self.joined_at) + Duration::from_millis(earlier_ms.into())
    }

    /// Whether what holds it up seems stuck. After a shorter time, asking again is likely to get it a reservation.
    fn is_held_up_for_long(&self, now: Duration) -> bool {
        let long = self.lease().min((self.overdue_at - self.joined_at) / 2);
        self.held_up_at.is_some_and(|since| now >= since + long)
    }

    fn lease(&self) -> Duration {
        let asked_ms = self.priority.as_ref().map_or(0, |priority| priority.lease_ms);
        Duration::from_millis(asked_ms.into()).max(LEASE)
    }
}

impl<A> Serving<'_, A> {
    fn answer<W>(&mut self, waiter: Waiter<W>, exit: Exit) -> Option<WritePointer>
    where
        A: FnMut(W, Exit) -> Option<WritePointer>,
    {
        self.totals.waiters -= 1;
        self.totals.reserved -= waiter.priority.as_ref().map_or(0, reserved_size);
        (self.answer)(waiter.request, exit)
    }

    fn release(&mut self, reservation: &mut Option<Reserved>) {
        self.totals.reserved -= reservation.take().map_or(0, |reserved| reserved.size);
    }
}

impl<W> Queue<W> {
    fn new(now: Duration) -> Queue<W> {
        let (waiters, first_overdue_at) = (VecDeque::new(), Duration::MAX);
        Queue {
            holder: None,
            reservation: None,
            lease_until: now + LEASE,
            waiters,
            first_overdue_at,
            seats: Vec::new(),
        }
    }

    fn with_seats(&self) -> impl Iterator<Item = &Queue<W>> {
        std::iter::once(self).chain(&self.seats)
    }

    fn is_idle(&self) -> bool {
        self.holder.is_none() && self.waiters.is_empty() && self.seats.is_empty()
    }

    /// The reservation of the first waiter.
    fn awaited(&self) -> Option<&Reservation> {
        self.reservation.as_ref().filter(|_| self.holder.is_none()).map(|reserved| &reserved.reservation)
    }

    fn insert<A>(&mut self, waiter: Waiter<W>, serving: &mut Serving<'_, A>) {
        let age = waiter.age_at(serving.now);
        let last_older = self.waiters.iter().rposition(|other| other.age_at(serving.now) >= age);
        let mut index = last_older.map_or(0, |index| index + 1);
        match self.awaited().map(Reservation::is_in_force) {
            Some(true) => index = index.max(1),
            Some(false) if index == 0 => serving.release(&mut self.reservation),
            _ => {}
        }
        self.first_overdue_at = self.first_overdue_at.min(waiter.overdue_at);
        self.waiters.insert(index, waiter);
    }

    /// Takes a waiter into a queue that has no holder and no other waiter. Returns true if the waiter still has to wait.
    fn serve_alone(
        &mut self,
        id: ChangeId,
        waiter: Waiter<W>,
        serving: &mut Serving<'_, impl FnMut(W, Exit) -> Option<WritePointer>>,
    ) -> bool {
        let queue = if waiter.is_reader() { self.seats.push_mut(Queue::new(serving.now)) } else { self };
        queue.insert(waiter, serving);
        queue.pass_lease(id, serving);
        !queue.waiters.is_empty()
    }

    fn end_lease<A>(&mut self, status: &impl Fn(WritePointer) -> Status, serving: &mut Serving<'_, A>) {
        for seat in &mut self.seats {
            seat.end_lease(status, serving);
        }
        let Some(holder) = self.holder else { return };
        let is_over = serving.now >= self.lease_until;
        match status(holder) {
            Status::Open | Status::Recorded | Status::Deciding if !is_over => return,
            Status::Deciding => return serving.release(&mut self.reservation),
            Status::Open | Status::Recorded => serving.counts.expired_leases.add(1),
            _ => {}
        }
        serving.release(&mut self.reservation);
        (self.holder, self.lease_until) = (None, serving.now + LEASE);
    }

    /// Serves the seats, and then the writers, for as long as no lease is in the way.
    fn pass_turn(&mut self, id: ChangeId, serving: &mut Serving<'_, impl FnMut(W, Exit) -> Option<WritePointer>>) {
        while self.holder.is_none() {
            if self.waiters.front().is_some_and(Waiter::is_reader) {
                self.seat_readers(serving);
            }
            for seat in &mut self.seats {
                seat.pass_lease(id, serving);
            }
            self.seats.retain(|seat| !seat.is_idle());
            // The queue counts as stalled only if its seats are.
            if let Some(lease_until) = self.seats.iter().map(|seat| seat.lease_until).max() {
                self.lease_until = lease_until;
                return;
            }
            if !self.pass_lease(id, serving) {
                return;
            }
        }
    }

    /// Moves every waiting reader to a seat, also from behind writers.
    fn seat_readers<A>(&mut self, serving: &mut Serving<'_, A>) {
        debug_assert!(self.reservation.is_none(), "a reader has reserved outside its seat");
        let (readers, writers) = std::mem::take(&mut self.waiters).into_iter().partition(Waiter::is_reader);
        self.waiters = writers;
        for reader in readers {
            self.seats.push_mut(Queue::new(serving.now)).insert(reader, serving);
        }
    }

    /// Answers the first waiter, unless there is a holder or the waiter has to wait for a reservation. Returns true if the
    /// waiter has left.
    fn pass_lease(
        &mut self,
        id: ChangeId,
        serving: &mut Serving<'_, impl FnMut(W, Exit) -> Option<WritePointer>>,
    ) -> bool {
        let (None, Some(first)) = (self.holder, self.waiters.front_mut()) else { return false };
        if self.reservation.is_none() {
            self.reservation = first.reserve(id, serving.core, serving.now);
            serving.totals.reserved += self.reservation.as_ref().map_or(0, |reserved| reserved.size);
        }
        if let Some(Reserved { reservation, .. }) = &mut self.reservation
            && !reservation.is_ready()
        {
            // Other reservations end in time. Only a wait for the disk may not.
            if !reservation.awaits_only_disk() {
                self.lease_until = serving.now + LEASE;
                if reservation.is_in_force() {
                    let since = *first.held_up_at.get_or_insert(serving.now);
                    first.overdue_at = first.overdue_at.min(since + first.lease());
                    self.first_overdue_at = self.first_overdue_at.min(first.overdue_at);
                }
            }
            return false;
        }
        self.lease_until = first.held_up_at.unwrap_or(serving.now) + first.lease();
        self.holder = self.waiters.pop_front().and_then(|first| serving.answer(first, Exit::Begin));
        if let (Some(holder), Some(Reserved { reservation, .. })) = (self.holder, &self.reservation) {
            reservation.grant(holder);
            serving.counts.reservations.add(1);
        } else {
            serving.release(&mut self.reservation);
        }
        true
    }

    fn answer_overdue(&mut self, serving: &mut Serving<'_, impl FnMut(W, Exit) -> Option<WritePointer>>) {
        for seat in &mut self.seats {
            seat.answer_overdue(serving);
        }
        let now = serving.now;
        let mut is_stuck = false;
        if let Some(reservation) = self.awaited().filter(|_| now >= self.waiters[0].overdue_at) {
            is_stuck = reservation.awaits_only_disk() || self.waiters[0].is_held_up_for_long(now);
            serving.release(&mut self.reservation);
        }
        let mut index = 0;
        self.first_overdue_at = Duration::MAX;
        while let Some(waiter) = self.waiters.get(index) {
            if now < waiter.overdue_at {
                self.first_overdue_at = self.first_overdue_at.min(waiter.overdue_at);
                index += 1;
                continue;
            }
            // Behind a stalled disk or batch it would ask again for ever. Its commit fails at a deadline.
            let is_stalled = std::mem::take(&mut is_stuck) || self.lease_until <= waiter.joined_at;
            let exit = if waiter.priority.is_some() && !is_stalled { Exit::StillQueued } else { Exit::Begin };
            self.waiters.remove(index).and_then(|waiter| serving.answer(waiter, exit));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_is_the_next_end_of_a_lease_or_a_wait() {
        let ms = Duration::from_millis;
        let mut queue = Queue::new(ms(0));
        queue.holder = Some(WritePointer(1));
        let mut queues = Queues { all: [(ChangeId(1), queue)].into(), totals: Totals::default() };
        assert_eq!(queues.due_in(ms(0)), None);
        let waiter = Waiter { request: (), joined_at: ms(0), overdue_at: ms(400), held_up_at: None, priority: None };
        let queue = queues.all.get_mut(&ChangeId(1)).unwrap();
        (queue.first_overdue_at, queue.waiters) = (waiter.overdue_at, [waiter].into());
        assert_eq!([ms(50), ms(300)].map(|now| queues.due_in(now)), [Some(ms(200)), Some(ms(100))]);
    }
}
