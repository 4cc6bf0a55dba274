//! Lets concurrent readers of single rows share their round trips to a store.
//!
//! A few callers at a time have a *turn*. Others queue, and the next turn takes all their reads along. So a lone caller waits for
//! nobody, and requests grow with the load while the connections stay few. A caller that gets no answer soon, because the shared call
//! is slow or has failed, makes its own: errors and timeouts are those of an unshared read.
//!
//! The mutex guards the queues, and is never held during a call. Turns and answers travel through each caller's own channel.

use std::collections::VecDeque;
use std::sync::mpsc::{SendError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::store::StoreError;
use crate::store::partitions::{Answer, Query, Read};

/// The shared calls to one store at a time.
const TURNS: usize = 2;
/// The reads of a caller that may share, and those of a shared call.
const CALLER_READS_MAX: usize = 16;
const CALL_READS_MAX: usize = 256;
/// A caller that has waited so long makes its own call.
const WAIT_MAX: Duration = Duration::from_millis(if cfg!(test) { 2_000 } else { 250 });

/// The queue of each store.
#[derive(Default)]
pub(super) struct SharedReads(Mutex<Vec<Queue>>);

#[derive(Default)]
struct Queue {
    turns: usize,
    waiting: VecDeque<(Vec<Read>, SyncSender<Message>)>,
}

enum Message {
    Turn(Turn),
    Answers(Vec<Answer>),
}

/// The right to make a shared call. Its drop passes it on, also from the channel of a caller that has left.
struct Turn {
    /// `None` once it has been passed on.
    shared: Option<Arc<SharedReads>>,
    store: usize,
}

impl Drop for Turn {
    fn drop(&mut self) {
        while let Some(shared) = self.shared.take() {
            let mut queues = shared.lock();
            let Some((_, next)) = queues[self.store].waiting.pop_front() else { return queues[self.store].turns -= 1 };
            drop(queues);
            let turn = Turn { shared: Some(shared), store: self.store };
            if let Err(SendError(Message::Turn(mut refused))) = next.send(Message::Turn(turn)) {
                self.shared = refused.shared.take();
            }
        }
    }
}

impl SharedReads {
    /// The answers of `call`, which may run on another thread together with other reads.
    pub fn read(
        self: &Arc<Self>,
        store: usize,
        reads: &[Read],
        call: impl Fn(&[Read]) -> Result<Vec<Answer>, StoreError>,
    ) -> Result<Vec<Answer>, StoreError> {
        if reads.len() > CALLER_READS_MAX || !reads.iter().all(|read| matches!(read.query, Query::Row { .. })) {
            return call(reads);
        }
        let turn = match self.wait(store, reads) {
            Some(Message::Turn(turn)) => turn,
            Some(Message::Answers(answers)) => return Ok(answers),
            None => return call(reads),
        };
        let (mut all, mut others) = (Vec::new(), Vec::new());
        let mut queues = self.lock();
        while all.len() < CALL_READS_MAX
            && let Some((reads, caller)) = queues[store].waiting.pop_front()
        {
            others.push((reads.len(), caller));
            all.extend(reads);
        }
        drop(queues);
        if others.is_empty() {
            return call(reads);
        }
        all.extend_from_slice(reads);
        let answers = call(&all);
        drop(turn);
        let mut answers = match answers {
            // The row may be another caller's.
            Err(StoreError::Corrupt { .. }) => return call(reads),
            answers => answers?.into_iter(),
        };
        for (count, caller) in others {
            drop(caller.send(Message::Answers(answers.by_ref().take(count).collect())));
        }
        Ok(answers.collect())
    }

    /// `None` if the caller has to make its own call.
    fn wait(self: &Arc<Self>, store: usize, reads: &[Read]) -> Option<Message> {
        let mut queues = self.lock();
        if queues.len() <= store {
            queues.resize_with(store + 1, Queue::default);
        }
        if queues[store].turns < TURNS {
            queues[store].turns += 1;
            return Some(Message::Turn(Turn { shared: Some(Arc::clone(self)), store }));
        }
        let (sender, receiver) = sync_channel(1);
        queues[store].waiting.push_back((reads.to_vec(), sender));
        drop(queues);
        receiver.recv_timeout(WAIT_MAX).ok()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Queue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use seriatim_core::WritePointer;

    use super::*;
    use crate::store::Page;

    fn read(number: u8) -> [Read; 1] {
        [Read { partition: 0, query: Query::Row { row: vec![number], at_most: WritePointer::MAX, limit: 1 } }]
    }

    fn answer(read: &Read) -> Answer {
        let Query::Row { row, .. } = &read.query else { unreachable!() };
        Answer { header: None, page: Page { rows: Vec::new(), next: Some(row.clone()) } }
    }

    /// The sizes of the calls that five queued readers make, and how many of them fail.
    fn calls_of_queued(fails: bool) -> (Vec<usize>, usize) {
        let (shared, sizes) = (&Arc::<SharedReads>::default(), &Mutex::new(Vec::new()));
        let call = |reads: &[Read]| {
            sizes.lock().unwrap().push(reads.len());
            match fails && reads.len() > 1 {
                true => Err(StoreError::Refused { action: "read", source: "down".into() }),
                false => Ok(reads.iter().map(answer).collect()),
            }
        };
        let (mut turns, start) = (Vec::from_iter((0..TURNS).map(|_| shared.wait(1, &[]))), &Barrier::new(5));
        let failures = thread::scope(|scope| {
            let reader = |number| {
                start.wait();
                shared.read(1, &read(number), call).map(|answers| assert_eq!(answers, [answer(&read(number)[0])]))
            };
            let readers = Vec::from_iter((0..5).map(|number| scope.spawn(move || reader(number))));
            while shared.lock()[1].waiting.len() < 5 {
                thread::yield_now();
            }
            turns.pop();
            readers.into_iter().filter_map(|reader| reader.join().unwrap().err()).count()
        });
        drop(turns);
        assert_eq!(shared.lock()[1].turns, 0);
        (sizes.lock().unwrap().clone(), failures)
    }

    #[test]
    fn queued_readers_share_a_call_but_not_its_failure() {
        assert_eq!(calls_of_queued(false), (vec![5], 0));
        assert_eq!(calls_of_queued(true), (vec![5, 1, 1, 1, 1], 1));
    }

    #[test]
    fn reader_goes_on_alone_while_all_turns_are_slow() {
        let shared = Arc::<SharedReads>::default();
        let turns = Vec::from_iter((0..TURNS).map(|_| shared.wait(0, &[])));
        assert!(shared.wait(0, &read(1)).is_none());
        drop(turns);
        assert_eq!((shared.lock()[0].turns), 0);
    }
}
