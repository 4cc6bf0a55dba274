//! Divides reads and scans among the stores that have their partitions. The answers have only what the stores have.

use std::collections::BTreeMap;

use seriatim_core::WritePointer;

use super::SCAN_BYTES_MAX;
use super::pages::merge;
use crate::error::Error;
use crate::replication::Replicator;
use crate::replication::io::Io;
use crate::store::PageLimits;
use crate::store::partitions::{Answer, Order, Partition, Read, Scanned, StoreScan};

impl Replicator {
    /// Sends the reads to the stores of their partitions, with one call to each store. The answers have the order of
    /// `reads`.
    pub(crate) async fn read_all(&self, io: &impl Io, reads: &[Read]) -> Result<Vec<Answer>, Error> {
        if let [read] = reads {
            return Ok(io.read(self.store_of(read.partition), reads).await?);
        }
        // A partition may move to another store at any time. The store of each read is therefore looked up only once,
        // so that sending the reads and ordering the answers agree.
        let stores: Vec<_> = reads.iter().map(|read| self.store_of(read.partition)).collect();
        if let Some(store) = stores.first().filter(|first| stores.iter().all(|store| store == *first)) {
            return Ok(io.read(*store, reads).await?);
        }
        let store_count = stores.iter().max().map_or(0, |highest| highest + 1);
        let mut answers_by_store = Vec::new();
        for store in 0..store_count {
            let routed_here = reads.iter().zip(&stores).filter(|(_, target)| **target == store);
            let store_reads: Vec<_> = routed_here.map(|(read, _)| read.clone()).collect();
            let answers = if store_reads.is_empty() { Vec::new() } else { io.read(store, &store_reads).await? };
            answers_by_store.push(answers.into_iter());
        }
        Ok(stores.into_iter().map(|store| answers_by_store[store].next().expect("an answer for each read")).collect())
    }

    /// Asks each store once for its share of a scan of all partitions. Returns an answer for each partition, in the
    /// order of their numbers. Each answer has the partition's header, and one answer of each store has the store's
    /// page.
    pub(super) async fn scan_all(&self, io: &impl Io, whole: StoreScan<'_>) -> Result<Vec<Answer>, Error> {
        let mut answers = vec![Answer::default(); whole.partitions.len()];
        for (store, partitions) in &self.by_store(whole.partitions) {
            enter(&mut answers, partitions, io.scan(*store, &share_of(whole, partitions)).await?);
        }
        Ok(answers)
    }

    /// Does the work of [`Replicator::scan_all`] for several scans, which each store gets together.
    pub(super) async fn scan_all_together(
        &self,
        io: &impl Io,
        scans: &[StoreScan<'_>],
    ) -> Result<Vec<Vec<Answer>>, Error> {
        let Some(first) = scans.first() else { return Ok(Vec::new()) };
        let mut all_answers = vec![vec![Answer::default(); first.partitions.len()]; scans.len()];
        for (store, partitions) in &self.by_store(first.partitions) {
            let shares = Vec::from_iter(scans.iter().map(|whole| share_of(*whole, partitions)));
            for (answers, scanned) in all_answers.iter_mut().zip(io.scan_many(*store, &shares).await?) {
                enter(answers, partitions, scanned);
            }
        }
        Ok(all_answers)
    }

    /// Groups partitions by the number of their store.
    fn by_store(&self, partitions: &[Partition]) -> BTreeMap<usize, Vec<Partition>> {
        let mut by_store: BTreeMap<usize, Vec<Partition>> = BTreeMap::new();
        for &partition in partitions {
            by_store.entry(self.store_of(partition)).or_default().push(partition);
        }
        by_store
    }

    /// Reads one page of the rows of tables from all stores, for work that passes over every partition. Asking one
    /// partition after the other would read a store once for each of its partitions.
    ///
    /// The headers are in the order of the partitions' numbers. A row may come with only its newest version up to
    /// `at_most`.
    pub(crate) async fn scan_stores(
        &self,
        io: &impl Io,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Scanned, Error> {
        let partitions = &Vec::from_iter(0..self.manifest.places.len() as Partition);
        let order = Order::Ascending;
        let whole = StoreScan { partitions, start, end, order, at_most, limits, bytes: SCAN_BYTES_MAX };
        let answers = self.scan_all(io, whole).await?;
        let headers = answers.iter().map(|answer| answer.header).collect();
        let pages = answers.into_iter().map(|answer| answer.page).collect();
        Ok(Scanned { headers, page: merge(pages, limits.rows, order) })
    }
}

/// The part of a scan of all partitions that the store with these partitions gets.
fn share_of<'a>(whole: StoreScan<'a>, partitions: &'a [Partition]) -> StoreScan<'a> {
    let count = whole.partitions.len();
    // The merged page ends where the shortest of the stores' pages ends. Rows are spread by their hashes, so a store's
    // number of rows seldom exceeds its even share by more than the square root of that share.
    let even_share = whole.limits.rows.saturating_mul(partitions.len()).div_ceil(count);
    let rows = whole.limits.rows.min(even_share + even_share.isqrt() + 1);
    let limits = PageLimits { rows, ..whole.limits };
    StoreScan { partitions, limits, bytes: whole.bytes / count * partitions.len(), ..whole }
}

/// Enters what one store has scanned of these partitions into the answers of all partitions.
fn enter(answers: &mut [Answer], partitions: &[Partition], Scanned { headers, page }: Scanned) {
    for (&partition, header) in partitions.iter().zip(headers) {
        answers[usize::from(partition)].header = header;
    }
    answers[usize::from(partitions[0])].page = page;
}
