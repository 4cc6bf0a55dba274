//! Runs many reads of one snapshot side by side, so that they share their calls to the stores.
//!
//! Each read is the ordinary future of `merged.rs`. Where that future would call a store, it leaves its request with
//! the [`Rounds`] and is *parked*. Once all reads are parked or finished, one *round* sends the requests together, and
//! each read goes on with its answer. So any mix of reads takes as many rounds as the longest read takes calls. Every
//! answer is checked and merged by its own read, and a read's calls keep their order, on which counters rely.
//!
//! **Concurrency.** All reads belong to one task. The mutex is never contended, and only keeps the futures `Send`. A
//! read that waits for anything but a round holds up the others. So when an error ends all reads, none of them is in the
//! middle of other work, such as the repair of a store.

use std::borrow::Cow;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Mutex;
use std::task::Poll;

use super::SCAN_BYTES_MAX;
use crate::error::Error;
use crate::lock;
use crate::replication::io::Io;
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::store::PAGE_BYTES_MAX;
use crate::store::partitions::{Answer, Partition, Query, Read, StoreScan};

/// The most rows that the requests of one round ask for, unless the first request alone asks for more. Other clients of
/// a store may have to wait for the whole round. The remaining requests wait for the next round.
const ROWS_MAX: usize = 8_192;

/// The meeting point of reads that share their calls to the stores.
#[derive(Default)]
pub(crate) struct Rounds(Mutex<State>);

#[derive(Default)]
struct State {
    /// The requests that no round has sent yet.
    requests: Vec<Request>,
    /// The answers to each request so far, by the request's number. `None` before its round, and once they are taken.
    answers: Vec<Option<Vec<Answer>>>,
    /// Whether the future that was polled last waits for a round, and for nothing else.
    is_parked: bool,
}

struct Request {
    number: usize,
    reads: Vec<Read>,
    /// Set for a scan of all partitions, to the bytes that the scan accepts. The first read then has the scan's range.
    scan_bytes: Option<usize>,
}

impl Request {
    fn rows(&self) -> usize {
        let rows_of = |read: &Read| match read.query {
            Query::Header => 0,
            Query::Row { .. } => 1,
            Query::Range { limits, .. } | Query::ReverseRange { limits, .. } => limits.rows,
        };
        self.reads.iter().map(rows_of).sum()
    }

    /// The scan that this request stands for, if any, with a limit of at most `bytes_max`.
    fn as_scan<'a>(&'a self, partitions: &'a [Partition], bytes_max: usize) -> Option<StoreScan<'a>> {
        let bytes = self.scan_bytes?.min(bytes_max);
        let query = &self.reads[0].query;
        let (Query::Range { start, end, at_most, limits, .. }
        | Query::ReverseRange { start, end, at_most, limits, .. }) = query
        else {
            unreachable!("the first read of a scan has its range")
        };
        Some(StoreScan { partitions, start, end, order: query.order(), at_most: *at_most, limits: *limits, bytes })
    }
}

impl Rounds {
    /// Waits for the round that answers `reads`, or `scan` in their place. Call it only within [`Rounds::run`].
    pub(super) async fn ask(&self, reads: &[Read], scan: Option<StoreScan<'_>>) -> Vec<Answer> {
        debug_assert!(!reads.is_empty(), "a request asks for nothing");
        let number = {
            let mut state = lock(&self.0);
            let number = state.answers.len();
            state.answers.push(None);
            state.requests.push(Request { number, reads: reads.to_vec(), scan_bytes: scan.map(|scan| scan.bytes) });
            number
        };
        poll_fn(|_| {
            let mut state = lock(&self.0);
            let answers = state.answers[number].take();
            state.is_parked = answers.is_none();
            answers.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Runs reads side by side, and returns their results in their order, or the first error. A read may itself call
    /// this method. Call it only within [`Rounds::run`].
    pub async fn join<T>(
        &self,
        reads: impl Iterator<Item = impl Future<Output = Result<T, Error>>>,
    ) -> Result<Vec<T>, Error> {
        let mut running = Vec::from_iter(reads.map(|read| (Box::pin(read), None)));
        poll_fn(|context| {
            let mut has_parked_read = false;
            for (read, result) in running.iter_mut().filter(|(_, result)| result.is_none()) {
                match read.as_mut().poll(context)? {
                    Poll::Ready(found) => *result = Some(found),
                    Poll::Pending if self.take_is_parked() => has_parked_read = true,
                    Poll::Pending => return Poll::Pending,
                }
            }
            lock(&self.0).is_parked = has_parked_read;
            if has_parked_read { Poll::Pending } else { Poll::Ready(Ok::<_, Error>(())) }
        })
        .await?;
        Ok(running.into_iter().filter_map(|(_, result)| result).collect())
    }

    /// Runs `work` to its end, and makes a round whenever it is parked. `check` is called after each round, before any
    /// read gets its answer, and fails if the snapshot has outlived its lifetime.
    pub async fn run<T>(
        &self,
        replicator: &Replicator,
        io: &impl Io,
        check: impl Fn() -> Result<(), Error>,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut work = pin!(work);
        loop {
            let outcome = poll_fn(|context| match work.as_mut().poll(context) {
                Poll::Pending if self.take_is_parked() => Poll::Ready(None),
                polled => polled.map(Some),
            });
            if let Some(result) = outcome.await {
                return result;
            }
            self.make_round(replicator, io).await?;
            check()?;
        }
    }

    fn take_is_parked(&self) -> bool {
        mem::take(&mut lock(&self.0).is_parked)
    }

    /// Takes the oldest requests, as many as fit into one round.
    fn next_requests(&self) -> Vec<Request> {
        let requests = &mut lock(&self.0).requests;
        let mut rows = 0;
        let fitting = requests.iter().take_while(|request| {
            rows += request.rows();
            rows <= ROWS_MAX
        });
        let count = fitting.count().max(1);
        requests.drain(..count).collect()
    }

    async fn make_round(&self, replicator: &Replicator, io: &impl Io) -> Result<(), Error> {
        let requests = self.next_requests();
        for _ in 0..ATTEMPTS_MAX {
            let routing = replicator.routing();
            match send(replicator, io, &requests).await {
                Ok(answers) => {
                    let mut state = lock(&self.0);
                    for (request, answers) in requests.iter().zip(answers) {
                        state.answers[request.number] = Some(answers);
                    }
                    return Ok(());
                }
                Err(error) => replicator.reroute(io, routing, error).await?,
            }
        }
        Err(unsteady())
    }
}

/// Returns the answers to each request. Each store gets one call for the scans, and one for the other reads. All ranges
/// together accept no more bytes than one page of a single scan.
async fn send(replicator: &Replicator, io: &impl Io, requests: &[Request]) -> Result<Vec<Vec<Answer>>, Error> {
    let ranges = requests.iter().filter(|request| !matches!(request.reads[0].query, Query::Row { .. }));
    let bytes_max = SCAN_BYTES_MAX / ranges.count().max(1);
    let partitions = Vec::from_iter(0..replicator.manifest.places.len() as Partition);
    let scans = Vec::from_iter(requests.iter().filter_map(|request| request.as_scan(&partitions, bytes_max)));
    let others = requests.iter().filter(|request| request.scan_bytes.is_none());
    let reads = match requests {
        [only] if only.reads.iter().all(|read| matches!(read.query, Query::Row { .. })) => Cow::Borrowed(&only.reads),
        _ => Cow::Owned(others.flat_map(|request| &request.reads).map(|read| with_share(read, bytes_max)).collect()),
    };
    let mut answers_to_reads = replicator.read_all(io, &reads).await?.into_iter();
    let mut answers_to_scans = replicator.scan_all_together(io, &scans).await?.into_iter();
    let answers_to = |request: &Request| match request.scan_bytes {
        Some(_) => answers_to_scans.next().expect("each scan has its answers"),
        None => answers_to_reads.by_ref().take(request.reads.len()).collect(),
    };
    Ok(requests.iter().map(answers_to).collect())
}

/// A copy of the read. If it is of a range without a limit of its own, the copy accepts at most `bytes_max`.
fn with_share(read: &Read, bytes_max: usize) -> Read {
    let mut read = read.clone();
    if let Query::Range { share: share @ None, .. } = &mut read.query {
        *share = Some(bytes_max).filter(|bytes| *bytes < PAGE_BYTES_MAX);
    }
    read
}
