//! Counts a range of sorted rows, or estimates their number with a limited amount of reading.
//!
//! The stores can only return the rows that follow a given row. The rows form a tree, though: a *branch* is the set of
//! rows that start with one prefix, and its children are the branches whose prefixes are one byte longer. One read lands
//! on the next child of a branch, so the children can be listed without reading their rows.
//!
//! A child that fits into a read is counted. Of the larger children, some are *explored* in the same way, and the others
//! are taken to have the mean size of those. This is Knuth's estimate of the size of a tree. Further reads always go to
//! the branch whose guess weighs most in the total, until the limit is reached.
//!
//! The estimate is good if siblings are alike, as with numbers, times and hashes as keys. It is usually too low if a few
//! of many siblings have most of the rows, because the sample may miss them.

use std::ops::{Add, Range};

use crate::error::Error;

/// The limit for counting a table: 51 200 rows, or 16 MiB.
const COUNTING: Allowance = Allowance { reads: 200, bytes: 16 << 20 };
const ROWS_PER_COUNTING_READ: usize = 256;
/// The further limit for estimating a table that was too large to count.
const SAMPLING: Allowance = Allowance { reads: 2000, bytes: 64 << 20 };
const ROWS_PER_SAMPLING_READ: usize = 32;

/// The size of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableSize {
    /// The keys that have a value.
    pub rows: u64,
    /// The bytes of those keys and their values, without anything that the stores add.
    pub bytes: u64,
    /// How the two numbers were found.
    pub accuracy: Accuracy,
}

/// How the size of a table was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accuracy {
    /// Every row was read.
    Counted,
    /// The size is extrapolated from a sample of the rows.
    Estimated,
    /// The values are too large even for a sample, and the size is that of the rows that were read.
    AtLeast,
}

impl Accuracy {
    /// The word for this accuracy in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Accuracy::Counted => "counted",
            Accuracy::Estimated => "estimated",
            Accuracy::AtLeast => "at_least",
        }
    }
}

/// A row as a read has found it.
pub(super) struct MeasuredRow {
    pub row: Vec<u8>,
    /// The size of its key and value. `None` if the row is deleted or has expired.
    pub bytes: Option<usize>,
}

/// The first rows of a range.
pub(super) struct RowPage {
    pub rows: Vec<MeasuredRow>,
    /// The place above the range's start at which further rows may follow. `None` at the end of the range.
    pub next: Option<Vec<u8>>,
    /// The bytes that the stores have sent for this page.
    pub read_bytes: usize,
}

/// The reason why no further page is read.
#[derive(Debug)]
pub(super) enum Halt {
    LimitReached,
    Cancelled,
    Failed(Box<Error>),
}

/// Reads at most a given number of rows from the start of a range.
pub(super) type ReadPage<'a> = dyn FnMut(Range<&[u8]>, usize) -> Result<RowPage, Halt> + 'a;

/// An amount of reading.
#[derive(Clone, Copy)]
struct Allowance {
    reads: usize,
    bytes: usize,
}

/// Reads pages until its allowance is used up.
struct LimitedReader<'r, 'a> {
    read: &'r mut ReadPage<'a>,
    left: Allowance,
    /// Its seed is fixed, so a table that has not changed keeps its estimate.
    random: fastrand::Rng,
}

impl LimitedReader<'_, '_> {
    fn page(&mut self, range: Range<&[u8]>, rows_max: usize) -> Result<RowPage, Halt> {
        if self.left.reads == 0 || self.left.bytes == 0 {
            return Err(Halt::LimitReached);
        }
        let page = (self.read)(range, rows_max)?;
        self.left.reads -= 1;
        self.left.bytes = self.left.bytes.saturating_sub(page.read_bytes);
        Ok(page)
    }
}

/// A number of rows with their bytes, which need not be whole numbers in an estimate.
#[derive(Clone, Copy, Default)]
struct Amount {
    rows: f64,
    bytes: f64,
}

impl Amount {
    fn of(rows: &[MeasuredRow]) -> Amount {
        let alive = rows.iter().filter_map(|row| row.bytes);
        alive.fold(Amount::default(), |sum, bytes| sum + Amount { rows: 1.0, bytes: bytes as f64 })
    }

    fn times(self, factor: f64) -> Amount {
        Amount { rows: self.rows * factor, bytes: self.bytes * factor }
    }

    fn to_size(self, accuracy: Accuracy) -> TableSize {
        TableSize { rows: self.rows.round() as u64, bytes: self.bytes.round() as u64, accuracy }
    }
}

impl Add for Amount {
    type Output = Amount;

    fn add(self, other: Amount) -> Amount {
        Amount { rows: self.rows + other.rows, bytes: self.bytes + other.bytes }
    }
}

/// Measures the rows that start with `prefix`. Never fails with [`Halt::LimitReached`].
pub(super) fn measure(prefix: &[u8], read: &mut ReadPage<'_>) -> Result<TableSize, Halt> {
    let measured = measure_within(prefix, read, COUNTING, SAMPLING);
    debug_assert!(!matches!(measured, Err(Halt::LimitReached)), "a limit has ended the measurement");
    measured
}

fn measure_within(
    prefix: &[u8],
    read: &mut ReadPage<'_>,
    counting: Allowance,
    sampling: Allowance,
) -> Result<TableSize, Halt> {
    let mut reader = LimitedReader { read, left: counting, random: fastrand::Rng::with_seed(1) };
    let mut counted = Amount::default();
    match count(prefix, &mut reader, &mut counted) {
        Ok(()) => return Ok(counted.to_size(Accuracy::Counted)),
        Err(Halt::LimitReached) => {}
        Err(halt) => return Err(halt),
    }
    reader.left = sampling;
    let mut root = match Branch::explore(prefix, &mut reader) {
        Ok(root) => root,
        Err(Halt::LimitReached) => return Ok(counted.to_size(Accuracy::AtLeast)),
        Err(halt) => return Err(halt),
    };
    while root.doubt().is_some() {
        match root.refine(&mut reader) {
            Ok(()) => {}
            Err(Halt::LimitReached) => break,
            Err(halt) => return Err(halt),
        }
    }
    let estimated = root.amount();
    Ok(match root.doubt() {
        None => estimated.to_size(Accuracy::Counted),
        Some(_) if estimated.rows < counted.rows => counted.to_size(Accuracy::AtLeast),
        Some(_) => estimated.to_size(Accuracy::Estimated),
    })
}

/// Adds the rows that start with `prefix` to `counted`, as far as the reader's allowance lasts.
fn count(prefix: &[u8], reader: &mut LimitedReader<'_, '_>, counted: &mut Amount) -> Result<(), Halt> {
    let end = after(prefix);
    let mut cursor = Some(prefix.to_vec());
    while let Some(start) = cursor {
        let page = reader.page(&start[..]..&end[..], ROWS_PER_COUNTING_READ)?;
        *counted = *counted + Amount::of(&page.rows);
        cursor = page.next;
    }
    Ok(())
}

/// The rows that start with one prefix.
#[derive(Default)]
struct Branch {
    /// The rows of the children that have fitted into a read.
    counted: Amount,
    /// The sample of the larger children. It is empty only if `unexplored` is empty too.
    explored: Vec<Branch>,
    /// The prefixes of the other large children, in random order.
    unexplored: Vec<Vec<u8>>,
}

impl Branch {
    /// Lists the children of a branch, and explores one of the large children.
    fn explore(prefix: &[u8], reader: &mut LimitedReader<'_, '_>) -> Result<Branch, Halt> {
        let end = after(prefix);
        let mut branch = Branch::default();
        let mut shared_bytes = None;
        let mut start = prefix.to_vec();
        while start < end {
            let page = reader.page(&start[..]..&end[..], ROWS_PER_SAMPLING_READ)?;
            let Some(next) = page.next else {
                branch.counted = branch.counted + Amount::of(&page.rows);
                break;
            };
            let shared = match (shared_bytes, page.rows.first()) {
                (Some(shared), _) => shared,
                (None, Some(first)) => shared_by_all(prefix, &first.row, &next, reader)?,
                (None, None) => prefix.len(),
            };
            shared_bytes = Some(shared);
            let unfinished_child = next[..next.len().min(shared + 1)].to_vec();
            let finished = &page.rows[..page.rows.partition_point(|found| found.row < unfinished_child)];
            let fills_the_page = finished.is_empty() && !page.rows.is_empty();
            if fills_the_page || unfinished_child <= start {
                start = after(&unfinished_child);
                branch.unexplored.push(unfinished_child);
            } else {
                branch.counted = branch.counted + Amount::of(finished);
                start = unfinished_child;
            }
        }
        reader.random.shuffle(&mut branch.unexplored);
        branch.explore_child(reader)?;
        Ok(branch)
    }

    /// Explores one more large child, if there is one. After an error the branch is unchanged.
    fn explore_child(&mut self, reader: &mut LimitedReader<'_, '_>) -> Result<(), Halt> {
        let Some(prefix) = self.unexplored.last() else { return Ok(()) };
        let child = Branch::explore(prefix, reader)?;
        self.unexplored.pop();
        self.explored.push(child);
        Ok(())
    }

    /// The number of large children for which each explored child stands.
    fn weight(&self) -> f64 {
        (self.explored.len() + self.unexplored.len()) as f64 / self.explored.len().max(1) as f64
    }

    fn amount_of_large_children(&self) -> Amount {
        self.explored.iter().map(Branch::amount).fold(Amount::default(), Amount::add).times(self.weight())
    }

    fn amount(&self) -> Amount {
        self.counted + self.amount_of_large_children()
    }

    /// By how many rows one more explored child is expected to improve the estimate. `None` if all are explored.
    fn own_doubt(&self) -> Option<f64> {
        let samples = self.explored.len() as f64;
        // The explored children may have only deleted rows, which says little about the others.
        let rows = self.amount_of_large_children().rows + self.weight() * ROWS_PER_SAMPLING_READ as f64;
        (!self.unexplored.is_empty()).then(|| rows / (samples * (samples + 1.0)).sqrt())
    }

    /// The explored child with the greatest doubt, and that doubt as it weighs in this branch.
    fn most_doubtful_child(&self) -> Option<Doubt> {
        let doubt_of = |(child, branch): (usize, &Branch)| Some(Doubt { child, rows: self.weight() * branch.doubt()? });
        self.explored.iter().enumerate().filter_map(doubt_of).max_by(|left, right| left.rows.total_cmp(&right.rows))
    }

    /// The greatest doubt in this branch or below it. `None` if every row has been counted.
    fn doubt(&self) -> Option<f64> {
        let of_child = self.most_doubtful_child().map(|doubt| doubt.rows);
        self.own_doubt().into_iter().chain(of_child).reduce(f64::max)
    }

    /// Explores one more child where the doubt is greatest.
    fn refine(&mut self, reader: &mut LimitedReader<'_, '_>) -> Result<(), Halt> {
        let own = self.own_doubt();
        match self.most_doubtful_child() {
            Some(Doubt { child, rows }) if own.is_none_or(|own| own < rows) => self.explored[child].refine(reader),
            _ => self.explore_child(reader),
        }
    }
}

/// The doubt of a branch's child.
struct Doubt {
    /// The child's index in [`Branch::explored`].
    child: usize,
    rows: f64,
}

/// The length of the start that all rows with this prefix share. `first` is the first of them, and `later` another.
/// Keys often have long constant parts, and descending through those byte by byte would waste the allowance.
fn shared_by_all(prefix: &[u8], first: &[u8], later: &[u8], reader: &mut LimitedReader<'_, '_>) -> Result<usize, Halt> {
    let shared_with = |other: &[u8]| first.iter().zip(other).take_while(|(left, right)| left == right).count();
    let end = after(prefix);
    let mut shared = shared_with(later);
    while shared > prefix.len() {
        let beyond = after(&first[..shared]);
        let page = reader.page(&beyond[..]..&end[..], 1)?;
        let Some(other) = page.rows.into_iter().next().map(|found| found.row).or(page.next) else { break };
        shared = shared_with(&other[..]);
    }
    Ok(shared.max(prefix.len()))
}

/// The first byte string above all that start with `prefix`. The name of a table ends with a byte below 255.
pub(super) fn after(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX).expect("the prefix starts with the name of a table");
    let mut after = prefix[..=last].to_vec();
    after[last] += 1;
    after
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &[u8] = b"t\0\x01";
    const FEW_READS: Allowance = Allowance { reads: 4, ..COUNTING };
    const ROWS: u32 = 20_000;

    /// Measures rows with these keys and values of `value_bytes`, and checks that the reads keep their limit.
    fn measured(keys: impl Iterator<Item = Vec<u8>>, value_bytes: usize, sampling: Allowance) -> TableSize {
        let mut rows = Vec::from_iter(keys.map(|key| [PREFIX, &key[..], &b"\0\x01"[..]].concat()));
        rows.sort_unstable();
        let mut reads = 0;
        let mut read = |range: Range<&[u8]>, rows_max: usize| -> Result<RowPage, Halt> {
            reads += 1;
            let place_of = |bound: &[u8]| rows.partition_point(|row| &row[..] < bound);
            let within = &rows[place_of(range.start)..place_of(range.end).max(place_of(range.start))];
            let count = within.len().min(rows_max).min(((1usize << 20) / value_bytes).max(1));
            let found = within[..count].iter().map(|row| MeasuredRow { row: row.clone(), bytes: Some(value_bytes) });
            Ok(RowPage { rows: found.collect(), next: within.get(count).cloned(), read_bytes: count * value_bytes })
        };
        let size = measure_within(PREFIX, &mut read, FEW_READS, sampling).unwrap();
        assert!(reads <= FEW_READS.reads + sampling.reads);
        size
    }

    #[test]
    fn small_tables_are_counted() {
        for rows in [0u32, 1, 1024, 1025, 3000] {
            let size = measured((0..rows).map(|n| format!("user:{n}").into_bytes()), 10, SAMPLING);
            let rows = u64::from(rows);
            assert_eq!(size, TableSize { rows, bytes: 10 * rows, accuracy: Accuracy::Counted });
        }
    }

    #[test]
    fn common_kinds_of_keys_are_estimated_within_a_fifth() {
        let kinds: [fn(u32) -> Vec<u8>; 4] = [
            |n| format!("{}/{n:012}", "constant".repeat(20)).into_bytes(),
            |n| u64::from(n).to_be_bytes().to_vec(),
            |n| format!("{:08x}", n.wrapping_mul(0x9e37_79b1)).into_bytes(),
            |n| format!("customer-{}/order-{}", n % 50, n / 50).into_bytes(),
        ];
        for (kind, key) in kinds.into_iter().enumerate() {
            let size = measured((0..ROWS).map(key), 10, Allowance { reads: 300, ..SAMPLING });
            assert_eq!(size.accuracy, Accuracy::Estimated, "{kind}");
            assert!(size.rows.abs_diff(ROWS.into()) < u64::from(ROWS) / 5, "{kind}: {size:?}");
            assert!(size.bytes.abs_diff(10 * size.rows) <= 10, "{kind}: {size:?}");
        }
    }

    #[test]
    fn huge_values_give_a_lower_bound() {
        let size = measured((0..1000u32).map(|n| n.to_be_bytes().to_vec()), 8 << 20, SAMPLING);
        assert_eq!(size, TableSize { rows: 2, bytes: 16 << 20, accuracy: Accuracy::AtLeast });
    }
}
