//! An external merge sort of rows, in a temporary file without a name. A killed process leaves nothing behind.
//!
//! ```text
//! record = table u32 · key length u32 · value length u32 · expiry in ms u64, or 0 · origin u64 · key · value
//! ```
//! The memory is that of one run while rows arrive, and a buffer and a key for each run while they are merged.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use seriatim_kv::transfer;

const RUN_BYTES: usize = 16 << 20;
const HEADER_BYTES: usize = 28;
const BUFFER_BYTES: usize = 16 << 10;

pub struct Spool {
    /// Whether rows with the same key and origin are one row that was read twice, as in a `SCAN`.
    pub rereads: bool,
    /// By the index of a table, the greatest [`transfer::appended_number`] of its keys.
    pub greatest_numbers: BTreeMap<usize, i64>,
    directory: PathBuf,
    file: File,
    runs: Vec<Range<u64>>,
    run_bytes: usize,
    /// The records of the next run, and the start of each.
    pending: Vec<u8>,
    starts: Vec<usize>,
}

#[derive(Debug, PartialEq)]
pub struct Item {
    pub table: usize,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    /// When the key's own time to live ends, if it has one.
    pub expires_ms: Option<u64>,
    pub origin: u64,
}

/// The table, and the lengths of key and value.
fn header(record: &[u8]) -> [usize; 3] {
    let numbers = record.as_chunks().0;
    [0, 1, 2].map(|at| u32::from_ne_bytes(numbers[at]) as usize)
}

fn failed(directory: &Path, error: io::Error) -> String {
    let directory = directory.display();
    format!("sort the rows in {directory}: {error}: choose a directory with room for them with --temp-dir")
}

impl Spool {
    pub fn new(directory: &Path) -> Result<Spool, String> {
        let file = tempfile::tempfile_in(directory).map_err(|error| failed(directory, error))?;
        let (greatest_numbers, runs, pending, starts) = Default::default();
        let directory = directory.to_owned();
        Ok(Spool { rereads: false, greatest_numbers, directory, file, runs, run_bytes: RUN_BYTES, pending, starts })
    }

    pub fn push(
        &mut self,
        table: usize,
        key: &[u8],
        value: &[u8],
        expires_ms: Option<u64>,
        origin: u64,
    ) -> Result<(), String> {
        if let Some(number) = transfer::appended_number(key) {
            let greatest = self.greatest_numbers.entry(table).or_default();
            *greatest = number.max(*greatest);
        }
        self.starts.push(self.pending.len());
        let numbers = [table, key.len(), value.len()].map(|number| (number as u32).to_ne_bytes());
        let expiry = expires_ms.map_or(0, |ms| ms.max(1)).to_ne_bytes();
        for part in [numbers.as_flattened(), &expiry, &origin.to_ne_bytes(), key, value] {
            self.pending.extend_from_slice(part);
        }
        if self.pending.len() >= self.run_bytes {
            self.write_run().map_err(|error| failed(&self.directory, error))?;
        }
        Ok(())
    }

    /// Call it after the last row.
    pub fn finish(&mut self) -> Result<(), String> {
        self.write_run().map_err(|error| failed(&self.directory, error))?;
        (self.pending, self.starts) = Default::default();
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        let record = |start: usize| (header(&self.pending[start..]), &self.pending[start + HEADER_BYTES..]);
        self.starts.sort_by_key(|start| {
            let ([table, key, _], rest) = record(*start);
            (table, &rest[..key])
        });
        let (first, mut out) = ((&self.file).stream_position()?, BufWriter::new(&self.file));
        for start in self.starts.drain(..) {
            let [_, key, value] = record(start).0;
            out.write_all(&self.pending[start..][..HEADER_BYTES + key + value])?;
        }
        self.runs.push(first..out.stream_position()?);
        self.pending.clear();
        Ok(())
    }

    /// The rows by table and key. Those with the same key are in the order of their arrival.
    pub fn sorted(&self) -> Sorted<'_> {
        let run = |range: &Range<u64>| BufReader::with_capacity(BUFFER_BYTES, Run(&self.file, range.clone()));
        let runs = self.runs.iter().map(run).collect();
        Sorted { spool: self, runs, heads: BinaryHeap::new(), to_read: 0..self.runs.len() }
    }
}

/// The unread part of a run.
struct Run<'a>(&'a File, Range<u64>);

impl Read for Run<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Run(file, rest) = self;
        let count = (rest.end - rest.start).min(into.len() as u64) as usize;
        file.read_exact_at(&mut into[..count], rest.start)?;
        rest.start += count as u64;
        Ok(count)
    }
}

/// The next record of a run, without its value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    table: usize,
    key: Vec<u8>,
    run: usize,
    value_bytes: usize,
    expires_ms: Option<u64>,
    origin: u64,
}

pub struct Sorted<'a> {
    pub spool: &'a Spool,
    runs: Vec<BufReader<Run<'a>>>,
    heads: BinaryHeap<Reverse<Head>>,
    /// The runs whose heads are not read yet.
    to_read: Range<usize>,
}

impl Sorted<'_> {
    /// Merges in the next row.
    pub fn take(&mut self) -> Result<Option<Item>, String> {
        self.take_if(|_, _| true)
    }

    /// The next row, if it has the table and the key of `item`.
    pub fn take_same(&mut self, item: &Item) -> Result<Option<Item>, String> {
        self.take_if(|table, key| table == item.table && key == item.key)
    }

    fn take_if(&mut self, is_wanted: impl Fn(usize, &[u8]) -> bool) -> Result<Option<Item>, String> {
        let bytes = |run: &mut dyn Read, count| {
            let mut bytes = vec![0; count];
            run.read_exact(&mut bytes).map(|()| bytes)
        };
        let mut take = || {
            for run in self.to_read.by_ref() {
                let (input, mut start) = (&mut self.runs[run], [0; HEADER_BYTES]);
                if !input.fill_buf()?.is_empty() {
                    input.read_exact(&mut start)?;
                    let [table, key_bytes, value_bytes] = header(&start);
                    let (rest, origin) = start.split_last_chunk().expect("a header has an origin");
                    let origin = u64::from_ne_bytes(*origin);
                    let expiry = u64::from_ne_bytes(*rest.last_chunk().expect("a header has an expiry"));
                    let expires_ms = (expiry > 0).then_some(expiry);
                    let key = bytes(input, key_bytes)?;
                    self.heads.push(Reverse(Head { table, key, run, value_bytes, expires_ms, origin }));
                }
            }
            let has_wanted = self.heads.peek().is_some_and(|Reverse(head)| is_wanted(head.table, &head.key));
            let Some(Reverse(head)) = has_wanted.then(|| self.heads.pop()).flatten() else { return Ok(None) };
            self.to_read = head.run..head.run + 1;
            let value = bytes(&mut self.runs[head.run], head.value_bytes)?;
            Ok(Some(Item { table: head.table, key: head.key, value, expires_ms: head.expires_ms, origin: head.origin }))
        };
        take().map_err(|error| failed(&self.spool.directory, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_merge_by_key_and_keep_the_order_of_equal_keys() {
        let mut spool = Spool { run_bytes: 500, ..Spool::new(&std::env::temp_dir()).unwrap() };
        let item = |at: usize| Item {
            table: at % 3,
            key: vec![(at * 7 % 11) as u8; at % 4],
            value: vec![1; at % 40],
            expires_ms: at.is_multiple_of(5).then_some(at as u64 + 1),
            origin: at as u64,
        };
        let mut all: Vec<_> = (0..1000).map(item).collect();
        all.iter().for_each(|it| spool.push(it.table, &it.key, &it.value, it.expires_ms, it.origin).unwrap());
        spool.finish().unwrap();
        assert!(spool.runs.len() > 50);
        all.sort_by_key(|it| (it.table, it.key.clone()));
        let mut sorted = spool.sorted();
        assert_eq!(std::iter::from_fn(|| sorted.take().unwrap()).collect::<Vec<_>>(), all);
    }
}
