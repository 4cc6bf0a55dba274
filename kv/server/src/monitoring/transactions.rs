//! Lists the oldest open transactions, and logs a line for each slow one.
//!
//! The dispatcher shows its transactions to the [`TransactionWatch`] five times a second. A transaction is therefore
//! reported while it is still stuck, and a request pays for no check of its age.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::text::escape;
use seriatim_core::{Status, WritePointer};
use seriatim_kv::hosted::Host;

use super::Monitoring;
use crate::lock;

/// The length of the list of open transactions, and of the list of slow ones.
const LISTED_MAX: usize = 10;
/// The log gets at most [`LINES_MAX`] lines about slow transactions in this time, and then one with the number of the
/// others.
const LOG_PERIOD: Duration = Duration::from_secs(10);
const LINES_MAX: u32 = 10;
/// The sequencer is asked whether a listed transaction is still open once the transaction has this age.
const CHECKED_FROM: Duration = Duration::from_secs(1);

/// What the dispatcher remembers of the start of an open transaction.
pub(crate) struct Origin {
    /// The arrival of the transaction's first request.
    pub began: Instant,
    pub label: Option<Arc<str>>,
    /// Whether the transaction has been found slow.
    is_reported: bool,
    /// Whether the sequencer has ended the transaction, although its client has not.
    is_ended: bool,
}

impl Origin {
    pub fn new(began: Instant, label: Option<Arc<str>>) -> Origin {
        Origin { began, label, is_reported: false, is_ended: false }
    }
}

/// For what an open transaction waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    /// The client has its replies, and has not sent the next request.
    Client,
    /// The first request waits in the queue of a hot key.
    Queue,
    /// A request is under way, and waits for a thread or a store.
    Request,
    Commit,
}

impl Waiting {
    pub fn name(self) -> &'static str {
        match self {
            Waiting::Client => "client",
            Waiting::Queue => "queue",
            Waiting::Request => "request",
            Waiting::Commit => "commit",
        }
    }
}

/// An open transaction, as the dispatcher shows it.
pub(crate) struct Seen<'a> {
    pub origin: &'a mut Origin,
    /// `None` until the first request has its reply.
    pub tx: Option<WritePointer>,
    /// The name of the client's token.
    pub token: Option<&'a Arc<str>>,
    pub waiting: Waiting,
}

/// A transaction in a list.
#[derive(Clone)]
pub(crate) struct Listed {
    pub tx: Option<WritePointer>,
    pub label: Option<Arc<str>>,
    pub token: Option<Arc<str>>,
    pub waiting: Waiting,
    pub began: Instant,
    /// The last look at which the transaction was open.
    pub seen_at: Instant,
}

impl Listed {
    fn of(seen: &Seen<'_>, now: Instant) -> Listed {
        let (label, token) = (seen.origin.label.clone(), seen.token.cloned());
        Listed { tx: seen.tx, label, token, waiting: seen.waiting, began: seen.origin.began, seen_at: now }
    }

    pub fn age(&self) -> Duration {
        self.seen_at.saturating_duration_since(self.began)
    }
}

/// The result of one look at the open transactions.
#[derive(Default)]
pub(crate) struct TransactionList {
    /// The oldest open transactions, the oldest first.
    pub open: Vec<Listed>,
    /// The latest slow transactions that have ended, the latest first.
    pub ended_slow: Vec<Listed>,
    /// The transactions that this look has found slow for the first time.
    pub newly_slow: u64,
}

impl Monitoring {
    /// Asks the sequencer which of the listed transactions it has ended, for example for `seriatim tx invalidate`. The
    /// dispatcher learns of such an end only from the client's next request, which an abandoned transaction never has.
    pub fn find_ended_transactions(&self, host: &Host) {
        let is_idle = |open: &&Listed| open.waiting == Waiting::Client && open.age() >= CHECKED_FROM;
        let idle = Vec::from_iter(lock(&self.transactions).open.iter().filter(is_idle).filter_map(|open| open.tx));
        let mut ended = Vec::new();
        for tx in idle {
            match host.settle(tx, false) {
                Ok(Status::Aborted | Status::Invalid(_) | Status::Forgotten) => ended.push(tx),
                Ok(_) => {}
                Err(_) => break,
            }
        }
        *lock(&self.ended_transactions) = ended;
    }
}

/// Finds the slow transactions over repeated looks.
#[derive(Default)]
pub(crate) struct TransactionWatch {
    /// The transactions that were last found slow, the latest first.
    slow: VecDeque<Listed>,
    /// The start of the current [`LOG_PERIOD`]; `None` if no transaction has been slow in it.
    period_began: Option<Instant>,
    slow_in_period: u32,
}

impl TransactionWatch {
    /// Looks at all open transactions. Those older than `slow_after` are slow. Those in `ended` are left out from now on.
    pub fn look<'a>(
        &mut self,
        all: impl Iterator<Item = Seen<'a>>,
        ended: &[WritePointer],
        slow_after: Option<Duration>,
        now: Instant,
    ) -> TransactionList {
        self.end_period_if_over(now);
        let mut list = TransactionList::default();
        for seen in all {
            seen.origin.is_ended |= seen.tx.is_some_and(|tx| ended.contains(&tx));
            if seen.origin.is_ended {
                continue;
            }
            let began = seen.origin.began;
            let place = list.open.partition_point(|listed| listed.began <= began);
            if place < LISTED_MAX {
                list.open.insert(place, Listed::of(&seen, now));
                list.open.truncate(LISTED_MAX);
            }
            if seen.origin.is_reported {
                if let Some(known) = self.slow.iter_mut().find(|known| known.began == began) {
                    *known = Listed::of(&seen, now);
                }
            } else if slow_after.is_some_and(|limit| now.saturating_duration_since(began) >= limit) {
                seen.origin.is_reported = true;
                list.newly_slow += 1;
                self.report(Listed::of(&seen, now));
            }
        }
        list.ended_slow = self.slow.iter().filter(|slow| slow.seen_at < now).cloned().collect();
        list
    }

    fn report(&mut self, slow: Listed) {
        self.period_began.get_or_insert(slow.seen_at);
        self.slow_in_period = self.slow_in_period.saturating_add(1);
        if self.slow_in_period <= LINES_MAX {
            let text = |name: &Option<Arc<str>>| escape(name.as_deref().unwrap_or("-")).into_owned();
            tracing::warn!(
                tx = %slow.tx.map_or_else(|| "-".to_owned(), |tx| tx.0.to_string()),
                label = text(&slow.label),
                token = text(&slow.token),
                ms = slow.age().as_millis() as u64,
                waits_for = slow.waiting.name(),
                "slow transaction: shorten it, or end it with `seriatim tx invalidate` if it is abandoned"
            );
        }
        self.slow.push_front(slow);
        self.slow.truncate(LISTED_MAX);
    }

    fn end_period_if_over(&mut self, now: Instant) {
        if self.period_began.take_if(|began| now.saturating_duration_since(*began) >= LOG_PERIOD).is_none() {
            return;
        }
        let others = std::mem::take(&mut self.slow_in_period).saturating_sub(LINES_MAX);
        if others > 0 {
            tracing::warn!(others, "further transactions were slow: `seriatim top` lists the oldest");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW_AFTER: Duration = Duration::from_secs(5);

    fn look(watch: &mut TransactionWatch, open: &mut [Origin], now: Instant) -> TransactionList {
        let all = open.iter_mut().map(|origin| Seen { origin, tx: None, token: None, waiting: Waiting::Client });
        watch.look(all, &[], Some(SLOW_AFTER), now)
    }

    #[test]
    fn slow_transaction_is_reported_once_and_listed_after_its_end() {
        let (mut watch, start) = (TransactionWatch::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut open = [Origin::new(at(4), None), Origin::new(at(0), Some("stuck".into()))];
        let found = [4, 5, 8].map(|second| look(&mut watch, &mut open, at(second)));
        assert_eq!(found.each_ref().map(|list| list.newly_slow), [0, 1, 0]);
        assert_eq!(Vec::from_iter(found[2].open.iter().map(|open| open.age().as_secs())), [8, 4]);
        assert!(found[2].ended_slow.is_empty());
        let ended = look(&mut watch, &mut [], at(9)).ended_slow;
        assert_eq!((ended.len(), ended[0].label.as_deref(), ended[0].age().as_secs()), (1, Some("stuck"), 8));
    }

    #[test]
    fn flood_of_slow_transactions_is_counted_in_bounded_lists() {
        let (mut watch, start) = (TransactionWatch::default(), Instant::now());
        let mut open = Vec::from_iter((0..500).rev().map(|us| Origin::new(start + Duration::from_micros(us), None)));
        let found = look(&mut watch, &mut open, start + 2 * SLOW_AFTER);
        assert_eq!((found.newly_slow, found.open.len(), found.open[0].began), (500, LISTED_MAX, start));
        let later = look(&mut watch, &mut [], start + 2 * SLOW_AFTER + LOG_PERIOD);
        assert_eq!((later.ended_slow.len(), watch.slow_in_period), (LISTED_MAX, 0));
    }
}
